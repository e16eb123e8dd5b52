package project

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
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
	Requirements []string

	Local   bool // the folder is the user's own, so the git repository around it counts
	Tracked bool // git has exported the files, so .gitignore does not apply
}

// IsSet reports whether an option is set that only applications have.
func (o *Options) IsSet() bool {
	return o.Application || o.Celery != "" || o.Django != "" || o.Concurrency != 0 || o.Extras != nil ||
		o.Requirements != nil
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
}

// IsApplication reports whether a folder is an application. pytasks/_application.py has the same rule:
//
//  1. The key application under [tool.pytasks] decides. Any other key there, except exact, means yes.
//  2. Otherwise, a folder with the marks of other packs is none; see isPlainPack.
//  3. Otherwise, it is one if its pyproject.toml describes a project, or if it has a manage.py.
func IsApplication(dir string) (bool, error) {
	text, _ := readRegular(filepath.Join(dir, pyprojectFile))
	file, err := parsePyproject(text)
	isPlain := isPlainPack(dir)
	if err != nil && isPlain {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if is, ok := file.Tool.Pytasks["application"].(bool); ok {
		return is, nil
	}
	for key := range file.Tool.Pytasks {
		if key != "exact" {
			return true, nil
		}
	}
	if isPlain {
		return false, nil
	}
	return file.Project != nil || file.Tool.Poetry != nil || hasManage(dir), nil
}

var (
	importsPytasks = regexp.MustCompile(`(?m)^\s*(from|import)\s+pytasks\b`)
	ownManifest    = regexp.MustCompile(`"kind"\s*:\s*"(python|command|wasm)"|"script"\s*:\s*"[^"]*\.py"`)
)

// isPlainPack reports whether the top of a folder has a main.py, an __init__.py, a module that imports pytasks, or a
// package.json that only we can mean.
func isPlainPack(dir string) bool {
	entries, _ := os.ReadDir(dir) // packing reports an error
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		name, mark := e.Name(), importsPytasks
		switch {
		case name == "main.py" || name == "__init__.py":
			return true
		case name == taskpacks.ManifestFile:
			mark = ownManifest
		case !strings.HasSuffix(name, ".py") || name[0] == '.' || isTool(name):
			return false
		}
		text, _ := readRegular(filepath.Join(dir, name))
		return mark.Match(textfile.DecodeASCII(text))
	})
}

// hasManage reports whether a folder, or one directly in it, has a manage.py.
func hasManage(dir string) bool {
	entries, _ := os.ReadDir(dir)
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		if !e.IsDir() {
			return e.Name() == manageFile
		}
		_, err := os.Lstat(filepath.Join(dir, e.Name(), manageFile))
		return err == nil && !isOtherCode(e.Name())
	})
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
	p.describe()
	if err := p.findLayout(); err != nil {
		return nil, err
	}
	if err := p.addDependencies(); err != nil {
		return nil, err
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

var (
	notInName    = regexp.MustCompile(`[^A-Za-z0-9_]`)
	notInVersion = regexp.MustCompile(`[^A-Za-z0-9._+-]`)
)

// describe fills what pyproject.toml says about the project.
func (p *project) describe() {
	about, s := p.file.about(), &p.settings
	name := notInName.ReplaceAllString(about.Name, "_")
	if name != "" && name[0] >= '0' && name[0] <= '9' {
		name = "_" + name
	}
	p.app = taskpacks.Application{
		Name: cmp.Or(s.name, name), Version: notInVersion.ReplaceAllString(about.Version, "_"),
		Description: about.Description, RequiresPython: about.RequiresPython,
		Celery: s.celery, Concurrency: s.concurrency, Env: s.env, Queues: s.queues,
	}
	if name != "" { // projects ask importlib.metadata for their own version
		version := cmp.Or(p.app.Version, "0")
		p.addGenerated(fmt.Sprintf("%s/%s-%s.dist-info/METADATA", taskpacks.ApplicationDir, strings.ToLower(name), version),
			fmt.Sprintf("Metadata-Version: 2.1\nName: %s\nVersion: %s", about.Name, version))
	}
}
