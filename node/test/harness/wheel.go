package harness

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
)

// clients has a folder for each wheel that InstallClient has seen.
var clients struct {
	sync.Mutex
	dir     string
	current atomic.Pointer[string] // the folder for the nodes of Program
}

// InstallClient returns a folder for PYTHONPATH with the wheel that this node offers, compiled for python3. From the
// wheel itself, each program would compile the client again. Tests share the folder, and must not change it.
// A node needs over a second to make its wheels, so only the first node of Program is asked, and the stubs are its own.
func (p *Process) InstallClient() string {
	p.T.Helper()
	isCurrent := p.Cmd != nil && p.Cmd.Path == Program(p.T)
	if dir := clients.current.Load(); isCurrent && dir != nil {
		return *dir
	}
	wheel := p.Request(http.StatusOK, http.MethodGet, "/simple/pytasks/pytasks.whl", "").Body
	dir, err := unpackOnce(wheel)
	if err != nil {
		p.T.Fatalf("install the client of %s: %v", p.Name, err)
	}
	if isCurrent {
		clients.current.Store(&dir)
	}
	return dir
}

func unpackOnce(wheel []byte) (dir string, err error) {
	clients.Lock()
	defer clients.Unlock()
	if clients.dir == "" {
		if clients.dir, err = os.MkdirTemp("", "pytasks-clients-"); err != nil {
			return "", err
		}
	}
	dir = filepath.Join(clients.dir, fmt.Sprintf("%.8x", sha256.Sum256(wheel)))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	files, err := zip.NewReader(bytes.NewReader(wheel), int64(len(wheel)))
	if err != nil {
		return "", err
	}
	if err := os.CopyFS(dir, files); err != nil {
		return "", err
	}
	_ = exec.Command("python3", "-m", "compileall", "-q", dir).Run() // tests without Python need no bytecode
	return dir, nil
}
