package project

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

const (
	pyprojectFile  = "pyproject.toml"
	maxConcurrency = 10_000
	maxWeight      = 5000 // of the tables that we read, whose entries refer to each other
)

// pyproject is what we read of a pyproject.toml. The tables of other tools have many forms, so they have no types.
type pyproject struct {
	Project *projectTable  `toml:"project"`
	Groups  map[string]any `toml:"dependency-groups"`
	Tool    struct {
		Pytasks    map[string]any `toml:"pytasks"`
		Poetry     map[string]any `toml:"poetry"`
		PDM        map[string]any `toml:"pdm"`
		Setuptools map[string]any `toml:"setuptools"`
		UV         map[string]any `toml:"uv"`
	} `toml:"tool"`

	all map[string]any // the whole file
}

// projectTable is [project], as PEP 621 defines it.
type projectTable struct {
	Name           string              `toml:"name"`
	Version        string              `toml:"version"`
	Description    string              `toml:"description"`
	RequiresPython string              `toml:"requires-python"`
	Dependencies   []string            `toml:"dependencies"`
	Extras         map[string][]string `toml:"optional-dependencies"`
	Dynamic        []string            `toml:"dynamic"`
}

// readPyproject reads the pyproject.toml in a folder, which may have none.
func readPyproject(dir string) (file *pyproject, text []byte, err error) {
	if text, err = readRegular(filepath.Join(dir, pyprojectFile)); errors.Is(err, textfile.ErrLimit) {
		return nil, nil, err
	}
	file, err = parsePyproject(text)
	return file, text, err
}

func parsePyproject(data []byte) (*pyproject, error) {
	file := &pyproject{}
	if err := tomlfile.Decode(data, file, &file.all); err != nil {
		return nil, fmt.Errorf("%s: %w", pyprojectFile, err)
	}
	tool := &file.Tool
	if weight([]any{file.all["project"], file.Groups, tool.Pytasks, tool.Poetry, tool.PDM, tool.Setuptools, tool.UV}) > maxWeight {
		return nil, textfile.Limitf("the tables about the project in %s have more than %d values", pyprojectFile, maxWeight)
	}
	return file, nil
}

// weight counts the values in a value. Each 100 bytes of a text count as another one.
func weight(value any) int {
	sum := 1 + len(at[string](value))/100
	if table, ok := value.(map[string]any); ok {
		for key, inner := range table {
			sum += len(key)/100 + weight(inner)
		}
	} else if _, isList := value.([]any); isList || at[[]map[string]any](value) != nil {
		for _, item := range listOf(value) {
			sum += weight(item)
		}
	}
	return sum
}

// misspeltTables returns a warning for each table that looks like [tool.pytasks], and has one of its keys. There is
// another tool with the name pytask.
func (f *pyproject) misspeltTables() (warnings []string) {
	keys := slices.Sorted(maps.Keys(new(settings).keys()))
	for _, parent := range []string{"", "tool", "tools"} {
		tables := f.all
		if parent != "" {
			tables = at[map[string]any](f.all, parent)
		}
		for name, table := range tables {
			word := strings.TrimSuffix(pep508.Normalize(name), "-cluster")
			i := slices.IndexFunc(keys, func(key string) bool { return at[any](table, key) != nil })
			isRead := parent == "tool" && strings.EqualFold(name, "pytasks") // the decoder ignores case
			if i >= 0 && !isRead && len(word) < 10 && typo.Distance(word, "pytasks") <= 2 {
				warnings = append(warnings, fmt.Sprintf("%s: nodes ignore %s under [%s]; did you mean [tool.pytasks]?",
					pyprojectFile, keys[i], strings.TrimPrefix(parent+"."+name, ".")))
			}
		}
	}
	slices.Sort(warnings)
	return warnings[:min(len(warnings), maxNamed)]
}

// about returns [project], completed from [tool.poetry].
func (f *pyproject) about() projectTable {
	about := *cmp.Or(f.Project, &projectTable{})
	about.Name = cmp.Or(about.Name, at[string](f.Tool.Poetry, "name"))
	about.Version = cmp.Or(about.Version, at[string](f.Tool.Poetry, "version"))
	about.Description = cmp.Or(about.Description, at[string](f.Tool.Poetry, "description"))
	return about
}

// name returns the normalized name of the project.
func (f *pyproject) name() string { return pep508.Normalize(f.about().Name) }

// isStatic reports whether the file lists all dependencies of a project, so that no build tool adds any.
func (f *pyproject) isStatic() bool {
	isDynamic := slices.ContainsFunc(f.about().Dynamic, func(key string) bool { return strings.HasSuffix(key, "dependencies") })
	return f.name() != "" && (!isDynamic || f.Tool.Poetry["dependencies"] != nil)
}

// at returns the value below some keys of nested tables, or zero if there is none with this type.
func at[T any](value any, keys ...string) T {
	for _, key := range keys {
		table, _ := value.(map[string]any)
		value = table[key]
	}
	found, _ := value.(T)
	return found
}

// listOf returns the items of an array, or a list with the value if it is something else.
func listOf(value any) (items []any) {
	switch value := value.(type) {
	case nil:
		return nil
	case []any:
		return value
	case []map[string]any:
		for _, table := range value {
			items = append(items, table)
		}
		return items
	}
	return []any{value}
}

// textsOf returns the strings in an array, or a list with the one string. It is not nil if there is such a value.
func textsOf(value any) (texts []string, ok bool) {
	if value != nil {
		texts = []string{}
	}
	for _, item := range listOf(value) {
		text, ok := item.(string)
		if !ok {
			return nil, false
		}
		texts = append(texts, text)
	}
	return texts, true
}

// settings are the keys under [tool.pytasks]. A list is nil if its key is missing.
type settings struct {
	name, celery, django, priorities, environment string
	noDjango, noLock, noIndexes                   bool
	concurrency                                   int
	modules, path, extras, groups, requirements   []string
	env                                           map[string]string
	queues                                        map[string]any
}

const dottedName = `[\pL_][\pL\pN_]*(\.[\pL_][\pL\pN_]*)*`

var (
	moduleName = regexp.MustCompile(`^` + dottedName + `$`)
	celeryApp  = regexp.MustCompile(`^` + dottedName + `(:` + dottedName + `)?$`)
)

// key is a key under [tool.pytasks].
type key struct {
	use string               // describes valid values
	set func(value any) bool // reports whether the value is valid
}

func (s *settings) keys() map[string]key {
	isBool := func(value any) bool { return value == true || value == false }
	list := func(into *[]string, isValid func(string) bool) func(any) bool {
		return func(value any) (ok bool) {
			*into, ok = textsOf(value)
			return ok && !slices.ContainsFunc(*into, func(text string) bool { return !isValid(text) })
		}
	}
	isName := func(name string) bool { return name != "" }
	isInside := func(name string) bool { return filepath.IsLocal(path.Clean(name)) && name != "" }
	return map[string]key{
		"application": {"true or false", isBool},
		"exact":       {"true or false", isBool},
		"lock":        {"true or false", func(value any) bool { s.noLock = value == false; return isBool(value) }},
		"indexes":     {"true or false", func(value any) bool { s.noIndexes = value == false; return isBool(value) }},
		"environment": {`"local" or "nodes"`, func(value any) bool {
			s.environment = at[string](value)
			return value == "local" || value == "nodes"
		}},
		"folder": {`a path, such as ".", or false`, func(value any) bool { // for the project's scripts and pools
			return value == false || at[string](value) != ""
		}},
		"data": {`a path or a list of them, such as ["../images"], or false`, func(value any) bool { // likewise
			return value == false || at[string](value) != "" || list(new([]string), func(text string) bool { return text != "" })(value)
		}},
		"exclude-packages": {`names of packages, such as ["jupyterlab"]`, list(new([]string), isName)}, // for the client
		"name": {"up to 64 letters, digits and underscores, with no digit first", func(value any) bool {
			s.name = at[string](value)
			return taskpacks.CheckName("pack", s.name) == nil
		}},
		"celery": {`a module and its Celery app, such as "shop.celery:app"`, func(value any) bool {
			s.celery = at[string](value)
			return celeryApp.MatchString(s.celery)
		}},
		"django": {`a settings module, such as "shop.settings", or false`, func(value any) bool {
			s.django, s.noDjango = at[string](value), value == false
			return s.noDjango || moduleName.MatchString(s.django) && !strings.HasSuffix(s.django, ".py")
		}},
		"concurrency": {fmt.Sprintf("a whole number from 1 to %d", maxConcurrency), func(value any) bool {
			s.concurrency = int(min(at[int64](value), maxConcurrency+1))
			return s.concurrency >= 1 && s.concurrency <= maxConcurrency
		}},
		"modules":      {`names of modules, such as ["shop.tasks"]`, list(&s.modules, moduleName.MatchString)},
		"path":         {`folders in the project, such as ["src"]`, list(&s.path, isInside)},
		"requirements": {`files in the project, such as ["requirements/prod.txt"]`, list(&s.requirements, isInside)},
		"extras":       {`names of extras, such as ["postgres"]`, list(&s.extras, isName)},
		"groups":       {`names of dependency groups, such as ["main"]`, list(&s.groups, isName)},
		"env":          {`a table of strings, such as {TZ = "UTC", DEBUG = "0"}`, s.setEnv},
		"priorities": {`"redis" or "rabbitmq"`, func(value any) bool {
			s.priorities = at[string](value)
			return s.priorities != ""
		}},
		"queues": {`a table, such as {video = {gpu = "yes"}}`, func(value any) bool {
			s.queues = at[map[string]any](value)
			return s.queues != nil
		}},
	}
}

func (s *settings) setEnv(value any) bool {
	table, ok := value.(map[string]any)
	s.env = map[string]string{}
	for name, value := range table {
		text, isText := value.(string)
		s.env[name], ok = text, ok && isText && !strings.Contains(text, "\x00")
	}
	return ok
}

// readSettings reads [tool.pytasks], and then the options.
func readSettings(table map[string]any, o *Options) (s settings, err error) {
	keys := s.keys()
	for _, name := range slices.Sorted(maps.Keys(table)) {
		k, ok := keys[name]
		if !ok {
			return s, fmt.Errorf("%s: [tool.pytasks] has no option %q%s", pyprojectFile, name,
				typo.Hint(name, slices.Sorted(maps.Keys(keys))))
		}
		if !k.set(table[name]) {
			return s, fmt.Errorf("%s: %s under [tool.pytasks]: use %s", pyprojectFile, name, k.use)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(s.env)) {
		if err := taskpacks.CheckEnvName(name); err != nil {
			return s, fmt.Errorf("%s: env under [tool.pytasks]: %w", pyprojectFile, err)
		}
	}
	flags := o.asTable()
	for _, name := range slices.Sorted(maps.Keys(flags)) {
		if k := keys[name]; !k.set(flags[name]) {
			return s, fmt.Errorf("--%s %v: use %s", name, flags[name], k.use)
		}
	}
	return s, nil
}

// asTable returns the options that are set, as they would be under [tool.pytasks].
func (o *Options) asTable() map[string]any {
	table := map[string]any{"celery": o.Celery, "django": o.Django, "concurrency": int64(o.Concurrency)}
	table["environment"] = o.Environment
	maps.DeleteFunc(table, func(_ string, value any) bool { return value == "" || value == int64(0) })
	if o.Django == "false" {
		table["django"] = false
	}
	for name, texts := range map[string][]string{"extras": o.Extras, "groups": o.Groups, "requirements": o.Requirements} {
		if texts != nil {
			items := []any{}
			for _, text := range texts {
				items = append(items, text)
			}
			table[name] = items
		}
	}
	return table
}
