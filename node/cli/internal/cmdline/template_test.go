package cmdline

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

var awkward = []string{
	"plain", "", "2", "a b", " a  b ", "it's", `say "hi"`, "$(touch ran)", "`touch ran`", "'; touch ran; '", `"; touch ran; "`,
	"$HOME", "a\nb", "x\nEND\ntouch ran\nx", "a\r", "-n", "--", "*", "~", "{a,b}", "{}", `back\`, `\n`, "\xff\xfe", "é", "#", "a=b", "!!",
}

func mustParse(t *testing.T, o Options, words ...string) *Template {
	t.Helper()
	o.Sources, o.Warn = max(1, o.Sources), func(text string) { t.Errorf("warning: %s", text) }
	template, err := Parse(words, o)
	if err != nil {
		t.Fatalf("%q: %v", words, err)
	}
	return template
}

// TestArgumentsStayText lets bash run commands that must print the argument between < and >.
func TestArgumentsStayText(t *testing.T) {
	for _, text := range []string{
		`printf '<%s>'`, `printf %s \<{}\>`, `printf %s '<{}>'`, `printf %s "<{}>"`, `printf %s $'\x3c{}\x3e'`,
		`printf %s "$(printf %s "<{}>")"`, `printf %s "$(printf %s '<'{}'>')"`, "printf %s \"`printf %s \\\"<{}>\\\"`\"",
		"x=`printf %s '<{}>'`; printf %s \"$x\"", "x=`printf '<%s>' {}`; printf %s \"$x\"", `x={}; printf %s "<$x>"`,
		`l='<'; printf %s "$l{}>"`, `l='<'; printf %s $l{}'>'`, `printf %s "<${unset:-{}}>"`, `printf '<%s>' {}>&1`,
		"IFS= read -rd '' x <<END\n<{}>\nEND\nprintf %s \"${x%?}\"", `printf '<%s>' {} # {}`, "printf '<%s>' {} # it's \xff",
		`sh -c 'printf %s "<{}>"'`, `env A=1 /bin/bash -ec "printf '<%s>' {}"`, `sh -c "sh -c 'printf %s \"<{}>\"'"`,
		"sh -c 'x=`printf \"<%s>\" {}`; printf %s \"$x\"'", `sh -c 'printf "<%s>" "$1"' sh {}`,
		`case {} in {}) printf '<%s>' {};; esac`, `a=(x {}); printf '<%s>' "${a[1]}"`,
		`bash -c -- 'printf "<%s>" {}'`, `bash -Ec -o pipefail 'printf "<%s>" {}'`, `(trap 'printf "<%s>" {}' EXIT)`,
		`echo 'printf %s "$2"' | bash /dev/stdin -config '<{}>'`, `sh -c '"$@"' sh bash -c 'printf "<%s>" {}'`,
	} {
		template := mustParse(t, Options{}, text)
		var script, want strings.Builder
		for _, value := range awkward {
			command, err := template.Command(1, []string{value})
			if err != nil {
				t.Fatalf("%s: %v", text, err)
			}
			script.WriteString(command + "\n")
			want.WriteString("<" + value + ">")
		}
		bash := exec.Command("bash", "-c", script.String())
		bash.Dir = t.TempDir()
		got, err := bash.CombinedOutput()
		if files, _ := os.ReadDir(bash.Dir); err != nil || string(got) != want.String() || len(files) > 0 {
			t.Errorf("%s:\ngot  %q, %v, files %v\nwant %q", text, got, err, files, want.String())
		}
	}
}

func TestUnsafePlaces(t *testing.T) {
	for text, safe := range map[string]string{
		`echo $(( {} * 2 ))`: "-21", `(( {} ))`: "1", `[[ {} -gt 1 ]]`: "7", `a[{}]=1`: "0", `echo ${x:{}}`: "2",
		`sh -c 'echo $(({}))'`: "1", `eval cat x{}`: "a", `eval cat {}`: "a", `command eval "cat {}"`: "a",
		"bash -e <<END\ncat {}\nEND": "a", `sh <<<"cat {}"`: "a",
		"cat <<'END'\n{}\nEND": "a", `echo "{}`: "a",
	} {
		template := mustParse(t, Options{}, text)
		if got, err := template.Command(1, []string{safe}); got != strings.ReplaceAll(text, "{}", safe) {
			t.Errorf("%s with %s: got %q, %v", text, safe, got, err)
		}
		if got, err := template.Command(1, []string{"a[$(id)]"}); err == nil {
			t.Errorf("%s: got %q, want an error", text, got)
		}
	}
}

func TestCommand(t *testing.T) {
	for _, test := range []struct {
		words []string
		o     Options
		args  []string
		want  string
	}{
		{[]string{"echo {} {.} {/} {//} {/.} {#}"}, Options{}, []string{"a.d/b.tar.gz"}, "echo a.d/b.tar.gz a.d/b.tar b.tar.gz a.d b.tar 7"},
		{[]string{"echo {.} {/} {//}"}, Options{}, []string{"a.d//b//"}, "echo a.d//b// '' a.d"},
		{[]string{"echo {.} {//}"}, Options{}, []string{"/.rc"}, "echo / /"},
		{[]string{"echo", "{2}", "{1/.}", "{-2}", "{}"}, Options{Sources: 2}, []string{"d/a.b", "c d"}, "echo 'c d' a d/a.b d/a.b 'c d'"},
		{[]string{"echo {#}"}, Options{}, []string{"a"}, "echo 7"},
		{[]string{"awk '{print $1}' {a,b} { } ${x%y}"}, Options{}, []string{"a"}, "awk '{print $1}' {a,b} { } ${x%y} a"},
		{[]string{"echo @ {} {3} {.}"}, Options{Replace: "@"}, []string{"a.b"}, "echo a.b {} {3} a"},
		{[]string{"echo", "$x;", "{}"}, Options{Quote: true, Sources: 2}, []string{"a b", "c"}, "'echo' '$x;' 'a b' c"},
		{nil, Options{}, []string{"echo a; echo b"}, "echo a; echo b"},
		{[]string{"sh -c {}"}, Options{}, []string{"echo a"}, "sh -c 'echo a'"},
		{[]string{"eval {}"}, Options{}, []string{"echo a"}, "eval 'echo a'"},
		{[]string{"sh run.sh <<<{}"}, Options{}, []string{"a b"}, "sh run.sh <<<'a b'"},
	} {
		if got, err := mustParse(t, test.o, test.words...).Command(7, test.args); got != test.want {
			t.Errorf("%q: got %q, %v, want %q", test.words, got, err, test.want)
		}
	}
}

func TestRefusedForms(t *testing.T) {
	for _, text := range []string{
		"echo {%}", "echo {= s/a/b/ =}", "echo {=1 $_++ =}", "echo {..}", "echo {+.}", "echo {##}", "echo {1/..}", "echo {0#}",
		"echo {2}", "echo {0}", "echo {-2}", "echo {99999999999999999999}", "echo ${1}", `echo "\{}"`, "echo $PARALLEL_JOBSLOT", " ",
	} {
		if _, err := Parse([]string{text}, Options{Sources: 1}); err == nil {
			t.Errorf("%s: got no error", text)
		}
	}
	var warning string
	_, err := Parse([]string{"echo {%.gz}"}, Options{Sources: 1, Warn: func(text string) { warning = text }})
	if err != nil || !strings.Contains(warning, "--plus") {
		t.Errorf("got %v and the warning %q, want one about --plus", err, warning)
	}
}

func TestScan(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{"a.txt", "\xff.txt"} {
		if err := os.WriteFile(dir+"/"+name, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w := NewScanner(dir, []string{"IN=data"}).Scan("x=1; cd d && bin/tool *.txt 'b \xfe' --in=c $IN/e $x $OUT ~/f " +
		`"open('g')" -ih $PWD/i $(sh -c "cat 'j j'") <k >l/m https://host/n`)
	if w.Program != "tool" || !slices.Equal(w.Variables, []string{"IN", "OUT", "HOME", "PWD"}) {
		t.Errorf("got the program %q and the variables %q", w.Program, w.Variables)
	}
	for _, want := range []string{"d", "bin/tool", "a.txt", "\xff.txt", "b \xfe", "c", "data/e", "j j", "k", "l/m"} {
		if !slices.Contains(w.Whole, want) {
			t.Errorf("got the words %q, want %q among them", w.Whole, want)
		}
	}
	for part, want := range map[string]bool{"g": true, "h": true, "./i": true, "//host/n": false} {
		if slices.Contains(w.Parts, part) != want {
			t.Errorf("got the parts %q, want %q among them: %v", w.Parts, part, want)
		}
	}
}

// FuzzTemplate checks that no command makes the program panic.
func FuzzTemplate(f *testing.F) {
	f.Add("cat <<A ${x/{}/{.}} `a \"{1}\"`\n{}\nA", "a b")
	f.Fuzz(func(t *testing.T, text, arg string) {
		template, err := Parse([]string{text}, Options{Sources: 1, Warn: func(string) {}})
		if err != nil {
			return
		}
		if command, err := template.Command(1, []string{arg}); err == nil {
			s := NewScanner("/", nil)
			s.config.ReadDir2 = nil // patterns must not read this machine's folders
			s.Scan(command)
		}
	})
}
