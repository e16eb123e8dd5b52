package python

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks"
)

// hashSeedVariable decides how Python hashes text, and with that the order of sets.
const hashSeedVariable = "PYTHONHASHSEED"

// defaultHashSeed is for scripts whose caller has no seed. It does not depend on the release, because a program
// sends a new release whenever it needs more code, and the old and the new workers must agree.
const defaultHashSeed = "0"

// hashWarning begins the warning that workers hash text in another way than the caller. See _program/script.py.
const hashWarning = "hashes: "

// scriptVersion is the version of all scripts that are not installed.
const scriptVersion = "script"

// callerFlags say how the program that has sent a script was started. They are in its manifest.
type callerFlags struct {
	HashSeed      *uint32 `json:"hash_seed"`      // nil if its seed is random
	HashAlgorithm string  `json:"hash_algorithm"` // sys.hash_info.algorithm; "" if its seed is random
	Optimize      uint8   `json:"optimize"`       // 1 for -O, 2 for -OO
}

// readCallerFlags returns the flags in the manifest of a script, or nil for a pack that somebody has installed.
func readCallerFlags(dir string, m *taskpacks.Manifest) (*callerFlags, error) {
	if m.Script == "" || m.Version != scriptVersion {
		return nil, nil
	}
	text, err := os.ReadFile(filepath.Join(dir, taskpacks.ManifestFile))
	if err != nil {
		return nil, fmt.Errorf("read the manifest of the script: %w", err)
	}
	var manifest struct {
		Flags callerFlags `json:"python_flags"`
	}
	if err := json.Unmarshal(text, &manifest); err != nil {
		return nil, fmt.Errorf("%s: %w", taskpacks.ManifestFile, err)
	}
	return &manifest.Flags, nil
}

// seed returns the hash seed of the workers. env has the operator's variables, which win.
func (f *callerFlags) seed(env []string) string {
	return cmp.Or(lookup(env, hashSeedVariable), f.ownSeed(), defaultHashSeed)
}

// ownSeed returns the caller's seed, or "".
func (f *callerFlags) ownSeed() string {
	if f.HashSeed == nil {
		return ""
	}
	return strconv.FormatUint(uint64(*f.HashSeed), 10)
}

// launch returns the arguments of the interpreter that come before the runner, and its variables. env has the
// operator's variables.
//
// With -I, Python ignores the hash seed along with all its other variables. So the workers of a script start without
// -I, and with those variables empty. runner/seeded.py then gives them their values back.
func (f *callerFlags) launch(runner string, env []string) (args, vars []string) {
	if f == nil {
		return []string{"-I", "-u", "-B"}, nil
	}
	args = []string{"-s", "-u", "-B", "-X", "cpu_count=default"} // the Host sets PYTHON_CPU_COUNT for child processes
	if f.Optimize > 0 {
		args = append(args, "-"+strings.Repeat("O", int(min(f.Optimize, 2))))
	}
	for _, variable := range env {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "PYTHON") {
			vars = append(vars, name+"=", "_PYTASKS_RESTORE_"+variable)
		}
	}
	for _, variable := range []string{hashSeedVariable + "=" + f.seed(env), "PYTHONSAFEPATH=1"} {
		name, _, _ := strings.Cut(variable, "=")
		vars = append(vars, variable, "_PYTASKS_RESTORE_"+name+"="+lookup(env, name))
	}
	if f.HashSeed != nil { // programs that a task starts inherit it, as they do from the caller
		vars = append(vars, "_PYTASKS_RESTORE_"+hashSeedVariable+"="+f.seed(env))
	}
	return append(args, filepath.Join(filepath.Dir(runner), runnerPackage, "seeded.py")), vars
}

// warnings says why the workers cannot hash text as the caller does, although it has a seed. version is that of
// their Python.
func (f *callerFlags) warnings(version string, env []string) []string {
	if f == nil || f.HashSeed == nil {
		return nil
	}
	algorithm := "siphash13"
	if slices.ContainsFunc([]string{"3.8.", "3.9.", "3.10."}, func(old string) bool {
		return strings.HasPrefix(version, old)
	}) {
		algorithm = "siphash24"
	}
	switch {
	case f.seed(env) != f.ownSeed():
		return []string{hashWarning + "the cluster sets its own " + hashSeedVariable}
	case f.HashAlgorithm != algorithm:
		return []string{hashWarning + "the cluster's Python " + version + " has another hash function"}
	}
	return nil
}
