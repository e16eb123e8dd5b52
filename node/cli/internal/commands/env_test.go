package commands

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestEnvSet checks the requests of `env set`, which gets the value 41 from standard input.
func TestEnvSet(t *testing.T) {
	api, url := clienttest.New(t)
	var bodies []string
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/env" {
			return false
		}
		body, _ := io.ReadAll(r.Body)
		bodies = append(bodies, string(body))
		fmt.Fprintln(w, "{}")
		return true
	}
	code, out, errs := runCLI(t, nil, "env", "set", "KEY", "--pack", "tset", "--pack", "test", "--pack", "*", "--addr", url)
	want := []string{
		`{"name":"KEY","pack":"tset","value":"41"}`, `{"name":"KEY","pack":"test","value":"41"}`, `{"name":"KEY","pack":"*","value":"41"}`,
	}
	if code != console.ExitOK || out != "" || !slices.Equal(bodies, want) {
		t.Errorf("got exit code %d, %q and the requests %q, want %q", code, out, bodies, want)
	}
	wantIn(t, errs, "warning: the value has fewer than 6 characters")
	wantIn(t, errs, "there is no pack tset yet; if this is a typo, run `pytasks var rm KEY --pack tset`")
	if n := strings.Count(errs, "there is no pack"); n != 1 {
		t.Errorf("got %d warnings about packs, want one:\n%s", n, errs)
	}
	wantIn(t, execute(t, console.ExitUsage, "env", "set", "KEY", "--addr", url), "needs --pack PACK")
}

// TestEnvSetWithValue: if somebody writes the value into the command, the error does not repeat it.
func TestEnvSetWithValue(t *testing.T) {
	for _, args := range [][]string{{"KEY=sk-live"}, {"KEY", "sk-live"}} {
		errs := execute(t, console.ExitUsage, append([]string{"env", "set", "--pack", "a"}, args...)...)
		wantIn(t, errs, "reads it from standard input")
		if strings.Contains(errs, "sk-live") {
			t.Errorf("%q: the error %q contains the value", args, errs)
		}
	}
}
