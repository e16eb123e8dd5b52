package python

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/textfile"
)

const (
	requirementsFile = "requirements.txt"
	wheelsDir        = "wheels"   // in the pack; if it exists, nothing is downloaded
	builtFile        = "built.ok" // in the environment; lists its packages, and is written last to mark it as complete
	lockSuffix       = ".lock"    // of the lock file next to each environment
	inputSuffix      = ".in"      // of a folder next to each environment that is being built
	logSuffix        = ".log"     // of a file next to each environment that could not be built
	lockPoll         = 100 * time.Millisecond
)

// environment is an open virtual environment. While it is open, Sweep does not remove it. The zero
// value is for packs without requirements.
type environment struct {
	path     string
	packages []string // with their versions, such as "numpy==2.1.0"
	lock     *os.File // the lock file; every process that uses the environment holds a shared lock
}

func (e environment) release() {
	if e.lock != nil {
		e.lock.Close()
	}
}

// recipe holds everything that an environment is built from.
type recipe struct {
	pack     string        // its name
	required string        // what lists the requirements, for errors
	host     *process.Host // runs the installers, because building a package runs code that we do not control
	base     interpreter
	dir      string   // the pack's folder
	packages []string // the versions to install; nil means the newest that the requirements allow
	local    bool     // the requirements name files of the pack, such as ./lib
}

// openEnvironment returns the virtual environment for the pack in dir, and builds it if necessary.
// Packs with the same requirements share one. An environment cannot be moved after it is built,
// because its scripts contain its path.
//
// packages are the versions that were chosen when the pack was installed. nil means that the pack
// is just being installed, or was installed by an old release that did not record versions.
func openEnvironment(ctx context.Context, base interpreter, o *Options) (environment, error) {
	r := recipe{pack: o.Manifest.Name, host: o.Host, base: base, dir: o.Dir, packages: o.Packages}
	r.required = requirementsFile
	if o.Manifest.Script != "" {
		r.required = "the dependencies of " + o.Manifest.Script
	}
	key, err := r.key()
	if err != nil || key == "" {
		return environment{}, err
	}
	path := filepath.Join(o.Envs, key)
	if r.packages != nil {
		// On the node that chose the versions, the environment with the plain key has them. On
		// other nodes, that environment may have other versions.
		if env, err := r.openBuilt(ctx, path); err == nil {
			if slices.Equal(env.packages, r.packages) {
				return env, nil
			}
			env.release()
		}
		sum := sha256.Sum256([]byte(strings.Join(r.packages, "\n")))
		path += "-" + hex.EncodeToString(sum[:8])
	}
	for {
		env, err := r.openBuilt(ctx, path)
		if err == nil {
			return env, nil
		}
		if errors.Is(err, fs.ErrNotExist) {
			err = r.build(ctx, path)
		}
		if errors.Is(err, unix.EWOULDBLOCK) { // another pack holds the lock; poll, because ctx cannot interrupt flock
			select {
			case <-ctx.Done():
				return environment{}, fmt.Errorf("wait for the Python environment %s: %w", path, ctx.Err())
			case <-time.After(lockPoll):
			}
		} else if err != nil {
			return environment{}, err
		}
	}
}

// openBuilt opens an environment that is already built. It returns fs.ErrNotExist if there is none.
func (r *recipe) openBuilt(ctx context.Context, path string) (env environment, err error) {
	env.path = path
	if env.lock, err = tryLock(path+lockSuffix, unix.LOCK_SH); err != nil {
		return env, err
	}
	if env.packages, err = r.readBuilt(ctx, path); err != nil {
		env.release()
		return env, fmt.Errorf("open the Python environment: %w", err)
	}
	return env, nil
}

// readBuilt returns the packages of an environment, and marks it as used.
func (r *recipe) readBuilt(ctx context.Context, path string) ([]string, error) {
	root, err := os.OpenRoot(path) // the code of a package may have put a link there, to a file outside
	if err != nil {
		return nil, err
	}
	defer root.Close()
	text, err := root.ReadFile(builtFile)
	if err != nil {
		return nil, err
	}
	if err := r.host.Share(path); err != nil {
		return nil, err
	}
	if len(text) == 0 { // an old release built it and did not list the packages
		if text, err = r.finish(ctx, path); err != nil {
			return nil, err
		}
	}
	now := time.Now()
	return strings.Fields(string(text)), root.Chtimes(builtFile, now, now)
}

// build builds an environment unless it exists. It returns unix.EWOULDBLOCK while another process
// holds the lock.
func (r *recipe) build(ctx context.Context, path string) error {
	lock, err := tryLock(path+lockSuffix, unix.LOCK_EX)
	if err != nil {
		return err
	}
	defer lock.Close()
	if _, err := os.Stat(filepath.Join(path, builtFile)); err == nil {
		return nil
	}
	input, user := path+inputSuffix, r.host.NewUser()
	defer os.RemoveAll(input)
	for _, dir := range []string{path, input} {
		if err := os.RemoveAll(dir); err != nil {
			return fmt.Errorf("remove an incomplete Python environment: %w", err)
		}
		if err := process.MakeFolder(dir, user); err != nil {
			return err
		}
	}
	settings, err := r.writeInput(input)
	if err != nil {
		return fmt.Errorf("write the settings of the installer: %w", err)
	}
	writable := []string{path, input}
	cache, release, err := openCache(filepath.Dir(path), r.pack, user)
	if err != nil {
		return fmt.Errorf("open the cache of the installer: %w", err)
	}
	defer release()
	if cache != "" {
		settings, writable = append(cacheEnv(cache), settings...), append(writable, cache)
	}
	run := func(dir string, argv ...string) error {
		out, err := r.host.RunOnce(ctx, process.Program{
			Argv: argv, Env: settings, Dir: dir, User: user, Unlimited: true,
			Read: slices.Concat([]string{r.dir}, pathsIn(settings), r.base.Folders), Write: writable,
		}, nil)
		if err == nil && out.Exit != 0 {
			err = fmt.Errorf("exit status %d", out.Exit)
		}
		if err != nil {
			return r.installError(path+logSuffix, argv, err, out.Stderr)
		}
		return nil
	}
	dir := r.dir // paths in the requirements are relative to it
	if r.local { // setuptools writes into the folder of the library, and the pack must not change
		dir = filepath.Join(input, "pack")
		if err := run(input, r.base.Executable, "-I", "-c", copyFolder, r.dir, dir); err != nil {
			return err
		}
	}
	create, install := r.installers(path)
	install = append(install, "-r", filepath.Join(dir, requirementsFile), "-c", filepath.Join(input, constraintsFile))
	for _, argv := range [][]string{create, install} {
		if err := run(dir, argv...); err != nil {
			return err
		}
	}
	_ = os.Remove(path + logSuffix) // of an earlier try
	_, err = r.finish(ctx, path)
	return err
}

// finish marks an environment as complete, and returns the list of its packages.
func (r *recipe) finish(ctx context.Context, path string) ([]byte, error) {
	if err := r.host.Share(path); err != nil {
		return nil, err
	}
	list, err := r.host.RunOnce(ctx, process.Program{
		Argv: []string{pythonOf(path), "-I", "-c", listPackages}, Stdout: true, Read: append([]string{path}, r.base.Folders...),
	}, nil)
	if err == nil && list.Exit != 0 {
		err = fmt.Errorf("exit status %d", list.Exit)
	}
	if err != nil {
		return nil, fmt.Errorf("list the installed packages: %w\n%s", err, end(list.Stderr))
	}
	root, err := os.OpenRoot(path) // as in readBuilt
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return list.Stdout, root.WriteFile(builtFile, list.Stdout, 0o600)
}

// listPackages prints the packages of an environment in the format of a constraints file. It omits
// the installers, and packages from a URL or a folder, because these have only one version.
const listPackages = `
from importlib.metadata import distributions
found = set()
for d in distributions():
    name = d.metadata["Name"]
    if name and name.lower() not in ("pip", "setuptools", "wheel") and d.read_text("direct_url.json") is None:
        found.add(name + "==" + d.version)
print("\n".join(sorted(found)))
`

// Sweep removes the environments in envs that no pack has open, and none has opened for as long as
// unused. It also removes caches that were not used for as long.
func Sweep(envs string, unused time.Duration) error {
	locks, err := filepath.Glob(filepath.Join(envs, "*"+lockSuffix))
	if err != nil {
		return fmt.Errorf("list the Python environments: %w", err)
	}
	var errs []error
	for _, path := range locks {
		lock, err := tryLock(path, unix.LOCK_EX)
		if errors.Is(err, unix.EWOULDBLOCK) {
			continue
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		env := strings.TrimSuffix(path, lockSuffix)
		used := filepath.Join(env, builtFile)
		if strings.HasPrefix(filepath.Base(env), cachePrefix) {
			used = env
		}
		if info, err := os.Stat(used); err != nil || time.Since(info.ModTime()) >= unused {
			errs = append(errs, os.RemoveAll(env)) // keep the lock file: another process may be waiting for it
			if info, err := os.Stat(env + logSuffix); err == nil && time.Since(info.ModTime()) >= unused {
				errs = append(errs, os.Remove(env+logSuffix))
			}
		}
		lock.Close()
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("remove unused Python environments: %w", err)
	}
	return nil
}

// installers returns the command that creates an environment, and the start of the one that
// installs packages in it.
func (r *recipe) installers(env string) (create, install []string) {
	python := pythonOf(env)
	create = []string{r.base.Executable, "-I", "-m", "venv", env}
	install = []string{python, "-I", "-m", "pip", "install", "--disable-pip-version-check", "--no-input"}
	if uv, err := exec.LookPath("uv"); err == nil {
		create = []string{uv, "venv", "--python", r.base.Executable, env}
		install = []string{uv, "pip", "install", "--python", python, "--compile-bytecode"}
	}
	if wheels := filepath.Join(r.dir, wheelsDir); isDir(wheels) {
		install = append(install, "--no-index", "--find-links", wheels)
	}
	return create, install
}

const copyFolder = "import shutil, sys; shutil.copytree(sys.argv[1], sys.argv[2], symlinks=True)"

func pythonOf(env string) string { return filepath.Join(env, "bin", "python") }

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// key identifies an environment by everything that affects its contents, except for the chosen
// versions. It is "" if the pack has no requirements.
func (r *recipe) key() (string, error) {
	required, err := requirements(filepath.Join(r.dir, requirementsFile))
	if err != nil || len(required) == 0 {
		return "", err
	}
	sum := sha256.New()
	fmt.Fprintf(sum, "%s %s %s\n%s\n", r.base.Executable, r.base.Version, r.base.Platform, strings.Join(required, "\n"))
	if r.local = slices.ContainsFunc(required, namesFile); r.local {
		if err := archive.Pack(sum, r.dir); err != nil {
			return "", err
		}
		return hex.EncodeToString(sum.Sum(nil)[:16]), nil
	}
	wheels, err := filepath.Glob(filepath.Join(r.dir, wheelsDir, "*"))
	if err != nil {
		return "", fmt.Errorf("list the wheels: %w", err)
	}
	for _, file := range wheels {
		if err := hashFile(sum, file); err != nil {
			return "", fmt.Errorf("hash the wheels: %w", err)
		}
	}
	return hex.EncodeToString(sum.Sum(nil)[:16]), nil
}

// namesFile reports whether a line of a requirements file may name a file or folder in the pack,
// such as "./lib" or "-r more.txt". If it wrongly returns true, the pack only shares its
// environment less often.
func namesFile(line string) bool {
	switch {
	case strings.Contains(line, "file:"):
		return true
	case strings.Contains(line, "://"), strings.HasPrefix(line, "--hash="):
		return false
	case line[0] == '-', strings.Contains(line, "/"):
		return true
	}
	switch filepath.Ext(strings.TrimRight(line, " \\")) {
	case ".whl", ".zip", ".gz", ".tgz", ".bz2", ".xz", ".tar":
		return true
	}
	return line[0] == '.'
}

// requirements returns the lines of a requirements file, without comments and empty lines.
func requirements(path string) ([]string, error) {
	text, err := textfile.ReadASCII(path) // "pip freeze >" in PowerShell writes UTF-16
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the requirements: %w", err)
	}
	var lines []string
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if i := strings.Index(line, " #"); i >= 0 {
			line = strings.TrimSpace(line[:i])
		}
		if line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines, nil
}

func hashFile(to io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	content := sha256.New()
	if _, err := io.Copy(content, f); err != nil {
		return err
	}
	fmt.Fprintf(to, "%s %x\n", filepath.Base(path), content.Sum(nil))
	return nil
}

// tryLock takes a shared or an exclusive lock on a file, until you close the file. It returns
// unix.EWOULDBLOCK if another process, or another pack, holds it.
func tryLock(path string, how int) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for err = unix.EINTR; err == unix.EINTR; {
		err = unix.Flock(int(f.Fd()), how|unix.LOCK_NB)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return f, nil
}
