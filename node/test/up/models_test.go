//go:build linux

package up

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// readsModel prints the digest of the weights on each node in its arguments.
const readsModel = `import hashlib, os, sys, pytasks

def digest(name):
    folder = os.path.expanduser("~/.cache/huggingface/hub/models--" + name.replace("/", "--"))
    with open(folder + "/snapshots/first/model.bin", "rb") as file:
        return hashlib.sha256(file.read()).hexdigest()

if __name__ == "__main__":
    for host in sys.argv[1:]:
        with pytasks.Executor(where={"host": host}, environment="nodes") as pool:
            print(pool.submit(digest, "lab/private").result())
`

// TestModelOverSlowLinks has nodes without root and without a hub.
func TestModelOverSlowLinks(t *testing.T) {
	harness.LeaveToTestAll(t)
	s, weights := newSite(t, "a", "b", "c"), make([]byte, 40<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(weights)
	s.laptop.Write(".cache/huggingface/hub/models--lab--private/snapshots/first/model.bin", string(weights), 0o600)
	s.laptop.Write("read.py", readsModel, 0o600)
	s.pytasks("up", "ann@a", "ann@b", "ann@c")
	for name := range s.hosts {
		s.pytasks("node", "label", name, "host="+name)
	}
	s.laptop.Host.Delay(50 * time.Millisecond)
	s.hosts["c"].Host.Delay(50 * time.Millisecond)
	check := func(uploads int, hosts ...string) {
		t.Helper()
		out := s.laptop.Run("python3", append([]string{"-B", "read.py"}, hosts...)...)
		right, sent := strings.Count(out, fmt.Sprintf("%x", sha256.Sum256(weights))), strings.Count(out, "your models to")
		if right != len(hosts) || sent != uploads {
			t.Fatalf("got %d right answers and %d uploads, want %d and %d:\n%s", right, sent, len(hosts), uploads, out)
		}
	}
	check(1, "a", "b", "c")
	s.hosts["a"].Host.SwitchOff()
	check(0, "b", "c")
}
