package tomlfile

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"pytasks/taskpacks/textfile"
)

func numbered(format string, n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, format, i)
	}
	return text.String()
}

func TestRefusesWhatIsTooLarge(t *testing.T) {
	r := strings.Repeat
	deep := r("a.", maxDepth) + "a = 1\n"
	for name, c := range map[string]struct{ text, want string }{
		"dotted key":       {deep, "line 1, column 203: keys and values are nested more than 100 levels"},
		"quoted parts":     {r(`"a" . 'b'.`, 60) + "a = 1", "100 levels"},
		"header":           {"[" + r("a.", 100) + "a]", "100 levels"},
		"array of tables":  {"[[" + r("a.", 100) + "a]]", "100 levels"},
		"arrays":           {"a = " + r("[\n", 101), "100 levels"},
		"inline tables":    {"a = " + r("{b=1, a=", 101), "100 levels"},
		"all together":     {"[" + r("a.", 40) + "a]\n" + r("a.", 40) + "a = " + r("[{a=", 20), "100 levels"},
		"after strings":    {"a = \"\"\"\\\"\"\"\"\"\nb = '\\'\nc = '''\n''''\nd = \"\" # \"\n" + deep, "100 levels"},
		"many deep keys":   {numbered("k%d"+r(".a", 90)+" = 1\n", 2000), "full names"},
		"a long name":      {"[" + r("a", 1<<20) + "]\n" + numbered("k%d = 1\n", 100), "full names"},
		"many small items": {"a = [" + r("{},", 300_000) + "]", "500000 keys and values"},
		"size":             {r("#", maxSize+1), "16 MiB"},
	} {
		err := Decode([]byte(c.text), new(any))
		if !errors.Is(err, textfile.ErrLimit) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func TestAcceptsWhatOnlyLooksLarge(t *testing.T) {
	signs := strings.Repeat("[{a.", 200)
	text := fmt.Sprintf("# %s\na = '%[1]s'\n\"%[1]s\" = \"\"\"\n\\\"\"\"%[1]s\"\"\"\nb = [%s]\n%s", signs,
		strings.Repeat("1.5, [], {a.b = 2.5},", 200), numbered("[t.n%d]\na.b = 1\n", 200))
	if err := Decode([]byte(text), new(any)); err != nil {
		t.Error(err)
	}
	wheel := fmt.Sprintf("  { url = %q, hash = %q, size = 1, upload-time = \"2026-01-01T00:00:00Z\" },\n",
		strings.Repeat("u", 150), strings.Repeat("h", 71))
	entry := "[[package]]\nname = 'a'\nversion = '1'\nsource = { registry = 'r' }\ndependencies = [" +
		strings.Repeat("{ name = 'b' },", 5) + "]\nwheels = [\n" + strings.Repeat(wheel, 12) + "]\n"
	if err := Check([]byte(strings.Repeat(entry, maxSize/len(entry)))); err != nil {
		t.Errorf("the largest lock file: %v", err)
	}
}

// FuzzCheck checks that no valid text hides a deep key that follows it.
func FuzzCheck(f *testing.F) {
	for _, text := range []string{`a = """\\""""`, "[[a]] # '\nb = [{c = ''},\n]", `"" = {'' = '''''a'''''}`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if textfile.IsWide([]byte(text)) || Decode([]byte(text), new(any)) != nil {
			return
		}
		if Check([]byte(text+"\n"+strings.Repeat("z.", maxDepth)+"z = 1")) == nil {
			t.Errorf("%q hides the next key", text)
		}
	})
}
