//go:build unix && !linux

package launch

import (
	"errors"
	"net"
	"os"

	"pytasks/taskpacks"
)

// NewSocket fails, because only Linux has templates.
func NewSocket() (*net.UnixConn, *os.File, error) { return nil, nil, errors.ErrUnsupported }

func send(*net.UnixConn, []byte, []*os.File) error { return errors.ErrUnsupported }

type fork struct {
	taskpacks.Fork
	socket *net.UnixConn
}

func (*fork) finish() error { return errors.ErrUnsupported }
