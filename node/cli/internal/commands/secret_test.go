package commands

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/cluster/secret"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestSecretRotateFails: if the cluster refuses a new secret, it must not be printed. If the outcome is
// unknown, it must be, because the cluster may use it already.
func TestSecretRotateFails(t *testing.T) {
	for code, printed := range map[string]bool{"no_leader": false, "unknown": true} {
		api, url := clienttest.New(t)
		api.Override = func(w http.ResponseWriter, _ *http.Request) bool {
			w.WriteHeader(http.StatusUnprocessableEntity)
			fmt.Fprintf(w, `{"message":"It failed.","code":%q}`, code)
			return true
		}
		out := execute(t, console.ExitFailed, "secret", "rotate", "--addr", url)
		if strings.Contains(out, "pts1_") != printed {
			t.Errorf("%s: got %q, want a secret: %v", code, out, printed)
		}
	}
}

func TestSecretNew(t *testing.T) {
	one, err := secret.Parse(execute(t, console.ExitOK, "secret", "new"))
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "secret")
	execute(t, console.ExitOK, "secret", "new", file)
	all, err := secret.ReadFile(file) // also checks the mode of the file
	if err != nil || len(all) != 1 || all[0] == one {
		t.Fatalf("got %d secrets, %v", len(all), err)
	}
	wantIn(t, execute(t, console.ExitFailed, "secret", "new", file), "file exists")
	if again, err := secret.ReadFile(file); err != nil || again[0] != all[0] {
		t.Errorf("the file was overwritten: %v", err)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(one.Text(), "pts1", "pts9", 1)), 0o600); err != nil {
		t.Fatal(err)
	}
	wantIn(t, execute(t, console.ExitUsage, "secret", "rotate", "--secret-file", file), "a secret starts with pts1_")
}
