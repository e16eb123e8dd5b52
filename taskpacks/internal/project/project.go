package project

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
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
