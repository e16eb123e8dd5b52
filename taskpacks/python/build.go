package python

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/client"
	"pytasks/taskpacks/sandbox"
)

//go:embed installer.py
var installerSource []byte

// Files in the input folder of a build.
const (
	installerFile   = "installer.py"
	constraintsFile = "constraints.txt" // the versions to install
	overridesFile   = "client-overrides.txt"
	packCopy        = "pack" // a folder
)

// builder builds one environment.
type builder struct {
	*recipe
	path     string // of the environment
	input    string // a folder for the files that only the build needs
	user     sandbox.User
	settings *settings
	uv       string // the path of uv; "" to use pip

	env         []string // for the installers
	read, write []string // what they may use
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
	b, done, err := r.newBuilder(path, true)
	if err != nil {
		return err
	}
	defer done()
	if err := b.install(ctx); err != nil {
		return err
	}
	_ = os.Remove(path + logSuffix) // of an earlier try
	_, err = r.finish(ctx, path)
	return err
}

// newBuilder returns a builder for an empty folder at path. With useCache, the installers keep their downloads for the
// pack's next release. The caller must call done.
func (r *recipe) newBuilder(path string, useCache bool) (b *builder, done func(), err error) {
	b = &builder{recipe: r, path: path, input: path + inputSuffix, user: r.host.NewUser()}
	b.settings = readSettings(append(os.Environ(), r.host.Env()...), "/etc")
	if uv, err := exec.LookPath("uv"); err == nil && b.settings.prefersUV(r.host.Sandbox().CanRename()) {
		b.uv = uv
	} else if b.settings.pipErr != nil {
		return nil, nil, fmt.Errorf("install %s: %w", r.required, b.settings.pipErr)
	}
	release := func() {}
	if hasColon(path) { // installers put folders in their cache and their TMPDIR on the PATH
		outside, err := newOutsideFolder()
		if err != nil {
			return nil, nil, err
		}
		release, b.input = outside.remove, filepath.Join(outside.path, "build")
		b.env = append(cacheEnv(b.input), "TMPDIR="+b.input)
	} else if useCache {
		var cache string
		if cache, release, err = openCache(filepath.Dir(path), r.pack, b.user); err != nil {
			return nil, nil, fmt.Errorf("open the cache of the installer: %w", err)
		}
		if cache != "" {
			b.env, b.write = cacheEnv(cache), []string{cache}
		}
	}
	done = func() {
		os.RemoveAll(b.input)
		release()
	}
	if err := b.prepare(); err != nil {
		done()
		return nil, nil, err
	}
	return b, done, nil
}

// prepare creates the folders, and writes the input of the installers.
func (b *builder) prepare() error {
	for _, dir := range []string{b.path, b.input} {
		if err := os.RemoveAll(dir); err != nil {
			return fmt.Errorf("remove an incomplete Python environment: %w", err)
		}
		if err := process.MakeFolder(dir, b.user); err != nil {
			return err
		}
	}
	copies, err := b.settings.write(b.input)
	err = errors.Join(err,
		writePublic(filepath.Join(b.input, installerFile), installerSource),
		writePublic(filepath.Join(b.input, constraintsFile), []byte(strings.Join(slices.Concat(b.constraints, b.packages), "\n"))))
	if err != nil {
		return fmt.Errorf("write the settings of the installer: %w", err)
	}
	b.env = slices.Concat(b.env, b.settings.env, copies)
	b.read = slices.Concat([]string{b.dir, filepath.Dir(b.base.Runner)}, b.settings.paths(), b.base.Folders)
	b.write = append(b.write, b.path, b.input)
	return nil
}

// install creates the environment, and installs the requirements and the client in it.
func (b *builder) install(ctx context.Context) error {
	var err error
	if len(b.requirements.others) == 0 {
		err = b.run(ctx, b.input, b.step(b.base.Executable, "venv", b.path, "without-pip"))
	} else {
		err = b.installRequirements(ctx)
	}
	if err != nil {
		return err
	}
	source := filepath.Join(filepath.Dir(b.base.Runner), "pytasks")
	return b.run(ctx, b.input, b.step(pythonOf(b.path), "client", source, client.PackageVersion()))
}

func (b *builder) installRequirements(ctx context.Context) error {
	dir := b.dir // paths in the requirements are relative to it
	// The pack must not change, and setuptools writes into the folder of a library.
	if b.local || len(b.requirements.cleaned) > 0 || b.mixesHashes() {
		dir = filepath.Join(b.input, packCopy)
		if err := b.run(ctx, b.input, b.step(b.base.Executable, "copy", b.dir, dir)); err != nil {
			return err
		}
		if err := b.replaceFiles(packCopy, b.requirements.cleaned); err != nil {
			return err
		}
	}
	overrides, constraints, err := writeClientRules(b.input)
	if err != nil {
		return fmt.Errorf("write the settings of the installer: %w", err)
	}
	var create, install []string
	if b.uv != "" {
		create, install = b.uvCommands(overrides, constraints)
	} else {
		create, install = b.pipCommands(constraints)
	}
	install = append(install,
		"-r", filepath.Join(dir, b.file()), "-c", fileURL(filepath.Join(b.input, constraintsFile)))
	if b.hasWheels() {
		install = append(install, "--no-index", "--find-links", fileURL(filepath.Join(b.dir, wheelsDir)))
	}
	if err := b.run(ctx, dir, create); err != nil {
		return err
	}
	if err := b.installInPasses(ctx, dir, install); err != nil {
		return err
	}
	for _, folder := range editables(b.path) {
		if strings.HasPrefix(folder, b.input) {
			return fmt.Errorf("install %s: %s cannot be editable on a node; remove -e from the requirements files outside "+
				"of the pack", b.required, filepath.Base(folder))
		}
	}
	return nil
}

var hashOption = regexp.MustCompile(`\s+--hash[=\s]\s*\S+`)

// mixesHashes reports whether pip would refuse the requirements only because folders and repositories
// have no hashes. "uv export" writes such files.
func (b *builder) mixesHashes() bool {
	bare := slices.DeleteFunc(slices.Clone(b.requirements.all), hashOption.MatchString)
	return b.uv == "" && len(bare) < len(b.requirements.all) && slices.ContainsFunc(bare, isUnhashable)
}

func isUnhashable(line string) bool {
	line = pep508.WithoutEditable(line)
	return pep508.IsLocated(line) && !archivePattern.MatchString(line) && !hashOption.MatchString(line)
}

// installInPasses runs the installer: once, unless there are libraries, mixed hashes or editables.
func (b *builder) installInPasses(ctx context.Context, dir string, install []string) error {
	var libraries []string
	alone, checked, rest := map[string]string{}, map[string]string{}, map[string]string{} // the files of each pass
	mixesHashes := b.mixesHashes()
	for file, text := range b.requirements.texts {
		lines := strings.Split(text, "\n")
		first, second := make([]string, len(lines)), make([]string, len(lines))
		for i, line := range lines {
			switch name, folder := project.CutLibrary(line); {
			case name != "":
				libraries, first[i], lines[i] = append(libraries, name), folder, ""
			case strings.HasPrefix(line, "-"):
				first[i], second[i] = line, line
			case !mixesHashes || isUnhashable(line):
			case pep508.IsLocated(line): // pip would download it again, without the check
				second[i], lines[i] = line, ""
			default:
				second[i], lines[i] = line, hashOption.ReplaceAllString(line, "")
			}
		}
		alone[file], checked[file], rest[file] = strings.Join(first, "\n"), strings.Join(second, "\n"), strings.Join(lines, "\n")
	}
	pass := func(files map[string]string, options ...string) error {
		if err := b.replaceFiles(packCopy, files); err != nil {
			return err
		}
		return b.run(ctx, dir, slices.Concat(install, options))
	}
	if libraries != nil {
		options := []string{"--no-deps"}
		if b.uv != "" { // the workspace may not be there
			options = append(options, "--no-sources")
		}
		if err := pass(alone, options...); err != nil {
			return err
		}
		// Another package may require a library, and the installer must not ask an index for it.
		b.env = append(b.env, "PYTASKS_LIBRARIES="+strings.Join(libraries, " "))
		if err := b.replaceFiles("", map[string]string{overridesFile: overridesFor(libraries)}); err != nil {
			return err
		}
	}
	if mixesHashes {
		if err := pass(checked, "--no-deps"); err != nil {
			return err
		}
	}
	if libraries == nil && !mixesHashes {
		rest = nil // the files stay as they are
	}
	if err := pass(rest); err != nil {
		return err
	}
	if left := editables(b.path); b.uv != "" && b.local && left != nil { // older versions ignore UV_NO_EDITABLE
		return pass(alone, append(left, "--no-deps", "--no-sources", "--reinstall")...)
	}
	return nil
}

// replaceFiles gives the files in a folder of the input another text.
func (b *builder) replaceFiles(dir string, texts map[string]string) error {
	root, err := os.OpenRoot(b.input) // a link of the pack, or of a build, must not lead outside
	if err != nil {
		return err
	}
	defer root.Close()
	for file, text := range texts {
		file = filepath.Join(dir, file)
		if err := errors.Join(root.Remove(file), root.WriteFile(file, []byte(text), 0o644), root.Chmod(file, 0o644)); err != nil {
			return fmt.Errorf("copy %s: %w", file, err)
		}
	}
	return nil
}

// uvCommands returns the command that creates the environment, and the start of the one that installs
// packages in it. The arguments are the results of writeClientRules.
func (b *builder) uvCommands(overrides, constraints string) (create, install []string) {
	install = []string{b.uv, "pip", "install", "--python", pythonOf(b.path), "--override", overrides}
	for _, option := range []string{"override", "constraint"} { // our options would replace these variables
		if files := lookup(b.env, variableOf("UV_", option)); files != "" {
			install = append(install, "--"+option, files)
		}
	}
	b.env = append(b.env, "UV_BUILD_CONSTRAINT="+joinWords(lookup(b.env, "UV_BUILD_CONSTRAINT"), constraints))
	b.env = append(b.env, "UV_NO_EDITABLE=1") // for [tool.uv.sources]
	return []string{b.uv, "venv", "--python", b.base.Executable, b.path}, append(install, "--compile-bytecode")
}

// pipCommands is like uvCommands.
func (b *builder) pipCommands(constraints string) (create, install []string) {
	if b.settings.pipOption("no-build-isolation") == "" { // pip refuses the two together
		b.env = append(b.env, "PIP_BUILD_CONSTRAINT="+joinWords(b.settings.pipOption("build-constraint"), constraints))
	}
	return b.step(b.base.Executable, "venv", b.path, "with-pip"),
		b.step(pythonOf(b.path), "pip", b.base.Executable, joinWords(b.settings.pipOption("constraint"), constraints),
			"install", "--disable-pip-version-check", "--no-input")
}

func joinWords(a, b string) string { return strings.TrimSpace(a + " " + b) }

func (b *builder) hasWheels() bool { return isDir(filepath.Join(b.dir, wheelsDir)) }

// step returns the command for a step of installer.py.
func (b *builder) step(python string, args ...string) []string {
	return append([]string{python, "-I", filepath.Join(b.input, installerFile)}, args...)
}

// run runs a command in the sandbox.
func (b *builder) run(ctx context.Context, dir string, argv []string) error {
	out, err := b.host.RunOnce(ctx, process.Program{
		Argv: argv, Env: b.env, Dir: dir, User: b.user, Unlimited: true, Read: b.read, Write: b.write,
	}, nil)
	if err == nil && out.Exit != 0 {
		err = fmt.Errorf("exit status %d", out.Exit)
	}
	if err != nil {
		return b.installError(argv, err, out.Stderr)
	}
	return nil
}

// hasColon reports whether a path cannot be part of the PATH.
func hasColon(path string) bool { return strings.ContainsRune(path, os.PathListSeparator) }

// outsideFolder is a temporary folder whose path can be part of the PATH. All users can enter it.
type outsideFolder struct {
	path string
	lock *os.File // keeps systemd-tmpfiles from removing the folder when it is old
}

func newOutsideFolder() (f outsideFolder, err error) {
	parent := os.TempDir()
	if hasColon(parent) || !filepath.IsAbs(parent) {
		parent = "/tmp"
	}
	if f.path, err = os.MkdirTemp(parent, "pytasks-env-"); err == nil {
		f.lock, err = os.Open(f.path)
	}
	if err == nil {
		err = errors.Join(os.Chmod(f.path, 0o755), unix.Flock(int(f.lock.Fd()), unix.LOCK_SH))
	}
	if err != nil {
		f.remove()
		return f, fmt.Errorf("make a scratch folder, because the path of the Python environments has a colon: %w", err)
	}
	return f, nil
}

// remove does nothing for the zero value.
func (f outsideFolder) remove() {
	os.RemoveAll(f.path)
	f.lock.Close()
}

// cachePrefix begins the names of the folders in which installers keep what they downloaded.
const cachePrefix = "cache-"

// openCache returns the folder where the installers of a pack keep what they downloaded, for its
// next releases. Each pack has its own. Otherwise, the code of one pack could change the packages
// that another one installs. It returns "" if another release of the pack is being installed right
// now. The caller must call release.
func openCache(envs, pack string, user sandbox.User) (path string, release func(), err error) {
	path = filepath.Join(envs, cachePrefix+pack)
	lock, err := tryLock(path+lockSuffix, unix.LOCK_EX)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return "", func() {}, nil
	}
	if err != nil {
		return "", nil, err
	}
	err = os.MkdirAll(path, 0o700)
	if err == nil && user != 0 { // no process of the last user is left, so nothing changes during the walk
		err = filepath.WalkDir(path, func(file string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return os.Lchown(file, int(user), int(user))
		})
	}
	if err == nil {
		now := time.Now()
		err = os.Chtimes(path, now, now) // for Sweep
	}
	if err != nil {
		lock.Close()
		return "", nil, err
	}
	return path, func() { lock.Close() }, nil
}

// cacheEnv tells the installers where the cache is. uv must copy files from it, because it would
// otherwise link them, and one pack could change them for another with the same environment.
func cacheEnv(path string) []string {
	return []string{"PIP_CACHE_DIR=" + path + "/pip", "UV_CACHE_DIR=" + path + "/uv", "UV_LINK_MODE=copy"}
}
