package python

import (
	"testing"

	"pytasks/taskpacks"
)

// A call may replace a variable of the node. The next call in the same process has the node's value again.
func TestCallEnvOverNodeEnv(t *testing.T) {
	p := mustOpen(t, folder(t, "env", map[string]string{"main.py": `
import os
from pytasks import task

@task
def kept(): return os.environ.get("KEPT")
`}))
	for _, tt := range []struct {
		env  []string
		want string
	}{{[]string{"KEPT=call"}, `"call"`}, {nil, `"kept"`}, {nil, `"kept"`}, {[]string{"KEPT=again"}, `"again"`}} {
		got, err := p.Funcs[0].Call(taskpacks.WithCall(t.Context(), taskpacks.Call{Env: tt.env}), nil)
		if string(got) != tt.want || err != nil {
			t.Errorf("with %q, the call got %s, %v; want %s", tt.env, got, err, tt.want)
		}
	}
}
