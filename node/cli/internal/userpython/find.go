// Package userpython finds the user's Python for all commands, and runs parts of the Python client in it.
package userpython

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

const missing = "python3"

// Python is an interpreter of the user.
type Python struct {
	Path string // "python3" if there is none
	Why  string // why it is this one; "" if it is merely the first on the PATH
}

// String says which one it is, and why.
func (p Python) String() string { return p.Path + " (" + cmp.Or(p.Why, "the first on the PATH") + ")" }

// Find returns the interpreter that the user means for a file or folder: that of the active environment, or else of the
// project's. Whoever types env/bin/pytasks means that environment.
func Find(source string, getenv func(string) string) Python {
	first, _ := exec.LookPath(pythonName)
	conda := getenv("CONDA_PREFIX")
	if getenv("CONDA_DEFAULT_ENV") == "base" { // it is active in every shell
		conda = ""
	}
	active := cmp.Or(getenv("VIRTUAL_ENV"), conda)
	if first == in(conda) { // it was activated later
		active = cmp.Or(conda, active)
	}
	if path := in(ownEnvironment(getenv("PATH"))); path != "" {
		return Python{path, "the environment of this program"}
	}
	if path := in(active); path != "" {
		return Python{path, "the active environment"}
	}
	if path := in(ofProject(source, getenv)); path != "" {
		return Python{path, "the project's environment"}
	}
	return Python{Path: cmp.Or(working(first), missing)}
}

// Of returns the interpreter of an environment that the user has named.
func Of(prefix string) Python {
	prefix, _ = filepath.Abs(prefix)
	return Python{cmp.Or(in(prefix), filepath.Join(prefix, pythonName)), "the command names it"}
}

// in returns the interpreter of an environment, or "".
func in(prefix string) string { return Program(prefix, pythonName) }

// Program returns the path of a program in an environment, or "".
func Program(prefix, name string) string {
	for _, dir := range programFolders {
		if path, err := exec.LookPath(filepath.Join(prefix, dir, name)); prefix != "" && err == nil {
			return path
		}
	}
	return ""
}

// EnvironmentOf returns the virtual environment or the one of conda that has a program, or "".
func EnvironmentOf(program string) string {
	for _, dir := range programFolders {
		prefix := filepath.Dir(program)
		if dir != "" && !strings.EqualFold(filepath.Base(prefix), dir) {
			continue
		} else if dir != "" {
			prefix = filepath.Dir(prefix)
		}
		if exists(prefix, "pyvenv.cfg") || exists(prefix, "conda-meta") {
			return prefix
		}
	}
	return ""
}

// ownEnvironment returns the environment of this program, unless that is on the PATH: uvx puts one there that has none
// of the user's packages. pipx links to such a one, so links are not followed.
func ownEnvironment(path string) string {
	self, err := filepath.Abs(os.Args[0])
	isOwn := func(dir string) bool { rel, _ := filepath.Rel(dir, filepath.Dir(self)); return rel == "." }
	if err != nil || filepath.Base(os.Args[0]) == os.Args[0] || slices.ContainsFunc(filepath.SplitList(path), isOwn) {
		return ""
	}
	return EnvironmentOf(self)
}

// ofProject returns the environment of the project or workspace around a file or folder, or "".
func ofProject(source string, getenv func(string) string) string {
	start, _ := filepath.Abs(source)
	work, _ := os.Getwd()
	info, err := os.Stat(start)
	for dir := start; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		isProject, prefix := exists(dir, "pyproject.toml"), cmp.Or(getenv("UV_PROJECT_ENVIRONMENT"), ".venv")
		if !filepath.IsAbs(prefix) {
			prefix = filepath.Join(dir, prefix)
		}
		isNear := dir == start || dir == work || dir == filepath.Dir(start) && (err != nil || !info.IsDir())
		if (isProject || isNear) && in(prefix) != "" && isTrusted(prefix) {
			return prefix
		}
		if isProject && exists(dir, "poetry.lock") && isTrusted(dir) { // Poetry keeps its environments elsewhere
			ask := exec.Command("poetry", "env", "info", "--path")
			ask.Dir, ask.Env = dir, append(os.Environ(), "PYTHONIOENCODING=utf-8")
			out, _ := ask.Output() // empty without Poetry, or without an environment
			return strings.TrimSpace(string(out))
		}
	}
	return ""
}

func exists(dir, name string) bool {
	_, err := os.Stat(dir + "/" + name)
	return err == nil
}
