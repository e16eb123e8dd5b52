package openapi

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// install returns the path that .ci/tools.py prints for an environment. After make test-deps, it downloads nothing.
func install(t *testing.T, name string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "python3", "-B", filepath.Join(harness.Repository(t), ".ci/tools.py"), name)
	var messages strings.Builder
	cmd.Stderr = &messages
	path, err := cmd.Output()
	must(t, err, messages.String())
	return strings.TrimSpace(string(path))
}

func must(t *testing.T, err error, details ...any) {
	t.Helper()
	if err != nil {
		t.Fatal(append([]any{err}, details...)...)
	}
}
