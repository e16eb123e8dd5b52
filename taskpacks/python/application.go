package python

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks"
)

// Systems limit the size of each variable of a process, and of all together.
const (
	maxOptions  = 120 << 10 // bytes of an application's options, as JSON
	maxStartEnv = 512 << 10 // bytes of its variables
)

// application is what a Pack needs to start the processes of a taskpacks.Application.
type application struct {
	options   string // the variable that runner/packs/application.py reads
	defaults  []string
	variables func() ([]string, error) // may be nil
}

// newApplication returns nil if the pack is not an application.
func newApplication(o *Options, base interpreter) (*application, error) {
	if o.Manifest.Application == nil {
		return nil, nil
	}
	app := *o.Manifest.Application
	if err := base.satisfies("the project", app.RequiresPython); err != nil {
		return nil, err
	}
	app.Name = o.Manifest.Name
	options, err := json.Marshal(app)
	if err != nil {
		return nil, fmt.Errorf("encode the options of the application: %w", err)
	}
	if len(options) > maxOptions {
		return nil, fmt.Errorf("the options and the names of the modules with tasks have %d bytes, but the limit is %d",
			len(options), maxOptions)
	}
	a := &application{options: "_PYTASKS_APPLICATION=" + string(options), variables: o.Variables}
	for _, name := range slices.Sorted(maps.Keys(app.Env)) {
		if err := taskpacks.CheckEnvName(name); err != nil {
			return nil, err
		}
		a.defaults = append(a.defaults, name+"="+app.Env[name])
	}
	return a, nil
}

// startEnv returns the variables that a process has before it imports the application. a may be nil.
func (a *application) startEnv() ([]string, error) {
	if a == nil {
		return nil, nil
	}
	if a.variables == nil {
		return a.defaults, nil
	}
	variables, err := a.variables()
	if err != nil {
		return nil, err
	}
	env := slices.DeleteFunc(slices.Clone(a.defaults), func(variable string) bool {
		start := variable[:strings.IndexByte(variable, '=')+1]
		return slices.ContainsFunc(variables, func(other string) bool { return strings.HasPrefix(other, start) })
	})
	env = append(env, variables...)
	size := 0
	for _, variable := range env {
		size += len(variable)
	}
	if size > maxStartEnv {
		return nil, taskpacks.Permanent(fmt.Errorf("the variables of the pack have %d bytes, but the limit is %d; "+
			"remove some with `pytasks env rm`", size, maxStartEnv))
	}
	return env, nil
}

// missingVariable matches how os.environ, Django and the usual libraries for settings report a missing variable.
var missingVariable = regexp.MustCompile(`^KeyError: '[A-Z][A-Z0-9_]*'$|(?i:environment variable|envvar)|` +
	`^ImproperlyConfigured: .*must not be empty|^ValidationError: .* for \w*Settings`)

// applicationHint returns the end of the message for an application that cannot be imported.
func applicationHint(e *ImportError) string {
	switch {
	case e.Type == "ModuleNotFoundError":
		return "; if it is a package, add it to the dependencies in pyproject.toml or to " + requirementsFile +
			"; if it is a file of the project, check that .gitignore does not list it"
	case strings.HasPrefix(e.Message, "Unable to configure handler"):
		return "; if it writes to a file, note that tasks cannot write to the project's folders: use " +
			"logging.StreamHandler, whose output goes to the log of each task"
	case missingVariable.MatchString(e.Type+": "+e.Message) && !strings.Contains(e.Message, "pytasks env set"):
		return "; to set variables, use `pytasks env set NAME --pack PACK` or `pytasks env import .env --pack PACK`"
	}
	return ""
}
