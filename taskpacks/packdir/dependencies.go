package packdir

import (
	"pytasks/taskpacks"
	"pytasks/taskpacks/python"
)

// CheckBelowLevel5 returns an error if nodes below cluster level 5 cannot install the packages of a
// pack. Call it after CheckNew.
func CheckBelowLevel5(dir string, m *taskpacks.Manifest) error {
	if m.Kind != taskpacks.PackPython {
		return nil
	}
	return python.CheckBelowLevel5(dir, m)
}
