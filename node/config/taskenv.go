package config

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/sandbox"
)

// Variables are environment variables for tasks. Each is NAME=VALUE, or NAME for the value that the
// node has. The values may be secrets, so no error and no log line contains them.
type Variables []string

// Limits of Variables. Linux limits the whole environment of a process to 128 KiB or more.
const (
	maxVariables      = 128
	maxVariablesBytes = 64 << 10
)

var (
	// leadingName matches the name at the start of an entry.
	leadingName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*`)
	// nextEntry matches text after a comma that is unlikely to be the rest of a value.
	nextEntry = regexp.MustCompile(`^[A-Z_][A-Z0-9_]*(=|$)`)
)

// nodeVariables are the variables that the node sets for the processes of tasks, and what to do
// instead.
var nodeVariables = []struct {
	names   *regexp.Regexp
	instead string
}{
	{regexp.MustCompile(`^PATH$`), "tasks get the node's own PATH"},
	{regexp.MustCompile(`^LANG$`), "use LC_ALL"},
	{regexp.MustCompile(`^(HOME|TMPDIR)$`), "each task has a folder of its own"},
	{regexp.MustCompile(`^(VIRTUAL_ENV|PIP_CACHE_DIR|UV_CACHE_DIR|UV_LINK_MODE)$`), "each pack has an environment of its own"},
	{regexp.MustCompile(`^PYTASKS_`), "use a name that does not begin with PYTASKS_"},
	{regexp.MustCompile(`^CUDA_(VISIBLE_DEVICES|DEVICE_ORDER)$`), "use --gpus, and gpu= in @task"},
	{regexp.MustCompile(`^((OMP|OPENBLAS|MKL|BLIS|NUMEXPR|NUMBA|RAYON|JULIA)_NUM_THREADS|VECLIB_MAXIMUM_THREADS|` +
		`POLARS_MAX_THREADS|TF_NUM_INTRAOP_THREADS|GOMAXPROCS|PYTHON_CPU_COUNT)$`), "use cpu= in @task"},
}

// add adds the value of a flag, or an item of the list in the file. A comma separates names, but is
// part of a value: NO_PROXY has some.
func (v *Variables) add(text string) {
	if strings.Contains(text, "=") {
		*v = append(*v, text)
		return
	}
	*v = append(*v, splitList(text)...)
}

// splitVariables splits the option's environment variable at its commas. It refuses a comma that
// looks like part of a value.
func splitVariables(text string) ([]string, error) {
	entries := splitList(text)
	for i := 1; i < len(entries); i++ {
		if strings.Contains(entries[i-1], "=") && !nextEntry.MatchString(entries[i]) {
			return nil, errors.New("commas separate the variables, so a value cannot contain one; " +
				"set that variable for the node, and list only its name here, before those with values")
		}
	}
	return entries, nil
}

// check returns the first problem of the variables.
func (v Variables) check() error {
	if len(v) > maxVariables {
		return fmt.Errorf("--task-env has %d variables; use at most %d", len(v), maxVariables)
	}
	var names []string
	for i, entry := range v {
		name := leadingName.FindString(entry)
		if name == "" || name != entry && entry[len(name)] != '=' {
			return fmt.Errorf("--task-env: entry %d is not NAME or NAME=VALUE; a name has letters, digits and "+
				"underscores, and does not begin with a digit", i+1)
		}
		for _, own := range nodeVariables {
			if own.names.MatchString(name) {
				return fmt.Errorf("--task-env %s: the node sets this variable itself; %s", name, own.instead)
			}
		}
		if strings.HasPrefix(name, "PYTHON") {
			return fmt.Errorf("--task-env %s: tasks run with python -I, which ignores this variable; "+
				"list packages in the requirements of the pack, and change other settings in its code", name)
		}
		if strings.ContainsRune(entry, 0) {
			return fmt.Errorf("--task-env %s: the value contains a zero byte; remove it", name)
		}
		if slices.Contains(names, name) {
			return fmt.Errorf("--task-env %s is set twice; keep one of the two", name)
		}
		names = append(names, name)
	}
	env, _ := v.Resolve()
	if size := len(strings.Join(env, "")); size > maxVariablesBytes {
		return fmt.Errorf("--task-env has %d bytes; use at most %dKiB, and put large values into a file for --task-read",
			size, maxVariablesBytes>>10)
	}
	return nil
}

// Resolve returns the variables as NAME=VALUE, and the names without a value that this process does
// not have either.
func (v Variables) Resolve() (env, unset []string) {
	for _, entry := range v {
		if strings.Contains(entry, "=") {
			env = append(env, entry)
		} else if value, ok := os.LookupEnv(entry); ok {
			env = append(env, entry+"="+value)
		} else {
			unset = append(unset, entry)
		}
	}
	return env, unset
}

// String lists the variables without their values.
func (v Variables) String() string {
	inherited, masked := v.public()
	return strings.Join(append(inherited, masked...), ",")
}

// public returns the entries that are only a name, and the others as NAME=***.
func (v Variables) public() (inherited, masked []string) {
	for _, entry := range v {
		if name, _, hasValue := strings.Cut(entry, "="); hasValue {
			masked = append(masked, name+"=***")
		} else {
			inherited = append(inherited, name)
		}
	}
	return inherited, masked
}

// Sandbox returns the configuration of the node's sandbox. work is the folder for the files of
// running tasks. private are more paths that tasks must not use; empty ones are ignored.
func (c *Config) Sandbox(work string, private ...string) sandbox.Config {
	env, _ := c.TaskEnv.Resolve()
	own := []string{c.DataDir, c.DataPool, c.BackupDir, c.SecretFile, c.TLSKey, c.HTTPTLSKey, c.JWTPrivateKey}
	return sandbox.Config{
		Read: c.TaskRead, Write: c.TaskWrite, Env: env, Dir: work, User: c.TaskUser,
		GPUs: c.GPUs > 0, Strict: c.Isolation == IsolationRequire,
		Private: slices.DeleteFunc(append(own, private...), func(path string) bool { return path == "" }),
	}
}
