package project

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/textfile"
)

// This file finds out how to import a project, from its source.

const manageFile = "manage.py"

// isTool reports whether a Python file is a test, or a program for developers. Importing it may do harm.
func isTool(name string) bool {
	return strings.HasPrefix(name, "test_") || strings.HasSuffix(name, "_test.py") ||
		slices.Contains([]string{"conftest.py", "tests.py", "setup.py", manageFile, "__main__.py"}, name)
}

// isOtherCode reports whether a folder at the top of a project has code that is no part of the application.
func isOtherCode(name string) bool {
	return name[0] == '.' || slices.Contains([]string{"tests", "test", "docs", "examples", "scripts", "build"}, name)
}

// findLayout fills the path, the modules and Django's settings of the application.
func (p *project) findLayout() error {
	manage, err := p.findManage()
	if err != nil {
		return err
	}
	if err := p.findPath(manage); err != nil {
		return err
	}
	p.findCelery()
	if err := p.findSettings(manage); err != nil {
		return err
	}
	if p.app.Modules = p.settings.modules; p.app.Modules == nil {
		return p.findModules()
	}
	return nil
}

// findManage returns the manage.py that is nearest to the top, or "".
func (p *project) findManage() (string, error) {
	for depth := range 3 {
		var found []string
		for _, f := range p.files {
			top, _, _ := strings.Cut(f.Path, "/")
			if path.Base(f.Path) == manageFile && strings.Count(f.Path, "/") == depth && !isOtherCode(top) &&
				strings.Contains(strings.ToLower(p.source(f.Path)), "django") { // Flask projects have one, too
				found = append(found, f.Path)
			}
		}
		if s := &p.settings; len(found) > 1 && s.path != nil {
			found = slices.DeleteFunc(found, func(file string) bool {
				return !slices.ContainsFunc(s.path, func(dir string) bool { return path.Clean(dir) == path.Dir(file) })
			})
		}
		if len(found) > 1 {
			return "", fmt.Errorf("the folder has several Django projects (%s); install the folder of one, or set "+
				"path = [%q] under [tool.pytasks]", SomeOf(found), path.Dir(found[0]))
		}
		if len(found) == 1 {
			return found[0], nil
		}
	}
	return "", nil
}

// findPath finds the folders from which the project imports its modules.
func (p *project) findPath(manage string) error {
	add := func(dir string) {
		if dir = path.Clean(dir); p.isDir(dir) && !slices.Contains(p.app.Path, dir) {
			p.app.Path = append(p.app.Path, dir)
		}
	}
	for _, dir := range p.settings.path {
		if !p.isDir(path.Clean(dir)) {
			return fmt.Errorf("%s: path under [tool.pytasks]: the pack has no folder %s", pyprojectFile, dir)
		}
		add(dir)
	}
	if len(p.app.Path) > 0 {
		return nil
	}
	if manage != "" {
		add(path.Dir(manage))
	}
	where, _ := textsOf(at[any](p.file.Tool.Setuptools, "packages", "find", "where"))
	where = append(where, at[string](p.file.Tool.Setuptools, "package-dir", ""))
	for _, included := range listOf(p.file.Tool.Poetry["packages"]) {
		where = append(where, at[string](included, "from"))
	}
	if !p.has("src/__init__.py") {
		where = append(where, "src")
	}
	for _, dir := range where {
		if dir != "" {
			add(dir)
		}
	}
	add(".")
	return nil
}

// fileOf returns the file of a module, or "".
func (p *project) fileOf(module string) string {
	for _, dir := range p.app.Path {
		stem := path.Join(dir, strings.ReplaceAll(module, ".", "/"))
		for _, file := range []string{stem + "/__init__.py", stem + ".py"} {
			if p.has(file) {
				return file
			}
		}
	}
	return ""
}

var (
	createsApp     = regexp.MustCompile(`(?m)^(\w+)\s*(?::[^=\n]*)?=\s*(?:celery\.)?Celery\(`)
	importsAdapter = regexp.MustCompile(`(?m)^[ \t]*(import\s+pytasks\.celery|from\s+pytasks\.celery\s+import)\b`)
)

// findCelery finds the Celery app if no option names it. It counts if it is the only one, and its module imports our
// adapter. Otherwise, the project may still use Celery's own workers.
func (p *project) findCelery() {
	if p.app.Celery != "" {
		return
	}
	var apps []string
	isMoved := false
	for _, f := range p.files {
		module, ok := p.moduleOf(f.Path)
		if !ok || !moduleName.MatchString(module) {
			continue
		}
		if source := p.source(f.Path); strings.Contains(source, "Celery(") {
			for _, m := range createsApp.FindAllStringSubmatch(source, -1) {
				apps, isMoved = append(apps, module+":"+m[1]), importsAdapter.MatchString(source)
			}
		}
	}
	if len(apps) == 1 && isMoved {
		p.app.Celery = apps[0]
	} else if len(apps) > 0 {
		p.warn("Celery's tasks are left out; to install them, pass --celery with the app: %s", SomeOf(apps))
	}
}

// setsSettings matches a line that gives DJANGO_SETTINGS_MODULE a fixed value.
var setsSettings = regexp.MustCompile(
	`(?m)^[^#\n]*(?:setdefault\(\s*["']DJANGO_SETTINGS_MODULE["']\s*,|\[["']DJANGO_SETTINGS_MODULE["']\]\s*=)` +
		`\s*(?:["']([\w.]+)["']\s*(?:[,)#]|$))?`)

// findSettings finds Django's settings module. The module of the Celery app comes first, because Celery's own workers
// never run manage.py, which often names the settings for development.
func (p *project) findSettings(manage string) error {
	if p.app.Django = p.settings.django; p.app.Django != "" || p.settings.noDjango {
		return nil
	}
	module, _, _ := strings.Cut(p.app.Celery, ":")
	var celery string
	if module != "" {
		celery = cmp.Or(p.fileOf(module+".celery"), p.fileOf(module))
	}
	for _, file := range []string{celery, manage} {
		var names []string
		for _, m := range setsSettings.FindAllStringSubmatch(p.source(file), -1) {
			names = append(names, m[1])
		}
		names = slices.Compact(names)
		if len(names) == 1 && names[0] != "" {
			p.app.Django = names[0]
			return nil
		}
		if len(names) > 0 || file == manage && manage != "" {
			return fmt.Errorf("%s does not name exactly one settings module; pass --django MODULE, or set django under "+
				"[tool.pytasks]", file)
		}
	}
	return nil
}

const decorators = `(task|on_worker_start|around_task)\b`

var (
	usesDecorator = regexp.MustCompile(`(?m)^[ \t]*from\s+pytasks\s+import\s+(\([^)]*|(.*\\\n)*[^#\n]*)(\b` + decorators +
		`|\*)|^[^#\n]*\bpytasks\.` + decorators + `|^[ \t]*import\s+pytasks\s+as\b`)
	hasDecorator = regexp.MustCompile(`(?m)^[ \t]*@\s*(pytasks\.)?task\b`)
	importsTask  = regexp.MustCompile(`(?m)^[ \t]*from\s+([\w.]+)\s+import\s+(?:\([^)]*|.*)(?:\btask\b|\*)`)
)

// findModules finds the modules with tasks or hooks.
func (p *project) findModules() error {
	for _, f := range p.files {
		module, ok := p.moduleOf(f.Path)
		if !ok {
			continue
		}
		switch {
		case !p.definesTasks(p.source(f.Path)):
		case !moduleName.MatchString(module):
			p.warn("the tasks in %s are left out, because Python cannot import a file with this path", f.Path)
		case p.fileOf(module) != f.Path:
			return fmt.Errorf("%s has tasks, but the module %s is %s; rename one", f.Path, module, p.fileOf(module))
		default:
			p.app.Modules = append(p.app.Modules, module)
		}
	}
	return nil
}

// moduleOf returns the name under which a file is imported. ok is false unless it is code of the application.
func (p *project) moduleOf(file string) (module string, ok bool) {
	if !strings.HasSuffix(file, ".py") || isTool(path.Base(file)) {
		return "", false
	}
	for _, dir := range p.app.Path { // the innermost folder counts
		inside, found := strings.CutPrefix(file, dir+"/")
		if (found || dir == ".") && (!ok || len(inside) < len(module)) {
			module, ok = inside, true
		}
	}
	folders := strings.Split(path.Dir(module), "/")
	isPackage := p.has(strings.TrimSuffix(file, module) + folders[0] + "/__init__.py")
	if !ok || module == "__init__.py" || folders[0] != "." && isOtherCode(folders[0]) && !isPackage ||
		slices.ContainsFunc(folders, func(name string) bool { return name == "tests" || name == "migrations" }) {
		return "", false
	}
	return strings.ReplaceAll(strings.TrimSuffix(strings.TrimSuffix(module, ".py"), "/__init__"), "/", "."), true
}

// definesTasks reports whether a file uses our decorators, directly or through another module of the project.
func (p *project) definesTasks(source string) bool {
	if strings.Contains(source, "pytasks") && usesDecorator.MatchString(source) {
		return true
	}
	if !strings.Contains(source, "@task") || !hasDecorator.MatchString(source) {
		return false
	}
	return slices.ContainsFunc(importsTask.FindAllStringSubmatch(source, -1), func(m []string) bool {
		return m[1][0] == '.' || p.fileOf(m[1]) != ""
	})
}

// source returns the text of a Python file, or "" if it cannot be read. It notes a file that is too large to search
// for tasks.
func (p *project) source(file string) string {
	data, err := p.readOptional(file)
	if errors.Is(err, textfile.ErrLimit) && p.settings.modules == nil {
		p.unread = fmt.Errorf("%w of the search for tasks; list the modules with tasks in modules under [tool.pytasks]", err)
	}
	return strings.ReplaceAll(string(textfile.DecodeASCII(data)), "\r\n", "\n")
}
