package packdir

import (
	"io"

	"pytasks/taskpacks/internal/project"
)

type (
	// ApplicationOptions configure PackApplication.
	ApplicationOptions = project.Options
	// PackedApplication describes the archive that PackApplication has written.
	PackedApplication = project.Packed
)

// PackApplication writes the archive of an ordinary Python project to w. Open takes what is unpacked from that
// archive, and not the project's own folder. If dir is no application, and no option makes it one, PackApplication
// writes nothing and returns nil.
func PackApplication(w io.Writer, dir string, o ApplicationOptions) (*PackedApplication, error) {
	if !o.IsSet() {
		if is, _, err := project.IsApplication(dir); !is {
			return nil, err
		}
	}
	return project.Pack(w, dir, o)
}

// IsApplication reports whether PackApplication packs a folder even without options. declared means that its
// pyproject.toml asks for that.
func IsApplication(dir string) (is, declared bool, err error) { return project.IsApplication(dir) }
