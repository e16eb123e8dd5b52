//go:build !linux || !(amd64 || arm64)

package folders

import (
	"errors"
	"os"

	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
)

func checkTrap(bool) error {
	return errors.New("this system cannot report writes: use Linux on x86-64 or ARM64")
}

func startTrap(*tree, *outside.Watch, bool, taskpacks.Fork) (stop func(), err error) {
	return nil, errors.ErrUnsupported
}
func linkOpenFile(*os.File, int, string) error { return errors.ErrUnsupported }
func syncFileSystem(*os.File) error            { return errors.ErrUnsupported }
