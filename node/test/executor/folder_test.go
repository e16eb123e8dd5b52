package executor

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestOutputFiles: what calls write in their folder takes none of the quota for uploads, and leaves the cluster as large
// results do. An invited node runs the calls, so it must get the folder and hand in the changes.
func TestOutputFiles(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	nodes := harness.StartCluster(t, 1, "--max-user-upload-bytes", "8MiB")
	nodes.StartInvited("invited", "--label", "at=invited")
	cmd := program(t, "python3", nodes, "output_files.py", "-v")
	cmd.Env = append(cmd.Env, "XDG_CACHE_HOME="+t.TempDir())
	run(t, cmd)
	harness.Eventually(t, time.Minute, "the node has removed the outputs", func() error {
		blobs, err := os.ReadDir(filepath.Join(nodes[0].DataDir(), "blobs"))
		for _, blob := range blobs {
			if info, err := blob.Info(); err == nil && info.Size() > 1<<20 && info.Size() < 3<<20 {
				return fmt.Errorf("got a blob of %d bytes", info.Size())
			}
		}
		return err
	})
}
