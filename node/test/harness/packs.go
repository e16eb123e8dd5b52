package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
)

// NeedPython skips the test if there is no Python interpreter.
func NeedPython(t *testing.T) {
	t.Helper()
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("no python3 on the PATH")
	}
}

// WaitPackReady waits until the cluster lists a pack as ready on this many nodes.
func (ps Cluster) WaitPackReady(name string, nodes int) {
	ps[0].T.Helper()
	if LightMode() {
		nodes++ // the hidden voter
	}
	Eventually(ps[0].T, 2*time.Minute, "pack "+name+" is ready on all nodes", func() error {
		var p struct {
			Nodes []struct{ Name, Status, Error string }
		}
		if err := ps[0].GetJSON("/packs/"+name, &p); err != nil {
			return err
		}
		for _, n := range p.Nodes {
			if n.Status != wire.PackReady {
				return fmt.Errorf("%s: %s %s", n.Name, n.Status, n.Error)
			}
		}
		if len(p.Nodes) != nodes {
			return fmt.Errorf("%d nodes, want %d", len(p.Nodes), nodes)
		}
		return nil
	})
}

// CopyPack copies a pack from node/test/testdata and replaces some strings in its files. replace is
// pairs of old and new strings.
func CopyPack(t *testing.T, name string, replace ...string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), name)
	if err := os.CopyFS(dir, os.DirFS(filepath.Join("..", "testdata", "packs", name))); err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"main.py", "package.json"} {
		text, err := os.ReadFile(filepath.Join(dir, file))
		if err != nil {
			t.Fatal(err)
		}
		text = []byte(strings.NewReplacer(replace...).Replace(string(text)))
		if err := os.WriteFile(filepath.Join(dir, file), text, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}
