package laptops

import (
	"os"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/rig"
)

// withProgram returns a laptop that has a program of testdata/paths as main.py, and uses a new node.
func withProgram(t *testing.T, system rig.System, name string, packages []string, flags ...string) *rig.Laptop {
	t.Helper()
	laptop := rig.New(t, system, packages...)
	source, err := os.ReadFile("testdata/paths/" + name)
	if err != nil {
		t.Fatal(err)
	}
	laptop.Write("main.py", string(source))
	nodes := harness.StartCluster(t, 1, flags...)
	nodes[0].Token = nodes[0].Login("admin", nodes.AdminPassword())
	laptop.Use(nodes[0])
	return laptop
}

func TestPathsAsValuesFromWindows(t *testing.T) {
	t.Parallel()
	laptop := withProgram(t, rig.Windows, "values.py", nil)
	laptop.Env = append(laptop.Env, "TZ=EST5EDT")
	if got := laptop.Run("python", "main.py"); got != "ok\n" {
		t.Errorf("got %q, want no warnings", got)
	}
}

func TestFolderFromWindows(t *testing.T) {
	t.Parallel()
	for name, isolation := range map[string]string{"mounted": "default", "moved": "off"} {
		t.Run(name, func(t *testing.T) {
			if name == "moved" {
				harness.LeaveToTestAll(t)
			}
			laptop := withProgram(t, rig.Windows, "folder.py", nil, "--isolation", isolation)
			before, after, _ := strings.Cut(laptop.Run("python", "main.py"), "quiet until here\n")
			if !strings.HasPrefix(before, "pytasks: not sending .ENV") || strings.Count(before, "\n") != 1 {
				t.Errorf("calls with the local answers printed:\n%s", before)
			}
			harness.CheckContains(t, after, "returned a path as a string", "odd/a:b is odd/a%3Ab", "ok\n")
			if again := laptop.Run("python", "main.py"); strings.Contains(after+again, "conflict") ||
				strings.Contains(after+again, "Warning") || strings.Contains(again, "file names") {
				t.Errorf("the first start printed:\n%s\nThe second:\n%s", after, again)
			}
		})
	}
}

func TestSubmittedProgramFollowsWindows(t *testing.T) {
	harness.LeaveToTestAll(t)
	laptop := withProgram(t, rig.Windows, "submitted.py", nil)
	laptop.Write("data/a.txt", "\xe9")
	laptop.Write("queue.py", "OWN = True")
	harness.CheckContains(t, laptop.Run("pytasks", "submit", "--run", "paths", "python", "main.py"), "[233, 233]\n")
	if got := laptop.Read("out/a%3Ab.txt"); got != "\xe9\r\n" {
		t.Errorf("got %q, want the encoding and the line end of Windows", got)
	}
}

func TestFolderFromMac(t *testing.T) {
	t.Parallel()
	laptop := withProgram(t, rig.Mac, "mac.py", nil)
	laptop.Write("cafe\u0301.txt", "decomposed")
	harness.CheckContains(t, laptop.Run("python", "main.py"), "decomposed ['%FF.txt'] %FF.txt\n")
}

func TestPandasAndJoblibFromWindows(t *testing.T) {
	harness.LeaveToTestAll(t)
	laptop := withProgram(t, rig.Windows, "libraries.py", []string{"pandas", "joblib"}, "--python", libraries.Python())
	harness.CheckContains(t, laptop.Run("python", "main.py"), "ok\n")
}
