package relocation

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestFile(t *testing.T) {
	const old, to = "/home/ann/env", "/data/shipped/env-1234"
	conda := func(text, prefix string) string { // as conda installs a string with two prefixes
		return "\x00" + fmt.Sprintf(text, prefix) + strings.Repeat("\x00", 2*(255-len(prefix))+1) + "next"
	}
	for _, c := range []struct{ name, to, content, want string }{
		{"text", to, "-I" + old + "/include file://" + old, "-I" + to + "/include file://" + to},
		{"other paths", to, old + "2 /backup" + old, old + "2 /backup" + old},
		{"Python", to, anyPython + "pass", "#!" + to + "/bin/python\npass"},
		{"Python with a space", "/a b", anyPython + "pass", anyPython + "pass"},
		{"Perl with a space", "/a b", "#!" + old + "/bin/perl -w\n", "#!/usr/bin/env -S perl -w\n"},
		{"conda", to, conda("%s/a:%[1]s/b", old), conda("%s/a:%[1]s/b", to)},
		{"shorter", "/e", conda("%s/a:%[1]s/b", old), conda("%s/a:%[1]s/b", "/e")},
		{"too long", strings.Repeat("/x", 130), conda("%s/a:%[1]s/b", old), "shorter --data-dir"},
		{"no room", to, "\x7fELF\x00" + old + "/lib\x00" + old + "/x\x00", "\x7fELF\x00$ORIGIN/..////lib\x00" + old + "/x\x00"},
	} {
		t.Run(c.name, func(t *testing.T) {
			root, err := os.OpenRoot(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			defer root.Close()
			err = cmp.Or(root.Mkdir("bin", 0o755), root.WriteFile("shared", []byte(c.content), 0o555),
				root.Link("shared", "bin/x"), Move{[]string{old}, c.to}.File(root, "bin/x", func(int64) error { return nil }))
			if got, _ := root.ReadFile("bin/x"); err == nil && string(got) != c.want || err != nil && !strings.HasSuffix(err.Error(), c.want) {
				t.Errorf("got %q and %v, want %q", got, err, c.want)
			}
			if got, _ := root.ReadFile("shared"); string(got) != c.content {
				t.Errorf("the other link has changed to %q", got)
			}
		})
	}
}
