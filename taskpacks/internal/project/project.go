package project

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/textfile"
)

// Options configure Pack. Those with the names of keys under [tool.pytasks] win over these keys, unless they are zero.
type Options struct {
	Application  bool
	Celery       string
	Django       string
	Concurrency  int
	Extras       []string
	Groups       []string
	Requirements []string
	Environment  string // all Python packs can have this one

	Local   bool // the folder is the user's own, so the git repository around it counts
	Tracked bool // git has exported the files, so .gitignore does not apply
}

// IsSet reports whether an option is set that only applications have.
func (o *Options) IsSet() bool {
	return o.Application || o.Celery != "" || o.Django != "" || o.Concurrency != 0 || o.Extras != nil ||
		o.Groups != nil || o.Requirements != nil
}

// Packed describes the archive that Pack has written.
type Packed struct {
	Name     string   // "" if the project has none
	Warnings []string // for its author
}

// project is the state of Pack.
type project struct {
	*tree
	file     *pyproject
	settings settings
	app      taskpacks.Application
	unread   error // why source could not read a file that matters
}

// Pack writes the project in dir to w as a tar.gz file. The same files and options always give the same bytes.
func Pack(w io.Writer, dir string, o Options) (*Packed, error) {
	files, err := readTree(dir, &o)
	if err != nil {
		return nil, err
	}
	p := &project{tree: files}
	text, err := p.readOptional(pyprojectFile)
	if err != nil {
		return nil, err
	}
	if p.file, err = parsePyproject(text); err != nil {
		return nil, err
	}
	if p.settings, err = readSettings(p.file.Tool.Pytasks, &o); err != nil {
		return nil, err
	}
	p.warnings = append(p.warnings, p.file.misspeltTables()...)
	if err := p.describe(); err != nil {
		return nil, err
	}
	if err := p.findLayout(); err != nil {
		return nil, err
	}
	if p.reportDifferences(); p.unread != nil {
		return nil, p.unread
	}
	if !o.Local || p.settings.environment != "local" { // otherwise, the installed packages take their place
		if err := p.addDependencies(); err != nil {
			return nil, err
		}
	}
	manifest, err := json.MarshalIndent(p.app, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("%s: [tool.pytasks]: %w", pyprojectFile, err)
	}
	p.addGenerated(taskpacks.ApplicationFile, string(manifest))
	if err := archive.PackFiles(w, p.files); err != nil {
		return nil, err
	}
	return &Packed{Name: p.app.Name, Warnings: p.allWarnings()}, nil
}

// AddDependencies writes the requirements of an application into a plain pack, if that has a lock file of uv or Poetry
// and no requirements.txt. The lock file shows that its author runs it with just these packages.
func AddDependencies(dir string) (isAdded bool, err error) {
	has := func(name string) bool { return exists(filepath.Join(dir, name)) }
	if has(requirementsFile) || taskpacks.BringsPackages(dir) || !has("uv.lock") && !has("poetry.lock") {
		return false, nil
	}
	p := &project{app: taskpacks.Application{Path: []string{"."}}}
	if p.file, _, err = readPyproject(dir); err != nil {
		return false, err
	}
	if p.tree, err = readTree(dir, &Options{Tracked: true}); err != nil {
		return false, err
	}
	p.settings = plainSettings(p.file)
	if err := p.addDependencies(); err != nil || p.find(taskpacks.ApplicationRequirements).Size <= 1 {
		return false, err
	}
	own := filepath.Join(dir, taskpacks.ApplicationDir)
	err = cmp.Or(os.RemoveAll(own), os.Mkdir(own, 0o755))
	for _, name := range []string{taskpacks.ApplicationRequirements, taskpacks.ApplicationConstraints} {
		err = cmp.Or(err, os.WriteFile(filepath.Join(dir, name), p.find(name).Content, 0o644))
	}
	return err == nil, err
}

// HasAddedDependencies reports whether the requirements of a plain pack are those from AddDependencies.
func HasAddedDependencies(dir string) bool {
	return exists(filepath.Join(dir, taskpacks.ApplicationRequirements)) && !exists(filepath.Join(dir, requirementsFile))
}

// RequiresPython returns the versions of Python for which a plain pack's dependencies are locked, or "" if it has none
// from AddDependencies.
func RequiresPython(dir string) string {
	if HasAddedDependencies(dir) {
		if file, _, err := readPyproject(dir); err == nil {
			return file.about().RequiresPython
		}
	}
	return ""
}

// plainSettings returns the settings for the dependencies of a pack that is no application.
func plainSettings(file *pyproject) settings {
	return settings{noLock: file.Tool.Pytasks["lock"] == false, noIndexes: file.Tool.Pytasks["indexes"] == false}
}

var (
	projectName  = regexp.MustCompile(`^[\w. -]*$`)
	notInName    = regexp.MustCompile(`[^A-Za-z0-9_]`)
	notInVersion = regexp.MustCompile(`[^A-Za-z0-9._+-]`)
)

// describe fills what pyproject.toml says about the project.
func (p *project) describe() error {
	about, s := p.file.about(), &p.settings
	if s.name == "" && !projectName.MatchString(about.Name) { // several such names would give the same pack
		return fmt.Errorf("%s: the name %.80q is not valid; use ASCII letters, digits and . _ -, or set name under "+
			"[tool.pytasks]", pyprojectFile, about.Name)
	}
	name := notInName.ReplaceAllString(about.Name, "_")
	if name != "" && name[0] >= '0' && name[0] <= '9' {
		name = "_" + name
	}
	p.app = taskpacks.Application{
		Name: cmp.Or(s.name, name), Version: notInVersion.ReplaceAllString(about.Version, "_"),
		Description: about.Description, RequiresPython: about.RequiresPython,
		Celery: s.celery, Concurrency: s.concurrency, Env: s.env, Queues: s.queues, Priorities: s.priorities,
	}
	if name != "" { // projects ask importlib.metadata for their own version
		version := cmp.Or(p.app.Version, "0")
		folder := strings.ToLower(notInName.ReplaceAllString(about.Name, "_")) + "-" + strings.ReplaceAll(version, "-", "_")
		p.addGenerated(taskpacks.ApplicationDir+"/"+folder+".dist-info/METADATA",
			fmt.Sprintf("Metadata-Version: 2.1\nName: %s\nVersion: %s", about.Name, version))
	}
	return nil
}

var (
	importsPytasks = regexp.MustCompile(`(?m)^\s*(from|import)\s+pytasks\b`)
	otherKind      = regexp.MustCompile(`"kind"\s*:\s*"(command|wasm)"|"script"\s*:\s*".*\.py"`)
	// declares matches a pyproject.toml that is meant for an application, even if it is not valid.
	declares = regexp.MustCompile(`(?s)\[tool\.pytasks\].*\n\s*(application|celery|django|modules)\s*=`)
)

// commonKeys are the keys under [tool.pytasks] that do not make a project an application.
var commonKeys = []string{"exact", "environment", "folder", "data", "exclude-packages"}

// IsApplication reports whether a folder is an application. pytasks/_source/application.py has the same rule, of which the
// first part that applies decides:
//
//  1. No, if package.json describes a script, a command or a WebAssembly module.
//  2. What the key application under [tool.pytasks] says. Yes, if celery, django or modules is there.
//  3. No, if the folder has the marks of other Python packs; see isPlainPack.
//  4. Yes, if it has a manage.py, or its pyproject.toml describes a project or has other options than exact,
//     environment, folder and exclude-packages.
//
// declared is true if the second part has decided.
func IsApplication(dir string) (is, declared bool, err error) {
	manifest, _ := readRegular(filepath.Join(dir, taskpacks.ManifestFile))
	if otherKind.Match(textfile.DecodeASCII(manifest)) {
		return false, false, nil
	}
	file, text, err := readPyproject(dir)
	if err != nil {
		if !errors.Is(err, textfile.ErrLimit) && isPlainPack(dir) && !declares.Match(text) {
			return false, false, nil
		}
		return false, false, err
	}
	options := file.Tool.Pytasks
	if options["application"] != nil || options["celery"] != nil || options["django"] != nil || options["modules"] != nil {
		return options["application"] != false, true, nil
	}
	for _, key := range commonKeys {
		delete(options, key)
	}
	isProject := len(options) > 0 || file.Project != nil || file.Tool.Poetry != nil || hasManage(dir)
	return isProject && !isPlainPack(dir), false, nil
}

// WantsLocal reports whether the pyproject.toml in a folder has environment = "local".
func WantsLocal(dir string) bool {
	file, _, err := readPyproject(dir)
	return err == nil && file.Tool.Pytasks["environment"] == "local"
}

// IgnoredOptions returns warnings about what has no effect in the pyproject.toml of a pack that is no application.
func IgnoredOptions(dir string) (warnings []string) {
	file, _, err := readPyproject(dir)
	if err != nil || file.Tool.Pytasks["application"] == false {
		return nil
	}
	warnings = file.misspeltTables()
	const fix = "because the pack is not an application; to make it one, set application = true under [tool.pytasks]"
	for _, key := range append([]string{"indexes", "lock"}, commonKeys...) {
		delete(file.Tool.Pytasks, key) // it counts in all packs
	}
	if len(file.Tool.Pytasks) > 0 {
		names := SomeOf(slices.Sorted(maps.Keys(file.Tool.Pytasks)))
		warnings = append(warnings, fmt.Sprintf("%s: nodes ignore %s, %s", pyprojectFile, names, fix))
	}
	if IgnoresDependencies(dir) {
		warnings = append(warnings, pyprojectFile+": its dependencies are not installed; list them in "+requirementsFile+
			", or set application = true under [tool.pytasks]")
	}
	return warnings
}

// IgnoresDependencies reports whether a plain pack lists dependencies, and gets the packages of the nodes' Python.
func IgnoresDependencies(dir string) bool {
	file, _, err := readPyproject(dir)
	return err == nil && len(file.about().Dependencies) > 0 && !exists(filepath.Join(dir, requirementsFile)) &&
		!HasAddedDependencies(dir) && !taskpacks.BringsPackages(dir)
}

// isPlainPack reports whether the top of a folder has a main.py, an __init__.py, or a module that imports pytasks.
// Tests and tools may import it for other reasons.
func isPlainPack(dir string) bool {
	entries, _ := os.ReadDir(dir) // packing reports an error
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		name := e.Name()
		if name == "main.py" || name == "__init__.py" {
			return true
		}
		if !strings.HasSuffix(name, ".py") || name[0] == '.' || strings.HasPrefix(name, "test_") || name == "conftest.py" {
			return false
		}
		text, _ := readRegular(filepath.Join(dir, name))
		text = textfile.DecodeASCII(text)
		return importsPytasks.Match(text) && (!isTool(name) || hasDecorator.Match(text))
	})
}

// hasManage reports whether a folder, or one directly in it, has a manage.py.
func hasManage(dir string) bool {
	entries, _ := os.ReadDir(dir)
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		if !e.IsDir() {
			return e.Name() == manageFile
		}
		return exists(filepath.Join(dir, e.Name(), manageFile)) && !isOtherCode(e.Name())
	})
}
