package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// TestGeneratedPython writes docs/reference/python.md, and checks that it has every variable
// that the package names.
func TestGeneratedPython(t *testing.T) {
	harness.NeedPython(t)
	const client = "taskpacks/python/client"
	cmd := exec.Command("python3", "-B", "testdata/python_page.py")
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(harness.Repository(t), client))
	var messages strings.Builder
	cmd.Stderr = &messages
	page, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v\n%s", err, &messages)
	}
	variable := regexp.MustCompile(`\bPYTASKS_[A-Z_]+`)
	for _, path := range files(t, ".py") {
		if !strings.HasPrefix(path, client+"/pytasks/") {
			continue
		}
		for _, name := range variable.FindAllString(read(t, path), -1) {
			if !strings.Contains(string(page), code(name)) {
				t.Errorf("%s names %s, which testdata/python_page.py lacks", path, name)
			}
		}
	}
	CheckGenerated(t, "python.md", "the package's docstrings", string(page))
}
