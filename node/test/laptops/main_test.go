package laptops

import (
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/rig"
)

func TestMain(m *testing.M) { harness.Main(m) }

// The other tests show nothing if a laptop does not look like its system.
func TestRigs(t *testing.T) {
	const program = `
import os, platform, sys, sysconfig
from importlib.metadata import files
print(sys.platform, platform.system(), platform.machine(), sysconfig.get_platform(), "HOME" in os.environ)
print(*(file.name for file in files("markupsafe") if file.suffix in (".so", ".pyd")))
print(sys.prefix, os.getcwd(), os.environ.get("APPDATA"))
`
	for system, want := range map[rig.System][]string{
		rig.Windows: {"win32 Windows AMD64 win-amd64 False\n_speedups.cp312-win_amd64.pyd\n",
			`C:\users\ann\venv C:\users\ann\project C:\users\ann\AppData\Roaming`},
		rig.Mac: {"darwin Darwin arm64 macosx-14.0-arm64 True\n_speedups.cpython-312-darwin.so\n"},
	} {
		t.Run(string(system), func(t *testing.T) {
			harness.CheckContains(t, rig.New(t, system, "markupsafe").Python(program), want...)
		})
	}
}
