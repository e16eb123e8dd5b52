package python

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
)

const writer = `import os
from pytasks import File, task

def write(*names):
    for name in names:
        os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
        open(name, "w").close()
    return name

@task
def do(code: str):
    return eval(code)
`

// The log of a task names the files that it has written and not returned.
func TestWrittenFilesAreNamed(t *testing.T) {
	var many []string
	for i := range 20 {
		many = append(many, fmt.Sprintf("%02d", i))
	}
	tests := []struct{ code, want string }{
		{`1`, ""},
		{`write("table.csv")`, "table.csv"},
		{`2`, ""},
		{`write("b", "out/deep/a.png")`, "b, out/deep/a.png"},
		{`write("a\nb", os.fsdecode(b"\xff")) and 1`, `'a\nb', '\udcff'`},
		{`write("before") and 1 / 0`, "before"},
		{`write(*["%02d" % i for i in range(30)])`, strings.Join(many, ", ") + " and more"},
		{`os.remove(write("gone"))`, ""},
		{`File(write("forgotten", "out/returned"))`, "forgotten"},
		{`(File(write(name)) for name in "ab")`, ""},
		{`File(write("a")).name`, "a"},
		{`os.mkdir("empty"), os.symlink("/usr", "link"), os.mkfifo("pipe")`, ""},
		{`write(os.environ["TMPDIR"] + "/temporary")`, ""},
	}
	header := "# /// script\n# [tool.pytasks]\n# include = [\"a.csv\"]\n# ///\n"
	opener := newOpener(t)
	for kind, files := range map[string]map[string]string{
		"empty folder":   {"tasks.py": writer},
		"included files": {"tasks.py": header + writer, "a.csv": "1"},
	} {
		p := opener.script(t, "tasks.py", files)
		for _, tt := range tests {
			c := runWith(t.Context(), t, p, p.Funcs[0].Name, `{"code":`+strconv.Quote(tt.code)+`}`, nil, memoryFiles{})
			_, got, _ := strings.Cut(c.log.String(), "they are deleted: ")
			if got, _, _ = strings.Cut(got, ". To keep"); got != tt.want {
				t.Errorf("%s, %s: the log is %q, want it to name %q", kind, tt.code, c.log.String(), tt.want)
			}
		}
	}
}
