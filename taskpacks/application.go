package taskpacks

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
)

// The archive of an application has a folder that says what was found out when the project was packed. Nodes
// read only this folder, so they agree about an application whatever their version.
const (
	ApplicationDir          = ".pytasks-application"
	ApplicationFile         = ApplicationDir + "/manifest.json" // an Application
	ApplicationRequirements = ApplicationDir + "/requirements.txt"
	ApplicationConstraints  = ApplicationDir + "/constraints.txt"
)

// Application describes a Python project that is installed as it is. Its tasks keep the real names of their
// modules, and get all variables of the pack. The runner receives this JSON as the options of the pack.
type Application struct {
	Name           string `json:"name,omitempty"` // "" if the project has none
	Version        string `json:"version,omitempty"`
	Description    string `json:"description,omitempty"`
	RequiresPython string `json:"requires_python,omitempty"` // such as ">=3.11"

	Path    []string `json:"path"`              // the folders for sys.path, with /; "." is the top
	Modules []string `json:"modules,omitempty"` // imported to find the functions with @task
	Celery  string   `json:"celery,omitempty"`  // such as "shop.celery:app"
	Django  string   `json:"django,omitempty"`  // the settings module

	Concurrency int               `json:"concurrency,omitempty"` // the default of its tasks; 0 means none
	Env         map[string]string `json:"env,omitempty"`         // the pack's variables win over these
	Queues      map[string]any    `json:"queues,omitempty"`      // for the Celery adapter, which checks it
	Priorities  string            `json:"priorities,omitempty"`  // likewise
}

// readApplication returns the manifest of the application in dir, or nil if dir has another kind of pack.
func readApplication(dir string) (*Manifest, error) {
	text, err := readFile(filepath.Join(dir, ApplicationFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	app := &Application{}
	if err == nil {
		err = json.Unmarshal(text, app)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", ApplicationFile, err)
	}
	return &Manifest{Name: app.Name, Version: app.Version, Description: app.Description, Application: app}, nil
}
