package cmdline

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"time"
)

// IsPipeOrFile reports whether a reader is neither a terminal nor /dev/null.
func IsPipeOrFile(in io.Reader) bool {
	file, ok := in.(*os.File)
	if !ok {
		return in != nil
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&fs.ModeCharDevice == 0
}

// Stdin reads standard input, which may be a pipe that a script has inherited and nobody writes to.
type Stdin struct {
	io.Reader
	Done <-chan struct{} // ends a read
	Slow func()          // called if the first read takes long; then nil
}

func (r *Stdin) Read(p []byte) (int, error) {
	var n int
	buf, result := make([]byte, min(len(p), 64<<10)), make(chan error, 1)
	go func() { // a read cannot be interrupted; this one ends with the program at the latest
		var err error
		n, err = r.Reader.Read(buf)
		result <- err
	}()
	if r.Slow != nil {
		defer time.AfterFunc(5*time.Second, r.Slow).Stop()
		r.Slow = nil
	}
	select {
	case err := <-result:
		return copy(p, buf[:n]), err
	case <-r.Done:
		return 0, errors.New("stopped while reading standard input")
	}
}
