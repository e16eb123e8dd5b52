package secret

import (
	"bufio"
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"syscall"
)

// maxFile is the maximum size of a file with secrets, in bytes.
const maxFile = 64 << 10

// ReadFile reads secrets from a file, one per line. The first one is used; the others are also
// accepted. It skips empty lines and lines that start with #. It returns an error if other users
// can read the file.
func ReadFile(path string) ([]Secret, error) { return Files{}.ReadSecrets(path) }

// Files reads the files with secrets and certificates that an operator has saved.
type Files struct {
	// Decode returns the text of a file, for example without a byte order mark. nil keeps the bytes.
	Decode func(content []byte) []byte
}

func (f Files) text(content []byte, err error) ([]byte, error) {
	if err != nil || f.Decode == nil {
		return content, err
	}
	return f.Decode(content), nil
}

// ReadSecrets is ReadFile with f.Decode.
func (f Files) ReadSecrets(path string) ([]Secret, error) {
	text, err := f.text(readPrivate(path))
	if err != nil {
		return nil, err
	}
	var all []Secret
	lines := bufio.NewScanner(bytes.NewReader(text))
	for n := 1; lines.Scan(); n++ {
		line := strings.TrimSpace(lines.Text())
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		s, err := Parse(line)
		if err != nil {
			return nil, fmt.Errorf("%s:%d: %w", path, n, err)
		}
		all = append(all, s)
	}
	if err := lines.Err(); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	if len(all) == 0 {
		return nil, fmt.Errorf("%s contains no secret: create one with `pytasks secret new`", path)
	}
	return all, nil
}

// IsPrivate reports whether no other user of the machine can read or change the file. There is one
// exception: a file of root may be readable by its group if this process does not run as root. That
// is how systemd, Kubernetes and Debian packages pass secrets to a service.
func IsPrivate(info fs.FileInfo) bool { return private(info, os.Geteuid()) }

func private(info fs.FileInfo, uid int) bool {
	others := info.Mode().Perm() & 0o077
	stat, ok := info.Sys().(*syscall.Stat_t)
	if ok && stat.Uid == 0 && uid != 0 && info.Mode().IsRegular() {
		others &^= 0o040
	}
	return others == 0
}

// readPrivate reads a file and returns an error unless it is private.
func readPrivate(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	switch mode := info.Mode(); {
	case !mode.IsRegular():
		return nil, fmt.Errorf("%s is not a file", path)
	case !IsPrivate(info):
		return nil, fmt.Errorf("%s has mode %04o, so other users on this machine can read it: run chmod 0600 %[1]s",
			path, mode.Perm())
	case info.Size() > maxFile:
		return nil, fmt.Errorf("%s has %d bytes; the maximum is %d", path, info.Size(), maxFile)
	}
	text := make([]byte, info.Size())
	if _, err := f.ReadAt(text, 0); err != nil && len(text) > 0 {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return text, nil
}

// RingFile is the file in a node's data directory that holds a SavedRing as JSON.
const RingFile = "secrets.json"

// SavedRing is what a node saves about its cluster secrets.
type SavedRing struct {
	// Secrets holds the secrets that the node accepts. It uses the first one.
	Secrets []string `json:"secrets"`
	// Given holds the ids of the secrets that the node was started with when it saved this. Older
	// releases do not save them.
	Given []string `json:"given,omitempty"`
	// Replacing is the id of the secret that a running rotation replaces, or "" if none is running.
	Replacing string `json:"from"`
	// Replaced holds the ids of the secrets that earlier rotations replaced.
	Replaced []string `json:"replaced,omitempty"`
}
