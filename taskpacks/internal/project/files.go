package project

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/internal/ignore"
	"pytasks/taskpacks/secretfiles"
	"pytasks/taskpacks/textfile"
)

const (
	gitignoreFile = ".gitignore"
	maxRead       = 16 << 20 // bytes of a file that is read to find out about the project
	maxBytes      = 1 << 30  // of all files, as archive.Limits has it
	maxLinked     = 10 * archive.MaxApplicationFiles
	maxNamed      = 5 // files in a message
)

// tree is the files of a project that go into its archive.
type tree struct {
	root    string // without links
	files   []archive.File
	index   map[string]int // of files, by archive.Fold of the path
	options *Options
	tracked map[string]bool
	own     *ignore.List // of archive.IgnoreFile; it wins over git's rules

	patterns ignore.Budget
	size     int64 // of files, in bytes
	linked   int   // the entries of folders that were reached through links

	ignored []archive.File  // by git; without what is in these folders
	hasCode map[string]bool // the folders directly above a Python file

	warnings []string
	reported [len(reasons)][]string // paths, by reason
}

// The reasons why tasks do not see a file as its author may expect.
const (
	hasVariables = iota
	ignoredFile
	outsideLink
	oddFile
	frozenData
	ownFolders
)

var reasons = [...]string{
	hasVariables: "left out %s; to give the pack these variables, use `pytasks var import FILE --pack PACK`",
	ignoredFile: "left out %s, which git ignores; if the tasks need such a file, add a line with ! and its path to " +
		archive.IgnoreFile,
	outsideLink: "left out links that do not lead to a file of the project: %s",
	oddFile:     "left out files that not all systems can store or read: %s",
	frozenData: "tasks get a read-only copy of the database %s, without later changes; use a database server, or if a " +
		"copy is right, add a line with ! and its path to " + archive.IgnoreFile,
	ownFolders: "tasks do not share the folder %s with the project: they miss its new files, and what they write there is " +
		"refused or lost; use shared storage, or list the folder in " + archive.IgnoreFile + ", with ! to keep a copy",
}

// folder is a folder that is being read.
type folder struct {
	path, real string   // in the archive and on the disk
	above      []string // the real paths of the folders on the way here, to notice loops of links
	git        rules
	ignored    bool // by git, so only what it tracks counts
}

func readTree(dir string, o *Options) (*tree, error) {
	root, err := filepath.Abs(dir)
	if err == nil {
		root, err = filepath.EvalSymlinks(root)
	}
	if err != nil {
		return nil, err
	}
	t := &tree{root: root, index: map[string]int{}, hasCode: map[string]bool{}, options: o}
	top := folder{path: ".", real: root}
	if o.Local {
		t.tracked = trackedPaths(root)
		if top.git, err = t.outerRules(); err != nil {
			return nil, err
		}
	}
	text, err := readRegular(filepath.Join(root, archive.IgnoreFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if t.own, err = t.patterns.Own(text); err != nil {
		return nil, fmt.Errorf("%s: %w", archive.IgnoreFile, err)
	}
	return t, t.addFolder(top)
}

func (t *tree) addFolder(f folder) error {
	entries, err := os.ReadDir(f.real)
	if err == nil && !t.options.Tracked {
		f.git, err = t.addRules(f.git, filepath.Join(f.real, gitignoreFile), filepath.Join(t.root, f.path))
	}
	if errors.Is(err, textfile.ErrLimit) {
		return fmt.Errorf("in the folder %s: %w", f.path, err)
	} else if err != nil {
		return fmt.Errorf("%w; to leave it out, list it in %s", err, archive.IgnoreFile)
	}
	if f.real != filepath.Join(t.root, f.path) {
		if t.linked += len(entries); t.linked > maxLinked {
			return textfile.Limitf("the links of the project lead to more than %d files and folders", maxLinked)
		}
	}
	f.above = append(slices.Clip(f.above), f.real)
	return each(entries, func(e fs.DirEntry) error { return t.addEntry(&f, e) })
}

func (t *tree) addEntry(f *folder, e fs.DirEntry) error {
	name, real := path.Join(f.path, e.Name()), filepath.Join(f.real, e.Name())
	if isForeign(real) || name == taskpacks.ApplicationDir {
		return nil
	}
	ignored := f.ignored || f.git.ignores(filepath.Join(t.root, name), e.IsDir())
	unwanted, isListed := t.own.Match(name, e.IsDir())
	if isListed && !unwanted && (secretfiles.Secret.MatchPath(e.Name()) || e.Name() == "node_modules") {
		isListed = t.own.Names(name, e.IsDir())
	}
	switch {
	case t.patterns.Err() != nil:
		return t.patterns.Err()
	case unwanted:
		return nil
	case isListed:
		ignored = false
	case secretfiles.Variables.Match(e.Name()) && !e.IsDir():
		if !secretfiles.Examples.Match(e.Name()) {
			t.report(hasVariables, name)
		}
		return nil
	case e.Name() == "node_modules":
		return nil
	case ignored && !t.tracked[name]:
		t.ignored = append(t.ignored, archive.File{Path: name, Mode: e.Type(), Source: real})
		return nil
	}
	if e.Type()&fs.ModeSymlink != 0 {
		if real = t.follow(f, real); real == "" {
			t.report(outsideLink, name)
			return nil
		}
	}
	info, err := os.Stat(real)
	if err != nil {
		return err
	}
	if _, taken := t.index[archive.Fold(name)]; taken || archive.PathProblem(name) != "" ||
		!info.IsDir() && !info.Mode().IsRegular() {
		t.report(oddFile, fmt.Sprintf("%q", name))
		return nil
	}
	if len(t.files) >= archive.MaxApplicationFiles {
		return fmt.Errorf("the project has more than %d files and folders; list those that tasks do not need in %s",
			archive.MaxApplicationFiles, archive.IgnoreFile)
	}
	if t.size += info.Size(); t.size > maxBytes { // before anything reads the copies that links make
		return fmt.Errorf("the project has more than %d MiB; list the files that tasks do not need in %s",
			maxBytes>>20, archive.IgnoreFile)
	}
	t.add(archive.File{Path: name, Mode: info.Mode(), Size: info.Size(), Source: real})
	t.hasCode[f.path] = t.hasCode[f.path] || path.Ext(name) == ".py"
	if info.IsDir() {
		return t.addFolder(folder{path: name, real: real, above: f.above, git: f.git, ignored: ignored})
	}
	return nil
}

// follow returns where a link leads. It returns "" if that is outside the project, is never packed, or has the link
// in it.
func (t *tree) follow(f *folder, link string) string {
	real, err := filepath.EvalSymlinks(link)
	if err != nil || !strings.HasPrefix(real, t.root+string(filepath.Separator)) || slices.Contains(f.above, real) ||
		secretfiles.Variables.Match(filepath.Base(real)) {
		return ""
	}
	for above := real; above != t.root; above = filepath.Dir(above) {
		if isForeign(above) {
			return ""
		}
	}
	return real
}

// isForeign reports whether a file or folder belongs to the author's machine, like a virtual environment.
func isForeign(real string) bool {
	name := filepath.Base(real)
	return archive.IsLeftOut(name) ||
		slices.Contains([]string{".hg", ".svn", ".tox", ".nox", ".mypy_cache", ".pytest_cache", ".ruff_cache"}, name) ||
		exists(filepath.Join(real, "pyvenv.cfg")) || exists(filepath.Join(real, "conda-meta"))
}

func (t *tree) add(f archive.File) {
	t.index[archive.Fold(f.Path)] = len(t.files)
	t.files = append(t.files, f)
}

// addGenerated adds a text file that is not on the disk.
func (t *tree) addGenerated(name, text string) {
	t.add(archive.File{Path: name, Mode: 0o644, Size: int64(len(text) + 1), Content: []byte(text + "\n")})
}

// find returns the file or folder with this path, or nil.
func (t *tree) find(name string) *archive.File {
	if i, ok := t.index[archive.Fold(name)]; ok && t.files[i].Path == name {
		return &t.files[i]
	}
	return nil
}

func (t *tree) has(file string) bool { return t.find(file) != nil && !t.isDir(file) }

func (t *tree) isDir(name string) bool {
	f := t.find(name)
	return name == "." || f != nil && f.Mode.IsDir()
}

// readOptional returns the content of a file of the tree, or nil if there is none.
func (t *tree) readOptional(file string) ([]byte, error) {
	if !t.has(file) {
		return nil, nil
	}
	return readRegular(t.find(file).Source)
}

// readRegular reads a file. Links, folders and devices count as missing.
func readRegular(file string) ([]byte, error) {
	info, err := os.Lstat(file)
	switch {
	case err != nil:
		return nil, err
	case !info.Mode().IsRegular():
		return nil, fs.ErrNotExist
	}
	return textfile.ReadAtMost(file, maxRead)
}

func (t *tree) report(reason int, name string) { t.reported[reason] = append(t.reported[reason], name) }

func (t *tree) warn(format string, args ...any) {
	t.warnings = append(t.warnings, fmt.Sprintf(format, args...))
}

func (t *tree) allWarnings() (all []string) {
	for reason, names := range t.reported {
		if names != nil {
			all = append(all, fmt.Sprintf(reasons[reason], SomeOf(names)))
		}
	}
	return append(all, t.warnings...)
}

// SomeOf lists the first few names.
func SomeOf(names []string) string {
	if len(names) <= maxNamed {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamed], ", "), len(names)-maxNamed)
}

// ruleFile is a .gitignore.
type ruleFile struct {
	*ignore.List
	base string // its folder, as an absolute path that ends with /
}

// rules are in the order of their folders, from the outside in.
type rules []ruleFile

// ignores returns what the last matching pattern says about an absolute path.
func (all rules) ignores(name string, isDir bool) bool {
	for _, r := range slices.Backward(all) {
		if ignored, ok := r.Match(strings.TrimPrefix(filepath.ToSlash(name), r.base), isDir); ok {
			return ignored
		}
	}
	return false
}

// addRules returns the rules and those of a file, which apply to the folder base. Like git, it does not follow a link.
func (t *tree) addRules(all rules, file, base string) (rules, error) {
	text, err := readRegular(file)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) { // in a worktree, .git is a file
		return all, nil
	}
	if err != nil {
		return nil, err
	}
	list, err := t.patterns.Git(text)
	return append(slices.Clip(all), ruleFile{list, strings.TrimSuffix(filepath.ToSlash(base), "/") + "/"}), err
}

// outerRules returns the rules of the repository around a folder, apart from the folder's own .gitignore. There are
// none if the repository ignores the whole folder, as a home directory under git may.
func (t *tree) outerRules() (rules, error) {
	folders := []string{t.root} // from the top of the repository down
	for !exists(filepath.Join(folders[0], ".git")) {
		above := filepath.Dir(folders[0])
		if above == folders[0] {
			return nil, nil
		}
		folders = slices.Insert(folders, 0, above)
	}
	all, err := t.addRules(nil, filepath.Join(folders[0], ".git", "info", "exclude"), folders[0])
	for i := 0; err == nil && i < len(folders)-1; i++ {
		all, err = t.addRules(all, filepath.Join(folders[i], gitignoreFile), folders[i])
		if err == nil && all.ignores(folders[i+1], true) {
			return nil, nil
		}
	}
	return all, err
}

// trackedPaths returns the files below a folder that git tracks, and their folders. Git never ignores these. Without
// git or a repository, there are none.
func trackedPaths(dir string) map[string]bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	git := exec.CommandContext(ctx, "git", "-c", "core.fsmonitor=false", "ls-files", "-z")
	git.Dir = dir
	list, _ := git.Output()
	tracked := map[string]bool{}
	for name := range strings.SplitSeq(string(list), "\x00") {
		for ; name != "" && name != "." && !tracked[name]; name = path.Dir(name) {
			tracked[name] = true
		}
	}
	return tracked
}

func exists(name string) bool {
	_, err := os.Lstat(name)
	return err == nil
}
