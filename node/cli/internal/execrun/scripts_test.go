package execrun

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/cli/internal/cmdline"
)

// planned returns a job with the argument 1, the files that go along except the script s, and the warnings.
func planned(t *testing.T, command, text string) (j *job, files, warnings string) {
	t.Helper()
	dir := t.TempDir()
	for name, content := range map[string]string{
		"s": text, "in.txt": "x", "log.csv": "x", "1.cfg": "x", "2.cfg": "x", ".env": "x", "api_token.txt": "x",
		"prod.tfstate": "x", "deploy.txt": "-----BEGIN PRIVATE KEY-----",
		"data/a.csv": "x", "out/1.png": "x", "lib/set.sh": "K=1", "lib/run.sh": `. "$(dirname "$0")/set.sh"; echo $K $N`,
	} {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	env := map[string]string{
		"K": "hidden", "N": "hidden", "SENT": "1", "PATH": "/bin", "HOME": "/nowhere", "USER": "ann",
		"BASH_FUNC_outer%%": "() { inner; }", "BASH_FUNC_inner%%": "() { cat in.txt; echo $K; }",
		"GZIP": "-9", "LS_COLORS": "x", "CATALINA_OPTS": "x", "SEDFLAGS": "x", "SORTBY": "lib", "TAR_OPTIONS": "/elsewhere",
	}
	var environ []string
	for name, value := range env {
		environ = append(environ, name+"="+value)
	}
	f := &finder{
		Config:  &Config{Dir: dir, Env: []string{"SENT=1"}, Environ: environ, Getenv: func(name string) string { return env[name] }},
		scanner: cmdline.NewScanner(dir, nil), warn: func(text string) { warnings = strings.ReplaceAll(warnings, text+"\n", "") + text + "\n" },
		inputs: map[inputKey]*input{}, scripts: map[scriptKey]*script{}, checked: map[string]bool{},
	}
	j = &job{number: 1, command: command}
	if err := f.find(j, []string{"1"}); err != nil {
		t.Fatal(err)
	}
	var names []string
	for name := range j.sent() {
		if name != "s" {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return j, strings.Join(names, " "), warnings
}

func TestNeeds(t *testing.T) {
	t.Setenv("PATH", "/usr/bin:/bin")
	const py = "python3 -u s"
	for _, test := range []struct{ command, script, files, warning string }{
		{"echo $((K*2))", "", "", "--env K"},
		{"for ((i=0; i<K; i++)); do :; done", "", "", "--env K"},
		{"[[ K -gt 1 ]]", "", "", "--env K"},
		{"K=${K:-1}; echo $K", "", "", "--env K"},
		{"printenv K", "", "", "--env K"},
		{`sh -c 'echo $K'`, "", "", "--env K"},
		{`awk -v a=1 "BEGIN{print ENVIRON[\"K\"]}"`, "", "", "--env K"},
		{`perl -le 'print $ENV{K}'`, "", "", "--env K"},
		{`python3 -c 'import os; print(os.getenv("K"))'`, "", "", "--env K"},
		{`python3 -c 'print(glob.glob("data/*.csv"))'`, "", "data", "--input data"},
		{`K=2; read N; echo $((K*N+SENT)) 'os.getenv("K")'`, "", "", ""},
		{`echo K '$K'; awk '{print $K}'; for ((N=0; N<2; N++)); do :; done`, "", "", ""},

		{"./s", "#!/bin/bash\necho ${K:-1} $N $SENT $UNSET $PATH $HOME $USER", "", "add --env K --env N\n"},
		{"timeout 5 ./s", "#!/usr/bin/env python3\nos.environ.get('K', 0)", "", "--env K"},
		{"Rscript s", `Sys.getenv("K")`, "", "--env K"},
		{"bash s", "python3 - <<'END'\nos.environ['K']\nEND", "", "--env K"},
		{"bash s", "bash lib/run.sh", "lib lib/run.sh lib/set.sh", "add --env N\n"},
		{"K=1 env N=2 ./s", "echo $K $N", "", ""},
		{"sh s", "f() { echo $K; }\nK=1; f # $N", "", ""},
		{py, "os.environ['K'] = '1'\nos.environ['K']\n# os.getenv('N')", "", ""},
		{"wc -l s; python3 -m black s", "echo $K; cat in.txt", "", ""},

		{"./s", "[ -f in.txt ] && . in.txt", "in.txt", ""},
		{"./s", `f=${F:-in.txt}; [[ -f $f ]]; cat "$1.cfg"`, "1.cfg in.txt", ""},
		{"./s", "echo $1 >>log.csv", "log.csv", ""},
		{"./s", "# in.txt\necho in.txt >log.csv; mkdir -p out; rm -f data/*; plot >out/$1.png", "data out", ""},
		{"./s", "for f in data/*.csv; do :; done", "", "--input data"},
		{"./s", "find data -name '*.cfg'", "", "--input data"},
		{"./s data", "cat data/*.csv", "data", ""},
		{"./s", "source .env", "", "--input .env"},
		{". s", "echo $K", "", "--env K"},
		{py, `for name in ["in.txt", "log.csv"]: read(name)`, "in.txt log.csv", ""},
		{"./s .env", "source .env", ".env", ""},
		{py, `open("api_token.txt")`, "", "--input api_token.txt"},
		{py, `open("prod.tfstate")`, "", "--input prod.tfstate"},
		{py, `open("deploy.txt")`, "", "--input deploy.txt"},
		{py, `open("log.csv","a").write(open('in.txt').read())`, "in.txt log.csv", ""},
		{py, "D = Path('data')\nread(D / 'a.csv', f'{n}.cfg')", "1.cfg data data/a.csv", ""},
		{py, `len(glob.glob("data/*.csv"))`, "", "--input data"},
		{py, `glob(os.path.join("data", "*.csv"))`, "", "--input data"},
		{py, `Path("data").rglob("*.csv")`, "", "--input data"},
		{py, "D = 'data'\nos.listdir(D)", "", "--input data"},
		{py, "'''Reads\n\"in.txt\".'''\n# 'in.txt'\nOUT = 'log.csv'\ndf.to_csv(OUT)\nopen('.env', 'w')\nd['data']", "", ""},
		{py, "os.makedirs('out')\nplt.savefig(f'out/{i}.png')\nglob.glob('out/*.png')", "out", ""},

		{"outer", "", "in.txt", "the function inner reads variables"},
		{"./s", "xargs bash -c 'outer'", "in.txt", "--env K"},
		{"gzip in.txt", "", "in.txt", "--env GZIP"},
		{"./s", "sed 1d | sort", "", "--env SORTBY"},
		{"GZIP=-1 gzip in.txt; ls in.txt; cat in.txt; tar cf x in.txt", "", "in.txt", ""},
		{"cat in.txt; ls -l", "", "in.txt", "--input ."},
		{"f=in; cat $f.txt", "", "in.txt", ""},
		{"d=dat; cat ${d}a/*.csv", "", "", "--input data"},
		{"tool 'data/*.csv'", "", "data", "--input data"},
		{"tool --in='*.cfg'", "", "", "--input ."},
		{`tool "select * from 'data/*.csv'"`, "", "data", "--input data"},
		{"cc -Idata", "", "", "--input data"},
		{"tool --dirs=data,new", "", "", "--input data"},
		{"flock lock -c 'ls data'", "", "", "--input data"},
		{"flock lock -c 'echo $K'", "", "", "--env K"},
		{`python3 -c 'load("data")'`, "", "", "--input data"},
		{py, `load("data")`, "", "--input data"},
		{"./s", "tar cf x.tar data", "", "--input data"},
		{py, `x = {"data": 1}; y.split("."); y.split("/"); z == "out"; r.get("data"); f(choices=["a", "data"], mode="out"); re.match(".*", "a*")`, "", ""},
		{`echo '*.cfg'; grep 'my data' in.txt; grep '.*' in.txt; tool "2 * 3" "the data"; cat *.cfg`, "", "1.cfg 2.cfg in.txt", ""},
		{`grep -r --include='*.cfg' x data; find data -name '*.cfg'; ls data; ls -l in.txt; cat data/*`, "", "data data/a.csv in.txt", ""},
	} {
		_, files, warnings := planned(t, test.command, test.script)
		if files != test.files || !strings.Contains(warnings, test.warning) || strings.Contains(warnings, "hidden") ||
			strings.Count(warnings, "\n") != min(1, len(test.warning)) {
			t.Errorf("%s with %q:\ngot  the files %q and the warnings %q\nwant %q and %q",
				test.command, test.script, files, warnings, test.files, test.warning)
		}
	}
}

func TestBlindAppends(t *testing.T) {
	for _, test := range []struct {
		command, script string
		want            bool
	}{
		{"echo >>$(echo log).csv", "", true},
		{"./s", "date | tee -a $(name)", true},
		{"python3 s", `open(name(), "a", encoding="utf-8")`, true},
		{"python3 s", `df.to_csv(kind + ".csv", mode="a")`, true},
		{"python3 s", `p.open("ab")`, true},
		{"perl s", `open(F, ">>$name.csv")`, true},
		{"echo >>log.csv", "", false},
		{"./s", "date >>$(name).txt; ./sim", false},
		{"./s", "date >>$2; ./sim >log.csv", false},
		{"python3 s", `open(name(), "w"); rows.append("a"); f(x, "a")`, false},
	} {
		j, _, _ := planned(t, test.command, test.script)
		if isBlind := j.appendsBlindly(); (isBlind != nil && isBlind("log.csv")) != test.want {
			t.Errorf("%s with %q: got %v, want %v", test.command, test.script, !test.want, test.want)
		}
	}
}

func FuzzScanScript(f *testing.F) {
	f.Add("x=${y:-a}; eval \"$x\"; python3 -c 'open(Path(\"a\") / b, \"a\")' >>$((k))")
	f.Fuzz(func(t *testing.T, text string) {
		for _, program := range []string{"", "python3"} {
			for _, m := range cmdline.NewScanner("/", nil).ScanScript(cmdline.Script{Interpreter: program}, text).Files {
				if m.Matches("a"); m.Name == "" {
					t.Errorf("got a file without a name in %q", text)
				}
			}
		}
	})
}
