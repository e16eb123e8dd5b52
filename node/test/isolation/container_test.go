package isolation

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
)

// makeImage imports an image, "$1", that contains nothing but links to /usr.
const makeImage = `
cd "$(mktemp -d)"
trap 'rm -r "$PWD"' EXIT
mkdir data dev etc proc sbin sys tmp usr
chmod 1777 tmp
for folder in bin lib lib64; do [ ! -L /$folder ] || ln -s usr/$folder $folder; done
tar -c . | docker import - "$1"`

// inContainer returns a function that makes a node start in a Docker container, with these options
// of "docker run". The container uses /usr of this machine, so the test needs no registry and
// starts at once.
func inContainer(options ...string) func(*testing.T, *node) {
	return func(t *testing.T, n *node) {
		if out, err := exec.Command("docker", "version").CombinedOutput(); err != nil {
			t.Skipf("no Docker engine answers: %v %s", err, out)
		}
		needPython(t, commonPath)
		name := "pytasks-test-" + uuid.NewString()[:8] // of the container and the image
		t.Cleanup(func() {
			_ = exec.Command("docker", "rm", "--force", "--volumes", name).Run()
			_ = exec.Command("docker", "rmi", "--force", name).Run()
		})
		if out, err := exec.Command("bash", "-euc", makeImage, "bash", name).CombinedOutput(); err != nil {
			t.Fatalf("import an image: %v\n%s", err, out)
		}
		if slices.Contains(options, "--user") {
			n.giveAway(t)
		}
		n.dir, n.container = "/data", true
		addr := strings.TrimPrefix(n.URL, "http://")
		n.Flags = append(n.Flags, "--data-dir", "/data/data", "--http", "0.0.0.0:8080")
		n.Prepare = func(cmd *exec.Cmd) {
			args := []string{"run", "--rm", "--init", "--name", name, "--publish", addr + ":8080", "--tmpfs", "/tmp",
				"--volume", n.Dir + ":/data", "--volume", n.Program + ":/pytasks:ro", "--volume", "/usr:/usr:ro",
				"--volume", "/etc/ssl:/etc/ssl:ro", "--volume", "/etc/alternatives:/etc/alternatives:ro"}
			for _, variable := range n.Env {
				args = append(args, "--env", variable)
			}
			args = append(append(args, options...), name, "/pytasks")
			*cmd = *exec.Command("docker", append(args, cmd.Args[1:]...)...)
		}
	}
}
