// Package application packs an ordinary Python project for a cluster. It runs no code, so clients can use it.
package application

import (
	"io"

	"pytasks/taskpacks/internal/project"
)

type (
	// Options configure Pack.
	Options = project.Options
	// Packed describes the archive that Pack has written.
	Packed = project.Packed
)

// Pack writes the archive of an ordinary Python project to w. A node opens what is unpacked from that
// archive, and not the project's own folder. If dir is no application, and no option makes it one, Pack
// writes nothing and returns nil.
func Pack(w io.Writer, dir string, o Options) (*Packed, error) {
	if !o.IsSet() {
		if is, _, err := project.IsApplication(dir); !is {
			return nil, err
		}
	}
	return project.Pack(w, dir, o)
}

// Is reports whether Pack packs a folder even without options. declared means that its
// pyproject.toml asks for that.
func Is(dir string) (is, declared bool, err error) { return project.IsApplication(dir) }
