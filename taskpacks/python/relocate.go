package python

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// maxScript is the size of the largest program in an environment that relocate looks at, in bytes.
const maxScript = 1 << 20

// scriptStart matches how pip and uv begin a program: with the path of its interpreter, or with lines
// that make the shell start it. The path is in quotes if it has unusual characters.
var scriptStart = regexp.MustCompile(`\A#!(?:/bin/sh\n'''exec' ["']?(/.*?)["']? "\$0" "\$@"\n' '''|(/.*))\n`)

// relocate makes the programs of an environment work after the data directory was moved: installers
// write the path of the environment into them.
func relocate(env *os.Root, path string) error {
	entries, err := fs.ReadDir(env.FS(), "bin")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	python := pythonOf(path)
	for _, entry := range entries {
		file := filepath.Join("bin", entry.Name())
		info, infoErr := entry.Info()
		if infoErr != nil || !info.Mode().IsRegular() || info.Size() > maxScript {
			continue
		}
		text, _ := env.ReadFile(file)
		m := scriptStart.FindSubmatch(text)
		if m == nil {
			continue
		}
		old := string(m[1]) + string(m[2])
		if !strings.Contains(old, "/"+filepath.Base(path)+"/bin/python") {
			continue
		}
		start := startOfScript(python)
		if string(m[0]) == start || string(m[2]) == python {
			continue
		}
		// Another process may run the program, or relocate it too, so it is replaced in one step.
		temp := file + "." + rand.Text()
		text = append([]byte(start), bytes.TrimPrefix(text, m[0])...)
		err = errors.Join(err, env.WriteFile(temp, text, 0o755), env.Chmod(temp, 0o755), env.Rename(temp, file))
	}
	return err
}

// startOfScript returns lines that make the shell run a file with an interpreter, and that are a
// string for Python. Unlike "#!", they work with any path.
func startOfScript(python string) string {
	quoted := "'" + strings.ReplaceAll(python, "'", `'"'"'`) + "'"
	return "#!/bin/sh\n'''exec' " + quoted + " \"$0\" \"$@\"\n' '''\n"
}
