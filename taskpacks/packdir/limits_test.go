package packdir

import (
	"archive/zip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/taskpacks"
)

// wheel returns a zip file with one file in its metadata.
func wheel(t *testing.T, name, text string) string {
	t.Helper()
	var out strings.Builder
	z := zip.NewWriter(&out)
	w, err := z.Create("a-1.dist-info/" + name)
	if err == nil {
		_, err = w.Write([]byte(text))
	}
	if err != nil || z.Close() != nil {
		t.Fatalf("write a wheel: %v", err)
	}
	return out.String()
}

func TestChecksOfNewPacks(t *testing.T) {
	const (
		script = `{"script": "a.py"}`
		wasm   = `{"kind": "wasm", "tasks": {"a": {"module": "a.wasm"}}}`
		start  = "\x00asm\x01\x00\x00\x00"
		huge   = "\xff\xff\xff\xff\x0f"
	)
	const index, ownIndex = "[[tool.uv.index]]\nname = 'own'\nurl = 'https://example.com/simple'\n", "take a from an index of its own"
	header := func(text string) string {
		return "# /// script\n# dependencies = ['a', './lib']\n# " + strings.ReplaceAll(text, "\n", "\n# ") + "\n# ///\n"
	}
	lock := func(a, b string) string {
		return "[[package]]\nname = 'a'\nversion = '" + a + "'\ndependencies = [{name = 'b'}]\n[[package]]\nname = 'b'\nversion = '" + b + "'"
	}
	deep := strings.Repeat("a.", 200) + "a = 1\n"
	for name, c := range map[string]struct{ manifest, file, text, want string }{
		"pyproject.toml": {"", "pyproject.toml", deep, "100 levels"},
		"included file":  {"", "more.txt", strings.Repeat("a\n", 10_001), "more.txt: the pack has more than 10000"},
		"deep header":    {script, "a.py", "# /// script\n# " + deep + "# ///\n", "100 levels"},
		"long header":    {script, "a.py", "# /// script\n" + strings.Repeat("# \n", 100_000) + "# ///", "256 KiB"},
		"second header":  {script, "a.py", "# /// script\n# ///\n# it's\n# /// script\n# " + deep + "# ///\n", "100 levels"},
		"comments after": {script, "a.py", "# /// script\n# ///\n# " + strings.Repeat(".", 200), ""},

		"a script's index":      {script, "a.py", header(index), ownIndex},
		"an unused index":       {script, "a.py", header(index + "explicit = true"), ""},
		"a source's index":      {script, "a.py", header(index + "explicit = true\n[tool.uv.sources]\nA.index = 'own'"), ownIndex},
		"the nodes' index":      {script, "a.py", header(index + "[tool.pytasks]\nindexes = false"), ""},
		"a script's source":     {script, "a.py", header("[tool.uv.sources]\na.git = 'https://example.com/a'"), `"name @ URL"`},
		"an unused source":      {script, "a.py", header("[tool.uv.sources]\nb.path = 'b'"), ""},
		"exclude-newer":         {script, "a.py", header("[tool.uv]\nexclude-newer = '2024-01-01'"), "set lock = false"},
		"constraints":           {script, "a.py", header("[tool.uv]\nconstraint-dependencies = ['b<2']"), "cannot follow constraints"},
		"ignored settings":      {script, "a.py", header("[tool]\nuv.exclude-newer = '2024-01-01'\npytasks.lock = false"), ""},
		"a script's lock":       {script, "a.py.lock", lock("1.0", "2.0"), "older nodes would ignore a.py.lock"},
		"a stale lock":          {script, "a.py.lock", lock("1.1", "2.0"), "another version"},
		"a lock that is pinned": {script, "a.py.lock", "[[package]]\nname = 'a'\nversion = '1.0'", ""},
		"a script's uv.toml":    {script, "uv.toml", "index-url = 'https://example.com'", ownIndex},
		"a plain pack's index":  {"", "pyproject.toml", index, "take z from an index of its own"},

		"a wheel":        {"", "a.whl", wheel(t, "METADATA", "Requires-Dist: b (>=1)\n\n"+strings.Repeat("(", 200)), ""},
		"no zip file":    {"", "a.whl", "version https://git-lfs", ""},
		"large metadata": {"", "a.whl", wheel(t, "METADATA", strings.Repeat("a", 65<<20)), "a.whl: the wheels have more than 64 MiB"},
		"a long list":    {"", "a.whl", wheel(t, "RECORD", strings.Repeat("a\r", 1_000_001)), "1000000 lines"},
		"a deep marker":  {"", "a.whl", wheel(t, "METADATA", "requires-dist: b;\n "+strings.Repeat("(", 101)), "100 levels"},

		"imports":          {wasm, "a.wasm", start + "\x02\x05" + huge, "not a valid module"},
		"name of export":   {wasm, "a.wasm", start + "\x07\x06\x01" + huge, "not a valid module"},
		"data":             {wasm, "a.wasm", start + "\x0b\x07\x01\x01" + huge, "not a valid module"},
		"elements":         {wasm, "a.wasm", start + "\x09\x0a\x01\x00\x41\x00\x0b" + huge, "not a valid module"},
		"names":            {wasm, "a.wasm", start + "\x00\x0c\x04name\x01\x05" + huge, "not a valid module"},
		"locals":           {wasm, "a.wasm", start + "\x0a\x0a\x01\x08\x01" + huge + "\x7f\x0b", "10000000 locals"},
		"a valid function": {wasm, "a.wasm", start + "\x01\x04\x01\x60\x00\x00\x03\x02\x01\x00\x0a\x06\x01\x04\x01\x02\x7f\x0b", ""},
	} {
		dir := t.TempDir()
		files := map[string]string{"package.json": c.manifest, c.file: c.text}
		if c.manifest == script && c.file != "a.py" {
			files["a.py"] = "# /// script\n# dependencies = ['a==1.0']\n# ///\n"
		}
		if c.manifest == "" {
			files["requirements.txt"] = "-r more.txt\nz"
		}
		for file, text := range files {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		m, err := taskpacks.ReadManifest(dir, "a", "")
		if err != nil {
			t.Fatal(err)
		}
		if err = CheckNew(dir, m); err == nil {
			err = CheckBelowLevel5(dir, m)
		}
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}
