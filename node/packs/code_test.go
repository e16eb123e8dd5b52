package packs

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// TestStoredCodes checks which releases of a pack share the code of a task, and so its cached results.
func TestStoredCodes(t *testing.T) {
	const short, long = "0123456789ab", "0123456789abcdef"
	type stored struct{ release, code, packages string }
	codeOf := func(s stored) string {
		info := fmt.Sprintf(`{"name":"p","specs":[null,{"name":"p.main.f","code":%q}],"packages":[%s]}`, s.code, s.packages)
		compiled, err := taskpacks.NewRegistry()
		if err != nil {
			t.Fatal(err)
		}
		c := NewCatalog(compiled, slog.New(slog.DiscardHandler))
		c.Update(nil, []*fsm.Pack{{
			Name: "p", Current: s.release, Releases: []*fsm.PackRelease{{Release: s.release, Info: []byte(info)}},
		}})
		spec, _ := c.SpecIn("p.main.f", s.release)
		if spec == nil || spec.Code == "" {
			t.Fatalf("the task of %+v is %+v, want one with a code", s, spec)
		}
		return spec.Code
	}
	for _, tt := range []struct {
		name string
		a, b stored
		same bool
	}{
		{"equal digests", stored{"1+a", long, ""}, stored{"2+b", long, ""}, true},
		{"equal packages", stored{"1+a", long, `"x==1"`}, stored{"2+b", long, `"x==1"`}, true},
		{"other packages", stored{"1+a", long, `"x==1"`}, stored{"2+b", long, `"x==2"`}, false},
		{"the same release with other packages", stored{"1+a", "1+a", `"x==1"`}, stored{"1+a", "1+a", `"x==2"`}, false},
		{"digests of older nodes", stored{"1+a", short, ""}, stored{"2+b", short, ""}, false},
		{"digests of older nodes, with packages", stored{"1+a", short, `"x==1"`}, stored{"2+b", short, `"x==1"`}, false},
		{"one release of an older node", stored{"1+a", short, ""}, stored{"1+a", short, ""}, true},
		{"no digests", stored{"1+a", "", ""}, stored{"2+b", "", ""}, false},
	} {
		if a, b := codeOf(tt.a), codeOf(tt.b); (a == b) != tt.same {
			t.Errorf("%s: the codes are %s and %s; want the same: %t", tt.name, a, b, tt.same)
		}
	}
}

func TestProgramCode(t *testing.T) {
	funcs := []taskpacks.Func{{Spec: taskpacks.Spec{Name: "p.f"}}, {Spec: taskpacks.Spec{Name: "p.g", Code: "mine"}}}
	given := []taskpacks.Pack{{Name: "p", Version: "1", Funcs: funcs}}
	got := WithProgramCode(given)[0].Funcs
	digest, ok := strings.CutPrefix(got[0].Code, "1+")
	if !ok || !trustedDigest.MatchString(digest) || got[1].Code != "mine" || funcs[0].Code != "" {
		t.Errorf("the codes are %q and %q, and the original is %q", got[0].Code, got[1].Code, funcs[0].Code)
	}
	if again := WithProgramCode(given)[0].Funcs[0].Code; again != got[0].Code {
		t.Errorf("the same program has the codes %q and %q", got[0].Code, again)
	}

	seen := map[string]bool{digest: true}
	for _, content := range []string{"one program", "another program"} {
		path := filepath.Join(t.TempDir(), "program")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		digest, err := programDigest(path)
		if err != nil || seen[digest] {
			t.Errorf("the digest of %s is %q, %v; want a new one", content, digest, err)
		}
		seen[digest] = true
	}
}
