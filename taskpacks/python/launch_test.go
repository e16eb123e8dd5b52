package python

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"pytasks/taskpacks/process"
)

const startTask = `
import os, sys
from pytasks import task

@task
def f() -> str:
    names = sorted(name for name in os.environ if "PYTHON" in name)
    outside = [path for path in sys.path if "runner" in path or path == "/operator"]
    flags = sys.flags.hash_randomization, sys.flags.optimize, sys.flags.no_user_site
    return " ".join(map(str, [*flags, *(name + "=" + os.environ[name] for name in names), *outside]))
`

func TestHowWorkersStart(t *testing.T) {
	needPython(t)
	for name, tt := range map[string]struct {
		fields, want, warning string
		env                   []string
	}{
		"a script":            {want: "0 0 1"},
		"an installed script": {fields: `, "version": "1", "python_flags": {"hash_seed": 0}`, want: "1 0 1"},
		"the caller's flags": {
			fields: `, "python_flags": {"hash_seed": 7, "hash_algorithm": "fnv", "optimize": 1}`,
			want:   "1 1 1 PYTHONHASHSEED=7", warning: "another hash function",
		},
		"the operator's variables": {
			fields: `, "python_flags": {"hash_seed": 0}`,
			env:    []string{"PYTHONHASHSEED=random", "PYTHONPATH=/operator", "PYTHONOPTIMIZE=2"},
			want:   "1 0 1 PYTHONHASHSEED=random PYTHONOPTIMIZE=2 PYTHONPATH=/operator", warning: "sets its own",
		},
	} {
		t.Run(name, func(t *testing.T) {
			host, err := process.New(process.Config{Dir: t.TempDir(), Env: tt.env, Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				t.Fatal(err)
			}
			defer host.Close()
			o := options(t, folder(t, "sim", map[string]string{
				"sim.py": startTask, "package.json": `{"name": "sim", "script": "sim.py"` + tt.fields + "}",
			}))
			o.Host = host
			p, err := Open(t.Context(), o)
			if err != nil {
				t.Fatal(err)
			}
			defer p.Close()
			got, err := p.Funcs[0].Call(t.Context(), []byte("{}"))
			if want := `"` + tt.want + `"`; err != nil || string(got) != want {
				t.Errorf("got %s, %v, want %s", got, err, want)
			}
			at := slices.IndexFunc(p.Warnings, func(text string) bool { return strings.HasPrefix(text, hashWarning) })
			if (at < 0) != (tt.warning == "") || at >= 0 && !strings.Contains(p.Warnings[at], tt.warning) {
				t.Errorf("got the warnings %q, want %q", p.Warnings, tt.warning)
			}
		})
	}
}
