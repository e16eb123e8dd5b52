package taskpacks

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/textfile"
)

// ManifestFile is the file in a pack's folder that describes the pack. It is optional for Python
// packs.
const ManifestFile = "package.json"

// The kinds of packs that are installed from a folder.
const (
	PackPython  = "python"
	PackCommand = "command"
	PackWASM    = "wasm"
)

// scriptVersion is the version of all scripts that clients send to run them.
const scriptVersion = "script"

// IsScript reports whether a release is a script that a client sent.
func IsScript(release string) bool { return strings.HasPrefix(release, scriptVersion+"+") }

// maxManifest limits the size of a manifest, in bytes.
const maxManifest = 1 << 20

// maxText limits names and versions, in bytes.
const maxText = 64

// identifier matches the names that packs, tasks and params can have.
var identifier = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// Manifest holds the contents of package.json.
type Manifest struct {
	Name        string `json:"name"`    // letters, digits and underscores; default: the folder's name
	Version     string `json:"version"` // letters, digits and . _ + -; default "0"
	Author      string `json:"author,omitempty"`
	Description string `json:"description,omitempty"`
	License     string `json:"license,omitempty"`

	Kind string `json:"kind,omitempty"` // one of the kinds above; default "python"

	// Script is the file of a script that a client sends, with / between folders. Its tasks are those
	// of the module main, whatever the name of the file. If the manifest also has a version, the script is
	// installed like other packs: it stays, and its schedules work.
	Script string `json:"script,omitempty"`

	// Calls means that a script also serves calls of any of its functions, as "<pack>.call.<function>". Such a
	// script needs no tasks, and runs only for callers who name its release. In the file, it is "calls": true.
	// A command pack without tasks can have it too: it runs any command, and counts as a script.
	Calls bool `json:"-"`

	// Tasks are the tasks of a command or WASM pack by their short names: "sum" is the func
	// "<pack>.main.sum". Python packs define their tasks in code.
	Tasks map[string]TaskManifest `json:"tasks,omitempty"`

	// Application is nil unless the pack is an application. Then package.json belongs to the project, and is not read.
	Application *Application `json:"-"`

	// See CheckInstall.
	rewritten bool
	garbled   error

	hasNPMValues bool // see NeedsLevel4
}

// CheckInstall returns an error if a cluster should not accept a new pack with this manifest. Each node
// reads the manifest from the pack's archive, and nodes below cluster level 3 know fewer encodings and
// spellings. ReadManifest does not make these checks, so that installed packs always load.
func (m *Manifest) CheckInstall(hasLevel3 bool) error {
	if m.garbled != nil {
		return fmt.Errorf("%s: %w", ManifestFile, m.garbled)
	}
	if m.Application != nil && !hasLevel3 {
		return errors.New("older nodes cannot run applications; finish the upgrade of the cluster")
	}
	if m.rewritten && !hasLevel3 {
		return fmt.Errorf("%s: older nodes cannot read this file; finish the upgrade of the cluster, or save it as "+
			`UTF-8 without a byte order mark, with options such as "24h", "512MiB", 0.5 and true`, ManifestFile)
	}
	for _, task := range m.Tasks {
		if task.Cache != "" && !hasLevel3 {
			return fmt.Errorf("%s: older nodes do not know the option cache; finish the upgrade of the cluster", ManifestFile)
		}
		switch {
		case !task.hasFiles():
		case m.Kind == PackWASM:
			return fmt.Errorf("%s: a WASM module cannot take or return files; use a command or Python pack", ManifestFile)
		case !hasLevel3:
			return fmt.Errorf("%s: older nodes cannot pass files to commands; finish the upgrade of the cluster", ManifestFile)
		}
	}
	return nil
}

// hasFiles reports whether a task declares files in its params or its result.
func (t *TaskManifest) hasFiles() bool {
	isFile := func(text string) bool {
		typ, err := ParseType(text)
		return err == nil && typ.hasFile()
	}
	return t.Output == "file" || t.Output == "files" || isFile(t.Returns) ||
		slices.ContainsFunc(t.Params, func(p ParamManifest) bool { return isFile(p.Type) })
}

func (t Type) hasFile() bool {
	return t.Kind == KindFile || t.Of != nil && t.Of.hasFile() || slices.ContainsFunc(t.AnyOf, Type.hasFile)
}

// ParamManifest is one parameter of a TaskManifest.
type ParamManifest struct {
	Name    string          `json:"name"`
	Type    string          `json:"type"`              // in the format of ParseType: "int", "list[float]", "str | None"
	Default json.RawMessage `json:"default,omitempty"` // makes the param optional, and so does the type "T | None"
}

// ReadManifest reads the manifest of the pack in dir. If name is not empty, it replaces the name in
// the manifest. If neither is set, the pack is named fallback. Without a manifest, or with an empty
// one, the pack is a Python pack.
func ReadManifest(dir, name, fallback string) (*Manifest, error) {
	m, err := readApplication(dir)
	if m == nil && err == nil {
		m, err = readPackageJSON(dir)
	}
	if err != nil {
		return nil, err
	}
	switch {
	case name != "":
		m.Name = name
	case m.Name == "":
		m.Name = fallback
	}
	if m.Script != "" || m.Calls {
		m.Version = cmp.Or(m.Version, scriptVersion)
	}
	m.Version = cmp.Or(m.Version, "0")
	m.Kind = cmp.Or(m.Kind, PackPython)
	return m, m.validate()
}

func readPackageJSON(dir string) (*Manifest, error) {
	m := &Manifest{}
	text, err := readFile(filepath.Join(dir, ManifestFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", ManifestFile, err)
	}
	if err := m.read(text); err != nil {
		return nil, fmt.Errorf("%s: %w", ManifestFile, err)
	}
	return m, nil
}

// read parses a manifest. It ignores unknown fields, because other programs may use them, but not
// inside the tasks, where an unknown field is a mistake.
func (m *Manifest) read(file []byte) error {
	text, err := textfile.Decode(file)
	if err != nil {
		if !json.Valid(file) {
			return err
		}
		text, m.garbled = file, err
	}
	if len(bytes.TrimSpace(text)) == 0 {
		m.rewritten = !bytes.Equal(text, file)
		return nil
	}
	if err := textfile.CheckJSON(text); err != nil {
		return err
	}
	text = normalManifest(text)
	m.rewritten = !bytes.Equal(text, file)
	text = m.withoutNPM(text)
	if err := json.Unmarshal(text, m); err != nil {
		return jsonError(text, err)
	}
	var raw struct {
		Tasks json.RawMessage `json:"tasks"`
		Calls json.RawMessage `json:"calls"` // other programs may use this key for other values
	}
	if err := json.Unmarshal(text, &raw); err != nil {
		return err
	}
	m.Calls = string(raw.Calls) == "true" && cmp.Or(m.Version, scriptVersion) == scriptVersion &&
		(m.Script != "" || m.Kind == PackCommand && len(m.Tasks) == 0)
	if raw.Tasks == nil {
		return nil
	}
	strict := json.NewDecoder(bytes.NewReader(raw.Tasks))
	strict.DisallowUnknownFields()
	if err := strict.Decode(&map[string]TaskManifest{}); err != nil {
		return fmt.Errorf("tasks: %s: pytasks does not know this field", strings.TrimPrefix(err.Error(), "json: "))
	}
	return nil
}

// jsonError adds the line, and the expected type, to an error from encoding/json.
func jsonError(text []byte, err error) error {
	if wrong, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return fmt.Errorf("line %d: %q must be a %s, not %s",
			lineOf(text, wrong.Offset), strings.Replace(wrong.Field, ".Resources.", ".", 1), jsonKind(wrong.Type), wrong.Value)
	}
	return err
}

func lineOf(text []byte, offset int64) int {
	return 1 + bytes.Count(text[:min(offset, int64(len(text)))], []byte("\n"))
}

func jsonKind(t reflect.Type) string {
	switch t.Kind() {
	case reflect.String:
		return "text in quotes"
	case reflect.Int, reflect.Int64:
		return "whole number"
	case reflect.Float64:
		return "number"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice:
		return "list"
	}
	return "JSON object"
}

func readFile(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if info.Size() > maxManifest {
		return nil, fmt.Errorf("the file has %d bytes, but the limit is %d", info.Size(), maxManifest)
	}
	return os.ReadFile(path)
}

// Specs returns the signatures of the manifest's tasks, sorted by name. The task "sum" of the pack
// "math" is the func "math.main.sum". If there are problems, the error describes the first one to
// the author.
func (m *Manifest) Specs() ([]Spec, error) {
	specs := make([]Spec, 0, len(m.Tasks))
	for _, short := range slices.Sorted(maps.Keys(m.Tasks)) {
		if err := CheckName("task", short); err != nil {
			return nil, fmt.Errorf("pack %s: %w", m.Name, err)
		}
		task := m.Tasks[short]
		spec, err := task.spec(m.Name + ".main." + short)
		if err != nil {
			return nil, fmt.Errorf("pack %s: task %s: %w", m.Name, short, err)
		}
		specs = append(specs, spec)
	}
	return specs, nil
}

func (t *TaskManifest) spec(name string) (Spec, error) {
	spec := Spec{Name: name, Params: []Param{}, Doc: t.Doc}
	if err := checkSecrets(t.Secrets); err != nil {
		return spec, err
	}
	if t.MaxAttempts < 0 {
		return spec, fmt.Errorf("max_attempts %d: use 1 or more, or leave it out", t.MaxAttempts)
	}
	for _, reason := range t.RetryOn {
		if !slices.Contains(RetryReasons(), reason) {
			return spec, fmt.Errorf("retry_on %q: use any of %s", reason, strings.Join(RetryReasons(), ", "))
		}
	}
	if err := cmp.Or(t.Resources.Validate(), t.setOptions(&spec), spec.validateService()); err != nil {
		return spec, err
	}
	returns := t.Returns
	if returns == "" && t.Output == "text" {
		returns = "str"
	}
	if returns != "" {
		result, err := ParseType(returns)
		if err != nil {
			return spec, fmt.Errorf("returns: %w", err)
		}
		spec.Returns = known(result)
	}
	for _, pm := range t.Params {
		p, err := pm.param()
		if err != nil {
			return spec, err
		}
		if slices.ContainsFunc(spec.Params, func(other Param) bool { return other.Name == p.Name }) {
			return spec, fmt.Errorf("two params are named %s; rename one", p.Name)
		}
		spec.Params = append(spec.Params, p)
	}
	return spec, nil
}

func (pm *ParamManifest) param() (Param, error) {
	if err := CheckName("param", pm.Name); err != nil {
		return Param{}, err
	}
	if pm.Type == "" {
		return Param{}, fmt.Errorf("param %s has no type: add one such as \"type\": \"int\", or \"type\": \"Any\"", pm.Name)
	}
	t, err := ParseType(pm.Type)
	if err != nil {
		return Param{}, fmt.Errorf("param %s: %w", pm.Name, err)
	}
	p := Param{Name: pm.Name, Type: t, Required: pm.Default == nil && t.Kind != KindOptional, Default: pm.Default}
	if pm.Default != nil && t.check(pm.Default) != nil {
		return Param{}, fmt.Errorf("param %s: the default %s does not fit the type %s", pm.Name, pm.Default, pm.Type)
	}
	return p, nil
}

// validate describes the first problem to the pack's author.
func (m *Manifest) validate() error {
	if err := CheckName("pack", m.Name); err != nil {
		return err
	}
	switch {
	case len(m.Version) > maxText || !versionText.MatchString(m.Version):
		return fmt.Errorf("pack %s: version %q: use at most %d letters, digits and . _ + -", m.Name, m.Version, maxText)
	case m.Kind != PackPython && m.Kind != PackCommand && m.Kind != PackWASM:
		return fmt.Errorf("pack %s: kind %q: use %q, %q or %q", m.Name, m.Kind, PackPython, PackCommand, PackWASM)
	case m.Version == scriptVersion && m.Script == "" && !m.Calls:
		return fmt.Errorf("pack %s: only scripts have the version %q; use another one", m.Name, m.Version)
	case m.Script != "" && (m.Kind != PackPython || !filepath.IsLocal(m.Script) || path.Ext(m.Script) != ".py"):
		return fmt.Errorf("pack %s: script %q: use the path of a Python file in the pack", m.Name, m.Script)
	case m.Kind != PackPython && len(m.Tasks) == 0 && !m.Calls:
		return fmt.Errorf("pack %s: a pack of kind %q must list its tasks in %s", m.Name, m.Kind, ManifestFile)
	}
	return nil
}

// CheckName returns an error unless name is a valid name for a pack, a task in a manifest or a
// param. what says which of these it is.
func CheckName(what, name string) error {
	if identifier.MatchString(name) && len(name) <= maxText {
		return nil
	}
	return fmt.Errorf("%s %.80q: use a name of at most %d letters, digits and underscores "+
		"that does not begin with a digit%s",
		what, name, maxText, suggestName(name))
}

// suggestName returns ", such as NAME" with a valid name that looks like name, or "".
func suggestName(name string) string {
	if len(name) > maxText*utf8.UTFMax {
		return "" // too long in any case
	}
	plain := toIdentifier(name)
	if len(plain) > maxText || strings.Trim(plain, "_") == "" {
		return ""
	}
	return ", such as " + plain
}

// toIdentifier replaces the characters that a name cannot have with underscores, and puts one before a leading digit.
func toIdentifier(text string) string {
	if text != "" && text[0] >= '0' && text[0] <= '9' {
		text = "_" + text
	}
	return notInIdentifier.ReplaceAllString(text, "_")
}

var notInIdentifier = regexp.MustCompile(`[^A-Za-z0-9_]`)

var versionText = regexp.MustCompile(`^[A-Za-z0-9._+-]+$`)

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

// npmKeys are keys of npm's package.json that mean nothing to us.
var npmKeys = []string{
	"dependencies", "devDependencies", "peerDependencies", "optionalDependencies", "scripts", "private", "main", "type",
	"exports", "bin", "workspaces", "engines", "packageManager", "browserslist", "repository",
}

// NeedsLevel4 reports whether the manifest has values of npm that nodes below cluster level 4 refuse.
func (m *Manifest) NeedsLevel4() bool { return m.hasNPMValues }

// withoutNPM returns a package.json that belongs to npm without the values that only npm allows, such as the name
// "@shop/web". It keeps those that we allow too, because installed packs have their names from them.
func (m *Manifest) withoutNPM(text []byte) []byte {
	var fields map[string]json.RawMessage
	if json.Unmarshal(text, &fields) != nil {
		return text
	}
	has := func(key string) bool { return fields[key] != nil }
	if !slices.ContainsFunc(npmKeys, has) && !strings.HasPrefix(string(fields["name"]), `"@`) {
		return text
	}
	return rawjson.Replace(text, func(key string, value []byte) []byte {
		raw, fits := rawjson.Text(value)
		switch key {
		case "name":
			fits = fits && CheckName("pack", string(raw)) == nil
		case "version":
			fits = fits && len(raw) <= maxText && versionText.Match(raw)
		case "author", "license", "description":
		case "tasks":
			fits = has("kind")
		default:
			fits = true
		}
		if fits || string(value) == "null" {
			return value
		}
		m.hasNPMValues = m.hasNPMValues || key != "name"                                 // nodes get the name from the log
		return []byte("null" + strings.Repeat("\n", strings.Count(string(value), "\n"))) // errors name lines
	})
}

// NameOf returns a valid pack name for the top folder of an archive. It removes the branch that
// code hosts append: "physicsjs-master" becomes "physicsjs". "01-load" becomes "_01_load".
func NameOf(folder string) string {
	for _, suffix := range []string{"-master", "-main"} {
		folder = strings.TrimSuffix(folder, suffix)
	}
	return toIdentifier(folder)
}

// RequirementsWarning begins the warnings about requirements that a node does not follow. Clients
// also show these for scripts.
const RequirementsWarning = "requirements: "
