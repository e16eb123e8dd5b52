package cli

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/cli/internal/commands"
	"pytasks/node/cli/internal/console"
	"pytasks/taskpacks"
)

// TestPackTest runs the tests and single tasks of packs, without a node.
func TestPackTest(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("no python3 on the PATH")
	}
	dir := filepath.Join(t.TempDir(), "hello")
	execute(t, ExitOK, "pack", "init", dir)
	out := execute(t, ExitOK, "pack", "test", dir)
	wantIn(t, out, "hello 0.1 (python) has 2 tasks:", `hello.main.greet(name: str = "World") -> str`, "weights: Optional[List[float]] = null)", "OK")
	if runners, err := filepath.Glob(filepath.Join(os.Getenv("XDG_CACHE_HOME"), "pytasks", "envs", "runner-*")); err != nil || len(runners) != 1 {
		t.Errorf("the cache holds %v, %v, want what packs share", runners, err)
	}
	wantIn(t, execute(t, ExitOK, "pack", "test", dir, "hello.main.greet", "name=Ada"), `"Hello, Ada!"`)
	out = execute(t, ExitFailed, "pack", "test", dir, "hello.main.average", "values=[]")
	wantIn(t, out, "pass values, and weights above 0\nTraceback", `File "hello/main.py", line`)
	if strings.HasSuffix(out, "\n\n") {
		t.Errorf("got %q, want no empty line at its end", out)
	}
	wantIn(t, execute(t, ExitUsage, "pack", "test", dir, "hello.main.gret"), `did you mean "hello.main.greet"?`)
	wantIn(t, execute(t, ExitOK, "pack", "test", filepath.Join(dir, "main.py")), "hello.main.greet")
	wantIn(t, execute(t, ExitUsage, "pack", "test", os.Args[0]), "is not in a pack: pass a folder that has a main.py")
	wantIn(t, execute(t, ExitUsage, "pack", "test", dir+"/none"), "there is no folder "+dir+"/none")

	untyped := "from pytasks import task\n\n@task\ndef double(x): return 2 * x\n"
	if err := os.WriteFile(filepath.Join(dir, "more.py"), []byte(untyped), 0o600); err != nil {
		t.Fatal(err)
	}
	wantIn(t, execute(t, ExitOK, "pack", "test", dir), "warning: task hello.more.double accepts any value for x: add types, such as x: int\n")

	dir = filepath.Join(t.TempDir(), "tools")
	execute(t, ExitOK, "pack", "init", dir, "--kind", "command")
	wantIn(t, execute(t, ExitOK, "pack", "test", dir), "tools 0.1 (command) has 2 tasks:", "pytasks pack test "+dir+" tools.main.greet")
}

// TestPackTestSecrets checks that tasks get their secrets from the developer's environment
// variables.
func TestPackTestSecrets(t *testing.T) {
	dir := t.TempDir()
	manifest := `{"name": "p", "kind": "command", "tasks": {"ask": {"argv": ["printenv", "ASK_KEY"], "output": "text", "secrets": ["ASK_KEY"]}}}`
	if err := os.WriteFile(filepath.Join(dir, "package.json"), []byte(manifest), 0o600); err != nil {
		t.Fatal(err)
	}
	wantIn(t, execute(t, ExitFailed, "pack", "test", dir, "p.main.ask"), "needs the environment variable ASK_KEY: set it in your shell")
	var out strings.Builder
	c := withNode(&commands.CLI{Console: console.Console{Out: &out, Err: &out, Getenv: func(name string) string { return map[string]string{"ASK_KEY": "sk-123"}[name] }}}, Program{})
	if code := c.Execute(t.Context(), []string{"pack", "test", dir, "p.main.ask"}); code != ExitOK {
		t.Errorf("exit code %d", code)
	}
	wantIn(t, out.String(), "sk-123")
}

func TestSignature(t *testing.T) {
	s := &taskpacks.Spec{Name: "shapes.main.area", Timeout: time.Second, Params: []taskpacks.Param{
		{Name: "p", Type: taskpacks.Type{Kind: taskpacks.KindObject, Text: "<class 'tasks.packs.shapes.main.Point'>"}, Required: true},
		{Name: "c", Type: taskpacks.Type{Kind: taskpacks.KindLiteral, Text: "<enum 'Color'>"}, Required: true},
		{Name: "n", Type: taskpacks.Type{Kind: taskpacks.KindOptional, Of: &taskpacks.Type{Kind: taskpacks.KindInt}, Text: "typing.Optional[int]"}},
	}, Returns: &taskpacks.Type{Kind: taskpacks.KindFloat}}
	if got, want := signature(s), "(p: main.Point, c: Color, n: Optional[int] = ...) -> float"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
