package packdir

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/taskpacks"
)

func TestChecksOfNewPacks(t *testing.T) {
	const (
		script = `{"script": "a.py"}`
		wasm   = `{"kind": "wasm", "tasks": {"a": {"module": "a.wasm"}}}`
		start  = "\x00asm\x01\x00\x00\x00"
		huge   = "\xff\xff\xff\xff\x0f"
	)
	deep := strings.Repeat("a.", 200) + "a = 1\n"
	for name, c := range map[string]struct{ manifest, file, text, want string }{
		"pyproject.toml":   {"", "pyproject.toml", deep, "100 levels"},
		"included file":    {"", "more.txt", strings.Repeat("a\n", 10_001), "more.txt: the pack has more than 10000"},
		"deep header":      {script, "a.py", "# /// script\n# " + deep + "# ///\n", "100 levels"},
		"long header":      {script, "a.py", "# /// script\n" + strings.Repeat("# \n", 100_000) + "# ///", "256 KiB"},
		"second header":    {script, "a.py", "# /// script\n# ///\n# it's\n# /// script\n# " + deep + "# ///\n", "100 levels"},
		"comments after":   {script, "a.py", "# /// script\n# ///\n# " + strings.Repeat(".", 200), ""},
		"imports":          {wasm, "a.wasm", start + "\x02\x05" + huge, "not a valid module"},
		"name of export":   {wasm, "a.wasm", start + "\x07\x06\x01" + huge, "not a valid module"},
		"data":             {wasm, "a.wasm", start + "\x0b\x07\x01\x01" + huge, "not a valid module"},
		"elements":         {wasm, "a.wasm", start + "\x09\x0a\x01\x00\x41\x00\x0b" + huge, "not a valid module"},
		"names":            {wasm, "a.wasm", start + "\x00\x0c\x04name\x01\x05" + huge, "not a valid module"},
		"locals":           {wasm, "a.wasm", start + "\x0a\x0a\x01\x08\x01" + huge + "\x7f\x0b", "10000000 locals"},
		"a valid function": {wasm, "a.wasm", start + "\x01\x04\x01\x60\x00\x00\x03\x02\x01\x00\x0a\x06\x01\x04\x01\x02\x7f\x0b", ""},
	} {
		dir := t.TempDir()
		for file, text := range map[string]string{"package.json": c.manifest, "requirements.txt": "-r more.txt", c.file: c.text} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		m, err := taskpacks.ReadManifest(dir, "a", "")
		if err != nil {
			t.Fatal(err)
		}
		if err := CheckLimits(dir, m); (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}
