package upgrade

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// laptop is a user's home folder with one project. Its records stay from one command to the next.
type laptop struct {
	session
	home, project string
	env           []string
}

// files has the contents of files, by their paths in a project.
type files map[string]string

func newLaptop(s session) *laptop {
	home := s.T.TempDir()
	l := &laptop{session: s, home: home, project: filepath.Join(home, "project")}
	must(s.T, os.Mkdir(l.project, 0o755))
	return l
}

// sh runs a script in the project, with the command line and the Python client of a release. It returns the standard
// output. $PROGRAMS is the folder testdata/laptop.
func (l *laptop) sh(r release, script string) string {
	t := l.T
	t.Helper()
	programs, err := filepath.Abs(filepath.Join("testdata", "laptop"))
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	const define = `pytasks() { "$PROGRAM" "$@"; }; `
	cmd := exec.CommandContext(ctx, "bash", "-euc", define+script)
	cmd.Dir, cmd.WaitDelay = l.project, time.Second
	// A command takes some variables along, and the saved data must have none of the developer's.
	cmd.Env = append([]string{
		"HOME=" + l.home, "PATH=" + filepath.Dir(libraries.Debian) + ":/bin", "PROGRAMS=" + programs,
		"PROGRAM=" + r.program(t), "PYTHONPATH=" + r.client(t),
		"PYTASKS_ADDR=" + l.URL, "PYTASKS_TOKEN=" + l.token(),
	}, l.env...)
	return outputOf(t, cmd)
}

// check compares the output of a script.
func (l *laptop) check(r release, script, want string) {
	l.T.Helper()
	if got := l.sh(r, script); got != want {
		l.T.Errorf("%s: got %q, want %q", script, got, want)
	}
}

// checkFiles checks that the project has exactly these files, apart from Python programs and hidden settings.
func (l *laptop) checkFiles(want files) {
	l.T.Helper()
	got, project := files{}, os.DirFS(l.project)
	must(l.T, fs.WalkDir(project, ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || filepath.Ext(path) == ".py" || path == ".pytasksignore" {
			return err
		}
		text, err := fs.ReadFile(project, path)
		got[path] = string(text)
		return err
	}))
	if !maps.Equal(got, want) {
		l.T.Errorf("the files of the project:\n got %q\nwant %q", got, want)
	}
}

// A story begins some work with a release. It returns the part that follows the upgrade of the laptop and the cluster.
type story func(l *laptop, r release) (afterUpgrade func())

// TestLaptop begins work with a release, upgrades the node and the laptop, and continues the work. The stories check
// only what a user sees, so this program may convert the release's records. doc.go lists those.
func TestLaptop(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	stories := map[string]story{
		"killed run": killedRun, "unnamed runs": unnamedRuns, "exec with folder": execWithFolder,
		"exec with files": execWithFiles, "failed exec": failedExec, "running program": runningProgram,
		"fetched program": fetchedProgram, "next program": nextProgram, "optuna": optunaStudy,
		"changed files": changedFiles, "changed package": changedPackage,
	}
	forEach(t, releasesFrom(fsm.Level5), func(t *testing.T, r release) {
		p := harness.NewProcess(t, "n1",
			append(withModules(t), "--bootstrap-expect", "1", "--cpus", "4", "--drain-timeout", "100ms")...)
		ps := harness.Cluster{p}
		p.Program = r.program(t)
		p.Start()
		p.WaitReady()
		s, rest := newSession(p, adminPassword(ps)), map[string]func(){}
		python := virtualEnvironment(t)
		step := func(name string, f func()) {
			t.Run(name, func(t *testing.T) {
				ps.ReportTo(t)
				f()
			})
		}
		for _, name := range slices.Sorted(maps.Keys(stories)) {
			l := newLaptop(s)
			l.activate(python)
			step(name+" before", func() { rest[name] = stories[name](l, r) })
		}
		upgrade(p)
		s.await("/cluster", fmt.Sprintf(`{"level":%d}`, fsm.MaxLevel))
		for _, name := range slices.Sorted(maps.Keys(rest)) {
			step(name+" after", rest[name])
		}
	})
}

// activate makes `pytasks submit` send the virtual environment of a Python.
func (l *laptop) activate(python string) {
	l.env = append(l.env, "VIRTUAL_ENV="+filepath.Dir(filepath.Dir(python)))
}

// killedRun resumes a named run whose program was killed. No call runs again, and no line is appended twice. The
// files of the call that has ended meanwhile arrive, too.
func killedRun(l *laptop, r release) func() {
	results := l.sh(r, prepareSurvey+`python3 survey.py killed --wait --die`)
	return func() {
		l.open("killed")
		l.await("/runs/killed", `{"calls":{"done":4}}`)
		l.check(current, `echo mine >notes; python3 survey.py killed --wait`, results)
		l.checkFiles(surveyed(files{"input": "x\n", "notes": "mine\n"}))
		l.await("/runs/killed", `{"status":"SUCCESS","starts":2,"calls":{"done":4,"reused":4}}`)
	}
}

// changedFiles reuses the release's results for files that are provably the same. The release would also reuse those
// for a file that another start has written, that has a new time, or that is outside and has only kept its size and time.
func changedFiles(l *laptop, r release) func() {
	const look = `python3 look.py files same written touched ~/same ~/replaced`
	before := l.sh(r, `cp "$PROGRAMS/look.py" .; echo old | tee same written touched ~/same >~/replaced; `+look)
	l.sh(r, `python3 look.py files +written`)
	return func() {
		after := l.sh(current, `touch touched; cp -p ~/replaced ~/time; echo new >~/replaced; touch -r ~/time ~/replaced
			`+look)
		l.checkReused(before, after, true, false, false, true, false)
	}
}

// changedPackage reuses the release's result while a package is the same. The release knew only the size of its data.
func changedPackage(l *laptop, r release) func() {
	const site, look = `cd $VIRTUAL_ENV/lib/*/site-packages; `, `$VIRTUAL_ENV/bin/python3 look.py package units`
	l.sh(r, `cp -a $VIRTUAL_ENV ~/venv`)
	l.activate(filepath.Join(l.home, "venv", "bin", "python3"))
	l.sh(r, `cp "$PROGRAMS/look.py" .; `+site+`echo 0.1 >rate; echo rate,, >>units-1.0.dist-info/RECORD`)
	before := l.sh(r, look)
	return func() {
		l.checkReused(before, l.sh(current, look), true)
		for _, rate := range []string{"0.5", "0.7"} {
			after := l.sh(current, `(`+site+`echo `+rate+` >rate); `+look)
			l.checkReused(before, after, false)
			before += after
		}
	}
}

// checkReused checks which results of look.py are the same in two of its starts.
func (l *laptop) checkReused(before, after string, want ...bool) {
	l.T.Helper()
	var got []bool
	for result := range strings.FieldsSeq(after) {
		got = append(got, strings.Contains(before, result))
	}
	if !slices.Equal(got, want) {
		l.T.Errorf("which results are reused: got %v, want %v", got, want)
	}
}

// unnamedRuns sends a folder again. The command sees all edits. It replaces no file that stays on the laptop, even
// if that is still as the release's command has written it.
func unnamedRuns(l *laptop, r release) func() {
	const command = `pytasks exec --folder . 'cat *.in | tee kept.out edited.out'`
	l.check(r, `echo '*.out' >.pytasksignore; for n in 1 2 3; do echo $n >$n.in; done; touch -t 202001010000 *.in
		`+command, "1\n2\n3\n")
	return func() {
		l.check(current, `echo 7 >2.in; touch -r 1.in 2.in; rm 3.in; echo mine >edited.out; `+command, "1\n7\n")
		l.checkFiles(files{
			"1.in": "1\n", "2.in": "7\n", "kept.out": "1\n2\n3\n", "kept.out.conflict-1": "1\n7\n",
			"edited.out": "mine\n", "edited.out.conflict-1": "1\n7\n",
		})
	}
}

// printRandom is a command whose output shows whether it has run again.
const printRandom = `od -An -N8 -tx8 /dev/urandom`

// execWithFolder resumes commands that depend on the whole folder, which they have changed themselves.
func execWithFolder(l *laptop, r release) func() {
	const command = `pytasks exec -k --run whole --folder . 'cp input {}; echo line >>log; ` + printRandom + `' ::: a b`
	results := l.sh(r, `echo x >input; echo old >log; `+command)
	return func() {
		l.check(current, `rm b; `+command, results)
		l.checkFiles(files{"input": "x\n", "a": "x\n", "b": "x\n", "log": "old\nline\nline\n"})
	}
}

// execWithFiles resumes a command that names its own output. That file must not count as a new input.
func execWithFiles(l *laptop, r release) func() {
	const command = `pytasks exec --run single 'cp {} {}.copy; ` + printRandom + `' ::: a`
	results := l.sh(r, `echo x >a; `+command)
	return func() {
		l.check(current, command, results)
		l.checkFiles(files{"a": "x\n", "a.copy": "x\n"})
	}
}

// failedExec repeats only the command that has failed, and replaces the file that this has left.
func failedExec(l *laptop, r release) func() {
	const command = ` -k 'cat {} >$(echo {}).out; grep good {}' ::: a b`
	l.check(r, `echo good a >a; echo bad >b; pytasks exec`+command+` || echo $? failed; cat b.out`,
		"good a\n1 failed\nbad\n")
	return func() {
		l.check(current, `echo good b >b; pytasks exec --resume-failed`+command+` 2>../errors`, "good b\n")
		l.checkFiles(files{"a": "good a\n", "a.out": "good a\n", "b": "good b\n", "b.out": "good b\n"})
		l.check(current, `$(grep -o 'pytasks runs undo .*' ../errors) >&2; cat b.out`, "bad\n")
	}
}

// runningProgram attaches to a program that the upgrade has restarted. Even from the home folder, its files reach the
// project, where the user has worked meanwhile.
func runningProgram(l *laptop, r release) func() {
	submitSurvey(l, r)
	return func() {
		l.open("running")
		checkResultsReused(l.T, l.sh(current, `echo mine >>log; cd; pytasks runs attach running`))
		l.checkFiles(surveyed(files{"input": "x\n", "log": "old\nmine\n" + surveyLog}))
	}
}

// fetchedProgram attaches to a program whose files the release has already merged. That changes nothing.
func fetchedProgram(l *laptop, r release) func() {
	l.sh(r, `echo old | tee log report obsolete
		pytasks submit -d --run fetched --environment nodes 'echo new >>log; echo new >report; rm obsolete; echo ok'
		echo mine >>log; echo mine >report; pytasks runs attach fetched`)
	want := files{"log": "old\nmine\nnew\n", "report": "mine\n", "report.conflict-1": "new\n"}
	l.checkFiles(want)
	return func() {
		l.check(current, `pytasks runs attach fetched`, "ok\n")
		l.checkFiles(want)
	}
}

// nextProgram submits to the name of a program whose files nobody has fetched. The new program gets those files, and
// the results of the calls.
func nextProgram(l *laptop, r release) func() {
	l.sh(r, prepareSurvey+`pytasks submit -d --run next python survey.py next`)
	l.await("/runs/next", `{"status":"SUCCESS"}`)
	return func() {
		l.sh(current, `pytasks submit --run next python survey.py next`)
		l.checkFiles(surveyed(files{"input": "x\n"}))
		l.await("/runs/next", `{"status":"SUCCESS","calls":{"done":4,"reused":4}}`)
	}
}

// optunaStudy continues a study in a ledger. Each client finishes a trial that the other has left open.
func optunaStudy(l *laptop, r release) func() {
	if _, err := os.Stat(libraries.Python()); err != nil {
		l.T.Skipf("run make test-deps for Optuna: %v", err)
	}
	l.env = append(l.env, "PYTHON="+libraries.Python())
	const search = `"$PYTHON" "$PROGRAMS/search.py"`
	l.check(r, search, "")
	return func() {
		l.check(current, search, "RUNNING {'x': 1} None\n")
		l.check(r, search, "COMPLETE {'x': 1} 10.0\nRUNNING {'x': 2} None\n")
	}
}
