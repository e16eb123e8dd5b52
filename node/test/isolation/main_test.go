package isolation

import (
	"os"
	"strconv"
	"testing"

	pytasks "pytasks/node"
	"pytasks/node/test/harness"
	"pytasks/taskpacks/sandbox"
)

// landlockKey is an environment variable with a value for sandbox.Config.MaxLandlock. If it is set,
// the test binary acts as a node on a kernel with that version.
const landlockKey = "ISOLATION_TEST_LANDLOCK"

func TestMain(m *testing.M) {
	if version, err := strconv.Atoi(os.Getenv(landlockKey)); err == nil {
		host := pytasks.ThisMachine()
		host.TuneSandbox = func(cfg *sandbox.Config) { cfg.MaxLandlock = version }
		pytasks.MainOn(host)
	}
	harness.Main(m)
}
