package packdir

import (
	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/project"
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

// AddDependencies makes Open install the locked dependencies in the pyproject.toml of a plain Python
// pack. It writes them into taskpacks.ApplicationDir, so dir must be a copy. Nodes below cluster
// level 5 ignore them.
func AddDependencies(dir string, m *taskpacks.Manifest) (isAdded bool, err error) {
	if m.Kind != taskpacks.PackPython || m.Application != nil || m.Script != "" || taskpacks.IsScript(m.Version+"+") {
		return false, nil
	}
	return project.AddDependencies(dir)
}

// IgnoresDependencies reports whether an installed pack lists dependencies that nodes do not install.
func IgnoresDependencies(dir string) bool { return project.IgnoresDependencies(dir) }
