package cmdline

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func inProject(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, name := range []string{"data/a.csv", "data/B.CSV", "data/.c.csv", "data/x", "my data/a.csv", "run.py"} {
		if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, nil, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWindowsCode(t *testing.T) {
	inProject(t)
	for _, c := range []struct{ code, want, says string }{
		{`sort data\a.csv >data\{/.}.out 2>NUL`, `sort data/a.csv >data/{/.}.out 2>/dev/null`, ""},
		{`cat .\data\x "my data\a.csv" --in=data\*.csv data\ D:\new`, `cat ./data/x "my data/a.csv" --in=data/*.csv data/ /D/new`, ""},
		{`python -c "print(\"data\", open('data\a.csv'))"`, `python -c "print(\"data\", open('data/a.csv'))"`, ""},
		{`printf 'data\n' | grep '.\d+' | tr "\t" '\\' | sed "s/a\.b//"; find -exec rm {} \;`, "", ""},
		{`py -3 a.py && Python.exe b.py | pytest.exe; .\run.py $(py c.py)`, `python3 a.py && python3 b.py | pytest; python3 ./run.py $(python3 c.py)`, ""},
		{`$PYTHON a.py | sed 's:/a:/b:' | curl http://a/b`, "", ""},
		{`cat 'new\a.csv'`, "", "write new/a.csv"},
		{`cat >new\a`, "", `drop the backslash in new\a;`},
		{`py -3.11 a.py`, "", "write the path of its python.exe"},
		{`.\build.bat`, "", "only on Windows"},
		{`'gzip  {}'`, "", "double quotes"},
	} {
		said := ""
		w := &Windows{Warn: func(text string) { said += text }}
		got, err := w.Code(strings.Split(c.code, "  ")...)
		if c.want == "" {
			c.want = c.code
		}
		if err != nil {
			got, said = c.want, err.Error()
		}
		if got != c.want || !strings.Contains(said, c.says) || (said == "") != (c.says == "") {
			t.Errorf("%s: got %s and %q, want %s and %q", c.code, got, said, c.want, c.says)
		}
	}
}

func TestWindowsWords(t *testing.T) {
	inProject(t)
	w := &Windows{Warn: func(text string) { t.Error(text) }}
	words, err := w.Words([]string{`.\run.py`, `my data\a.csv`, `--out=data\new one`, `\d+`, `a\tb`, ""})
	if got, want := strings.Join(words, "|"), `python3|./run.py|my data/a.csv|--out=data/new one|\d+|a\tb|`; got != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
	got := strings.Join(w.Expand([]string{`data\*.csv`, "my data/?.csv", "*.none", "2*3", "{a,b}*", "$HOME*", "run.py"}), "|")
	if want := "data/B.CSV|data/a.csv|my data/a.csv|*.none|2*3|{a,b}*|$HOME*|run.py"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
