package isolation

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestDeniedPaths checks that tasks name the paths that their node denies, and that the advice works.
func TestDeniedPaths(t *testing.T) {
	harness.SkipIfShort(t)
	for _, platform := range []platform{rootNode, userNode} {
		t.Run(platform.name, func(t *testing.T) {
			n := platform.newNode(t, "default")
			disk := n.dir + "/disk"
			err := errors.Join(os.Chmod(n.dir, 0o755), os.MkdirAll(disk+"/.hidden", 0o755), os.Mkdir(n.dir+"/write/out", 0o755))
			for _, name := range []string{"site.cfg", ".hidden/site.cfg"} {
				err = errors.Join(err, os.WriteFile(filepath.Join(disk, name), []byte("[site]\nname = lab\n"), 0o644))
			}
			if err != nil {
				t.Fatal(err)
			}
			n.runDenied("Closed")
			if platform.ownUsers {
				n.runDenied("OtherOwner")
				n.Flags = append(n.Flags, "--task-user", fmt.Sprintf("%d:%[1]d", ordinaryUser))
			}
			if os.Geteuid() == 0 {
				for _, folder := range []string{disk, n.dir + "/write/out"} {
					if err := os.Chown(folder, ordinaryUser, ordinaryUser); err != nil {
						t.Fatal(err)
					}
				}
			}
			n.Flags = append(n.Flags, "--task-write", disk)
			n.runDenied("Opened")
		})
	}
}

// runDenied starts the node, runs a class of testdata/denied.py, and stops the node.
func (n *node) runDenied(class string) {
	n.T.Helper()
	n.startWith()
	defer n.Stop()
	cmd := exec.Command("python3", "-B", "testdata/denied.py", class)
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+n.URL, "PYTASKS_BIN="+n.Program, "NODE_FOLDER="+n.dir,
		"PYTASKS_TOKEN="+n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword()),
		"PYTHONPATH="+filepath.Join(harness.Repository(n.T), "taskpacks/python/client"))
	if out, err := cmd.CombinedOutput(); err != nil {
		n.T.Errorf("%s: %v\n%s", class, err, out)
	}
}
