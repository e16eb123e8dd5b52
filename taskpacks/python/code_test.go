package python

import (
	"path/filepath"
	"regexp"
	"testing"
)

// TestCode checks that the code hash of a function does not depend on the folder, in a script and in an
// installed pack. The client's test_code.py checks which edits change the hash.
func TestCode(t *testing.T) {
	t.Parallel()
	needPython(t)
	const text = "# /// script\n# dependencies = []\n# ///\nfrom pytasks import task\nimport helpers\n\n" +
		"@task\ndef f(): return helpers.one()\n\n@task\ndef g(): return eval('1')\n"
	const helpers = "def one(): return 1\n"
	for kind, save := range map[string]func(helpers string) string{
		"script": func(helpers string) string {
			files := map[string]string{"sim.py": text, "helpers.py": helpers}
			dir, err := readScript(t, python3(), filepath.Join(folder(t, "work", files), "sim.py"))
			if err != nil {
				t.Fatal(err, dir)
			}
			return dir
		},
		"pack": func(helpers string) string {
			return folder(t, "sim", map[string]string{"main.py": text, "helpers.py": helpers})
		},
	} {
		var codes []string
		for _, helpers := range []string{helpers, helpers + "def two(): return 2\n", "def one(): return 1.0\n"} {
			p := mustOpen(t, save(helpers))
			defer p.Close()
			if p.Funcs[1].Code != "" {
				t.Errorf("%s: g has the code %q, but nobody can know what it uses", kind, p.Funcs[1].Code)
			}
			codes = append(codes, p.Funcs[0].Code)
		}
		if !regexp.MustCompile("^[0-9a-f]{16}$").MatchString(codes[0]) || codes[1] != codes[0] || codes[2] == codes[0] {
			t.Errorf("%s: f has the codes %q; want digests, of which only the last differs", kind, codes)
		}
	}
}
