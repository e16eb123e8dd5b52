package python

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/process"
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

	client  []clientRequirement // of the pack and of its packages
	outside outsideFolder       // has a link to the programs of the environment, if its path has a colon
}

// programs returns the folder to put on the PATH.
func (e environment) programs() string { return filepath.Join(cmp.Or(e.outside.path, e.path), "bin") }

// release does nothing for the zero value.
func (e environment) release() {
	e.lock.Close()
	e.outside.remove()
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

	isApplication bool     // or a plain pack with the requirements of one
	constraints   []string // of an application, or from the lock file of a script
	lacking       string   // why the node's own Python is not enough for an application

	requirements packRequirements // set by key
}

// openEnvironment returns the virtual environment for the pack in dir, and builds it if necessary.
// Packs with the same requirements share one.
//
// packages are the versions that were chosen when the pack was installed. nil means that the pack
// is just being installed, or was installed by an old release that did not record versions.
func openEnvironment(ctx context.Context, base interpreter, o *Options) (environment, error) {
	r := recipe{pack: o.Manifest.Name, host: o.Host, base: base, dir: o.Dir}
	r.packages = slices.DeleteFunc(slices.Clone(o.Packages), isClient) // old releases took it from an index
	r.required = requirementsFile
	if o.Manifest.Script != "" {
		r.required = "the dependencies of " + o.Manifest.Script
		if err := r.followLock(o.Manifest.Script); err != nil {
			return environment{}, fmt.Errorf("write the dependencies of the script: %w", err)
		}
	}
	if o.Manifest.Application != nil || o.Manifest.Script == "" && project.HasAddedDependencies(o.Dir) {
		r.isApplication, r.required = true, "the dependencies of the project"
		if env, ok, err := r.openApplication(ctx); ok || err != nil {
			return env, err
		}
	}
	key, err := r.key()
	if err != nil || key == "" {
		return environment{}, err
	}
	env, err := r.open(ctx, filepath.Join(o.Envs, key))
	if err != nil {
		return environment{}, err
	}
	for _, required := range r.requirements.client {
		required.source = cmp.Or(o.Manifest.Script, r.shownSource(required.source))
		env.client = append(env.client, required)
	}
	err = env.linkPrograms()
	return env, err
}

// linkPrograms sets e.outside if that is necessary. If it fails, it releases the environment.
func (e *environment) linkPrograms() (err error) {
	if !hasColon(e.path) {
		return nil
	}
	if e.outside, err = newOutsideFolder(); err == nil {
		err = os.Symlink(filepath.Join(e.path, "bin"), e.programs())
	}
	if err != nil {
		e.release()
	}
	return err
}

// open opens the environment at path, or next to it if that one has other versions.
func (r *recipe) open(ctx context.Context, path string) (environment, error) {
	path = avoidEditables(path)
	if env, err := r.openBuilt(ctx, path); err == nil {
		if slices.ContainsFunc(env.packages, isClient) { // an old release took it from an index
			path += "-own"
		} else if r.packages == nil || slices.Equal(env.packages, r.packages) {
			// On the node that chose the versions, the environment with the plain key has them. On
			// other nodes, that environment may have other versions.
			return env, nil
		}
		env.release()
	}
	if r.packages != nil {
		sum := sha256.Sum256([]byte(strings.Join(r.packages, "\n")))
		path += "-" + hex.EncodeToString(sum[:8])
	}
	path = avoidEditables(path)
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

// avoidEditables returns another path if an old release has installed an editable package there, from
// a folder that is gone. That choice holds after Sweep has removed the old environment.
func avoidEditables(path string) string {
	other := path + "-copied"
	if exists(other) || slices.ContainsFunc(editables(path), func(folder string) bool { return !exists(folder) }) {
		return other
	}
	return path
}

// editables returns the folders that the editable packages of an environment point to.
func editables(env string) (folders []string) {
	root, err := os.OpenRoot(env)
	if err != nil {
		return nil
	}
	defer root.Close()
	links, _ := fs.Glob(root.FS(), "lib*/*/site-packages/*.egg-link") // from "setup.py develop"
	for _, file := range links {
		folder, _, _ := strings.Cut(string(readLimited(root, file)), "\n")
		folders = append(folders, folder)
	}
	origins, _ := fs.Glob(root.FS(), "lib*/*/site-packages/*.dist-info/direct_url.json")
	for _, file := range origins {
		var origin struct {
			URL string
			Dir struct{ Editable bool } `json:"dir_info"`
		}
		_ = json.Unmarshal(readLimited(root, file), &origin) // a damaged file describes no editable
		if from, err := url.Parse(origin.URL); err == nil && origin.Dir.Editable {
			folders = append(folders, from.Path)
		}
	}
	return folders
}

// openBuilt opens an environment that is already built. It returns fs.ErrNotExist if there is none.
func (r *recipe) openBuilt(ctx context.Context, path string) (env environment, err error) {
	env.path = path
	if env.lock, err = tryLock(path+lockSuffix, unix.LOCK_SH); err != nil {
		return env, err
	}
	if err = r.readBuilt(ctx, &env); err != nil {
		env.release()
		return env, fmt.Errorf("open the Python environment: %w", err)
	}
	return env, nil
}

// readBuilt reads what an environment contains, and marks it as used.
func (r *recipe) readBuilt(ctx context.Context, env *environment) error {
	root, err := os.OpenRoot(env.path) // the code of a package may have put a link there, to a file outside
	if err != nil {
		return err
	}
	defer root.Close()
	text, err := root.ReadFile(builtFile)
	if err != nil {
		return err
	}
	if err := errors.Join(relocate(root, env.path), r.host.Share(env.path)); err != nil {
		return err
	}
	if len(text) == 0 { // an old release built it and did not list the packages
		if text, err = r.finish(ctx, env.path); err != nil {
			return err
		}
	}
	env.packages, env.client = strings.Fields(string(text)), readClientFile(root)
	now := time.Now()
	return root.Chtimes(builtFile, now, now)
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
// the installers and the client, and packages from a URL or a folder, because these have only one
// version.
const listPackages = `
from importlib.metadata import distributions
found, omitted = set(), ("pip", "setuptools", "wheel", "pytasks", "pytasks-cluster")
for d in distributions():
    name = d.metadata["Name"]
    if name and name.lower() not in omitted and d.read_text("direct_url.json") is None:
        found.add(name + "==" + d.version)
print("\n".join(sorted(found)))
`

// Sweep removes the environments in envs that no pack has open, and none has opened for as long as
// unused. It also removes caches that were not used for as long.
func Sweep(envs string, unused time.Duration) error {
	entries, err := os.ReadDir(envs)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("list the Python environments: %w", err)
	}
	var errs []error
	for _, entry := range entries {
		path := filepath.Join(envs, entry.Name())
		if !strings.HasSuffix(path, lockSuffix) {
			continue
		}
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

func pythonOf(env string) string { return filepath.Join(env, "bin", "python") }

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// key identifies an environment by everything that affects its contents, except for the chosen
// versions. It is "" if the pack has no requirements.
func (r *recipe) key() (string, error) {
	required, err := requirements(filepath.Join(r.dir, r.file()))
	if err != nil || len(required) == 0 {
		return "", err
	}
	if r.requirements, err = readRequirements(r.dir, r.file(), nil); err != nil {
		return "", err
	}
	sum := sha256.New()
	fmt.Fprintf(sum, "%s %s %s\n%s\n", r.base.Executable, r.base.Version, r.base.Platform, strings.Join(required, "\n"))
	for _, line := range r.constraints {
		fmt.Fprintf(sum, "-c %s\n", line)
	}
	if r.local = slices.ContainsFunc(r.requirements.others, r.namesFile); r.local {
		err = r.hashPack(sum)
	} else {
		err = hashWheels(sum, r.dir)
	}
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(sum.Sum(nil)[:16]), nil
}

// hashWheels writes something that changes with the wheels of a pack.
func hashWheels(to io.Writer, pack string) error {
	dir := filepath.Join(pack, wheelsDir)
	wheels, err := os.ReadDir(dir)
	if err != nil && isDir(dir) {
		return fmt.Errorf("list the wheels: %w", err)
	}
	for _, file := range wheels {
		if file.IsDir() { // installers do not look inside
			continue
		}
		if err := hashFile(to, filepath.Join(dir, file.Name())); err != nil {
			return fmt.Errorf("hash the wheels: %w", err)
		}
	}
	return nil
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
