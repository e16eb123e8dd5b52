package python

import (
	"archive/zip"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/BurntSushi/toml"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/internal/pep440"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/internal/tomlfile"
	"pytasks/taskpacks/python/client"
	"pytasks/taskpacks/textfile"
)

var lineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n")

// packRequirements are the requirements file of a pack, and the files of the pack that it includes.
type packRequirements struct {
	others []string            // the lines of the first file that are not about the client
	all    []string            // the same of all files
	client []clientRequirement // from all files

	// cleaned has the text that installers get instead of a file, by its path in the pack. It lacks
	// the lines about the client and the option -e, and is UTF-8. Other lines keep their numbers.
	cleaned map[string]string
	texts   map[string]string // the same for all files, including those that need no change
}

// readRequirements reads the requirements of the pack in dir, which are in file. It may have none. A nil budget sets
// no limits.
func readRequirements(dir, file string, budget *pep508.Budget) (packRequirements, error) {
	p := packRequirements{cleaned: map[string]string{}, texts: map[string]string{}}
	files := []string{file}
	for i := 0; i < len(files); i++ {
		data, lines, err := budget.ReadFile(filepath.Join(dir, files[i]))
		if errors.Is(err, textfile.ErrLimit) {
			return p, fmt.Errorf("%s: %w", files[i], err)
		}
		if errors.Is(err, fs.ErrNotExist) || err != nil && i > 0 { // the installer reports an included file
			continue
		}
		if err != nil {
			return p, fmt.Errorf("read the requirements: %w", err)
		}
		others := p.add(files[i], data, lines)
		if p.all = append(p.all, others...); i == 0 {
			p.others = others
		}
		for _, line := range lines {
			if file := includedFile(files[i], line.Text); file != "" && !slices.Contains(files, file) {
				files = append(files, file)
			}
		}
	}
	return p, nil
}

// add fills p.client and p.cleaned for one file. It returns the lines that are left in it.
func (p *packRequirements) add(file string, data []byte, lines []pep508.Line) (others []string) {
	var text strings.Builder
	at, hasEditable := 1, false
	for _, line := range lines {
		if required, ok := parseClientRequirement(line.Text, line.Above); ok {
			required.source = file
			p.client = append(p.client, required)
			continue
		}
		copied := pep508.WithoutEditable(line.Text)
		hasEditable = hasEditable || copied != line.Text
		text.WriteString(strings.Repeat("\n", line.Number-at) + copied)
		at, others = line.Number, append(others, line.Text)
	}
	// Editors and shells save files in encodings that pip or uv refuse.
	plain := utf8.Valid(data) && !textfile.IsWide(data) && !strings.Contains(string(data), textfile.Mark)
	p.texts[file] = text.String() + "\n"
	if hasEditable || len(others) < len(lines) || !plain && utf8.ValidString(text.String()) {
		p.cleaned[file] = p.texts[file]
	}
	return others
}

// includedFile returns the path in the pack of the file that a line of another file includes, or "".
func includedFile(from, line string) string {
	name, _ := pep508.Included(line)
	if name == "" {
		return ""
	}
	path := filepath.Join(filepath.Dir(from), name)
	if filepath.IsAbs(name) || strings.Contains(name, "://") || !filepath.IsLocal(path) {
		return ""
	}
	return path
}

// requirements returns the lines of a requirements file, without comments and empty lines. They go
// into the key of an environment: any change here makes nodes build their environments again.
func requirements(path string) ([]string, error) {
	text, err := textfile.ReadASCII(path) // "pip freeze >" in PowerShell writes UTF-16
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the requirements: %w", err)
	}
	var lines []string
	for line := range strings.Lines(strings.ReplaceAll(string(text), "\r", "\n")) {
		line, _, _ = strings.Cut(line, " #")
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines, nil
}

// namesFile reports whether a line of a requirements file may name a file or folder in the pack,
// such as "./lib" or "-r more.txt". If it wrongly returns true, the pack only shares its
// environment less often.
func namesFile(line string) bool {
	switch {
	case strings.Contains(line, "file:"):
		return true
	case strings.Contains(line, "://"):
		return false
	case line[0] == '-', line[0] == '.', strings.Contains(line, "/"):
		return true
	}
	return archivePattern.MatchString(line)
}

var archivePattern = regexp.MustCompile(`\.(whl|zip|gz|tgz|bz2|xz|tar)($|[\s;\[])`)

// metadata is what a script says about itself in a comment, as PEP 723 defines it:
//
//	# /// script
//	# dependencies = ["numpy>=2"]
//	# requires-python = ">=3.11"
//	# ///
type metadata struct {
	Dependencies   []string `toml:"dependencies"`
	RequiresPython string   `toml:"requires-python"`
	Tool           any      `toml:"tool"`
}

const (
	headerStart, headerEnd = "# /// script", "# ///"
	maxHeaderEnds          = 100 // how many lines of a header may look like its end
)

// readMetadata returns the metadata of a script. It is empty if the script has none. The client's
// _source/header.py finds the same block. isLimited refuses a script beyond the limits.
func readMetadata(file string, isLimited bool) (m metadata, err error) {
	limit := int64(math.MaxInt64)
	if isLimited {
		limit = maxScriptSize
	}
	source, err := textfile.ReadAtMost(file, limit)
	if err != nil {
		return m, fmt.Errorf("read the script: %w", err)
	}
	source = textfile.DecodeASCII(source) // Python also runs files in other encodings than UTF-8
	if m, err = parseMetadata(string(source), isLimited); err != nil {
		return m, fmt.Errorf("%s: %w", filepath.Base(file), err)
	}
	return m, nil
}

func parseMetadata(source string, isLimited bool) (m metadata, err error) {
	if !strings.Contains(source, headerStart) {
		return m, nil
	}
	source = lineEnds.Replace(strings.ToValidUTF8(source, "?"))
	if isLimited && strings.Count(source, "\n") > maxScriptLines {
		return m, textfile.Limitf("a script with a header has more than %d lines", maxScriptLines)
	}
	lines, found := strings.Split(source, "\n"), false
	for start := 0; start < len(lines); start++ {
		if strings.TrimRight(lines[start], " \t") != headerStart {
			continue
		}
		block, end, err := readBlock(lines, start, isLimited)
		switch {
		case err != nil:
			return m, err
		case block != nil && found:
			return m, fmt.Errorf("line %d: the script has two blocks that begin with %s; join them", start+1, headerStart)
		case block != nil:
			m, found = *block, true
		}
		start = end
	}
	return m, nil
}

// readBlock reads the block that begins at lines[start], and returns the index of its last line. The
// block is nil if it has no end.
func readBlock(lines []string, start int, isLimited bool) (block *metadata, end int, problem error) {
	var text strings.Builder
	ends := 0
	for end = start + 1; end < len(lines) && (lines[end] == "#" || strings.HasPrefix(lines[end], "# ")); end++ {
		// A string of several lines may contain what looks like the end.
		if strings.TrimRight(lines[end], " \t") == headerEnd && ends < maxHeaderEnds {
			if isLimited && text.Len()+2*(end-start) > maxHeader { // with each "# "
				return nil, end, textfile.Limitf("the header has more than %d KiB", maxHeader>>10)
			} else if err := tomlfile.Check([]byte(text.String())); isLimited && err != nil {
				return nil, end, fmt.Errorf("in the header: %w", err)
			}
			block, ends = new(metadata), ends+1
			_, err := toml.Decode(text.String(), block)
			if err == nil {
				return block, end, nil
			}
			problem = cmp.Or(problem, headerError(err, start+1))
		}
		text.WriteString(lines[end][min(2, len(lines[end])):] + "\n")
	}
	return nil, end - 1, problem
}

// tomlLine matches the line number at the start of the library's errors.
var tomlLine = regexp.MustCompile(`^toml: line (\d+):? ?`)

// headerError changes the line in a TOML error to that of the script. The header begins at line first.
func headerError(err error, first int) error {
	cause, line := err.Error(), 0
	if m := tomlLine.FindStringSubmatch(cause); m != nil {
		line, _ = strconv.Atoi(m[1])
		cause = cause[len(m[0]):]
	}
	return fmt.Errorf("line %d: the block that begins with %s is not valid: %s", first+line, headerStart, cause)
}

// applyMetadata does what the metadata of a script says: it checks the version of Python, and writes the
// dependencies into a requirements file.
func applyMetadata(o *Options, base interpreter) error {
	m, err := readMetadata(filepath.Join(o.Dir, filepath.FromSlash(o.Manifest.Script)), false)
	if err == nil {
		err = base.satisfies(o.Manifest.Script, m.RequiresPython)
	}
	if err != nil || len(m.Dependencies) == 0 {
		return err
	}
	text := strings.Join(m.Dependencies, "\n") + "\n"
	if err := writePublic(filepath.Join(o.Dir, requirementsFile), []byte(text)); err != nil {
		return fmt.Errorf("write the dependencies of the script: %w", err)
	}
	return nil
}

// satisfies returns an error unless this Python has the version that a script or a project requires.
func (i *interpreter) satisfies(who, versions string) error {
	if ok, err := pep440.Matches(i.Version, versions); err != nil {
		return fmt.Errorf("%s: requires-python %q: use versions such as \">=3.11\"", who, versions)
	} else if !ok {
		return fmt.Errorf("%w: %s requires Python %s, and this node has %s; send the code with a Python that fits, "+
			"or install one on the node",
			taskpacks.ErrNotEligible, who, versions, i.Version)
	}
	return nil
}

// Nodes bring the client, and on the public index the name pytasks belongs to another project. So
// installers must never look for it. DECISIONS.md describes how this file and installer.py do that.

// clientFile, in an environment, lists the requirements on the client that the installation came
// across. Each line has their source, a tab and the requirement.
const clientFile = "client.txt"

// clientNames are the normalized names of the client's distributions.
var clientNames = []string{"pytasks", "pytasks-cluster"}

const clientName = `pytasks(?:[-_.]+cluster)?`

var (
	// clientByVersion matches a name with optional extras, versions, markers and options.
	clientByVersion = regexp.MustCompile(`(?i)^(` + clientName + `)\s*(?:\[[^\]]*\])?` +
		`\s*\(?\s*([<>=!~][^;)]*?)?\s*\)?\s*(?:;.*|\s--.*)?$`)
	// clientByLocation matches "name @ URL", "URL#egg=name" and the file of a wheel.
	clientByLocation = regexp.MustCompile(`(?i)^(?:(?:-e|--editable)[\s=]*)?(?:` +
		`(` + clientName + `)\s*(?:\[[^\]]*\])?\s*@` +
		`|[^-\s]\S*[#&]egg=(` + clientName + `)(?:$|[\s&\[;])` +
		`|(?:[^-\s]\S*/)?(` + clientName + `)-\d[^/\s]*\.whl(?:$|[\s#\[;]))`)
	// editableClient matches the comment that pip freeze writes above "-e FOLDER".
	editableClient = regexp.MustCompile(`(?i)^# Editable .*\((` + clientName + `)==`)
)

// clientRequirement is a requirement on the client.
type clientRequirement struct {
	source   string // such as "requirements.txt" or "the package shapes"
	name     string // as it is written
	versions string // such as ">=1,<2"; empty for any version, a URL or a path
}

// parseClientRequirement reports whether a requirement is about the client. above is the comment
// above it.
func parseClientRequirement(text, above string) (clientRequirement, bool) {
	if m := clientByVersion.FindStringSubmatch(text); m != nil {
		return clientRequirement{name: m[1], versions: m[2]}, true
	}
	m := clientByLocation.FindStringSubmatch(text)
	if m == nil && strings.HasPrefix(text, "-e") {
		m = editableClient.FindStringSubmatch(above)
	}
	if m == nil {
		return clientRequirement{}, false
	}
	return clientRequirement{name: strings.Join(m[1:], "")}, true
}

func isClient(requirement string) bool {
	_, ok := parseClientRequirement(requirement, "")
	return ok
}

// readClientFile returns what the clientFile of an environment lists.
func readClientFile(env *os.Root) (all []clientRequirement) {
	text, _ := env.ReadFile(clientFile) // most environments have none
	for line := range strings.Lines(string(text)) {
		source, requirement, _ := strings.Cut(strings.TrimSpace(line), "\t")
		if required, ok := parseClientRequirement(requirement, ""); ok {
			required.source = source
			all = append(all, required)
		}
	}
	return all
}

// clientWarnings returns a warning for each requirement whose versions exclude the node's client. A
// URL or a path only says where the author's own client comes from.
func clientWarnings(all []clientRequirement) (warnings []string) {
	version := client.PackageVersion()
	for _, c := range all {
		if ok, _ := pep440.Matches(version, c.versions); ok {
			continue
		}
		text := fmt.Sprintf("%s asks for %s%s, but tasks always use the client of their node, which is %s here; "+
			"allow that version, or run nodes of the version that you need", c.source, c.name, c.versions, version)
		if !slices.Contains(warnings, text) {
			warnings = append(warnings, text)
		}
	}
	return warnings
}

// writeClientRules writes two files for installers into dir, and returns their URLs. The overrides
// make uv ignore the client. The constraints point to wheels of the node's client, for packages
// that need it to be built: overrides do not apply there.
func writeClientRules(dir string) (overrides, constraints string, err error) {
	var located []byte
	for _, name := range clientNames {
		file, content, err := client.PlainWheel(name)
		if err != nil {
			return "", "", err
		}
		file = filepath.Join(dir, file)
		if err := writePublic(file, content); err != nil {
			return "", "", err
		}
		located = fmt.Appendf(located, "%s @ %s\n", name, fileURL(file))
	}
	overrides, constraints = filepath.Join(dir, overridesFile), filepath.Join(dir, "client-constraints.txt")
	if err := writePublic(overrides, []byte(overridesFor(nil))); err != nil {
		return "", "", err
	}
	return fileURL(overrides), fileURL(constraints), writePublic(constraints, located)
}

// overridesFor returns the overrides that make uv ignore the client and some other packages.
func overridesFor(names []string) string {
	const never = " ; python_version < '0'\n"
	return strings.Join(slices.Concat(clientNames, names), never) + never
}

const (
	maxScriptSize  = 64 << 20  // bytes
	maxScriptLines = 2_000_000 // of a script with a header
	maxHeader      = 256 << 10 // bytes
	maxWheelFiles  = 200_000   // of one wheel
	maxWheelBytes  = 64 << 20  // of the metadata of all wheels
	maxWheelLines  = 1_000_000 // of the same
)

// CheckNew returns an error if a file that Open or an installer reads is beyond a limit, or if nodes may install other
// packages than the author's own tool. Open does not check that, so that installed packs always load.
func CheckNew(dir string, m *taskpacks.Manifest) error {
	if taskpacks.BringsPackages(dir) { // its requirements do not count
		var err error
		if m.Script != "" {
			_, err = readMetadata(filepath.Join(dir, m.Script), true)
		}
		return cmp.Or(err, checkWheels(dir))
	}
	if m.Application != nil || m.Script == "" && project.HasAddedDependencies(dir) { // packing has applied the rule
		_, err := readRequirements(dir, taskpacks.ApplicationRequirements, &pep508.Budget{})
		_, otherErr := readRequirements(dir, taskpacks.ApplicationConstraints, &pep508.Budget{})
		return cmp.Or(err, otherErr, checkWheels(dir))
	}
	listed, err := readRequirements(dir, requirementsFile, &pep508.Budget{})
	var header metadata
	if err == nil && m.Script != "" {
		header, err = readMetadata(filepath.Join(dir, m.Script), true)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // which Open reports
		return err
	}
	var table map[string]any
	if len(header.Dependencies) > 0 { // they replace the requirements file
		listed.all, table = header.Dependencies, map[string]any{"tool": header.Tool}
	}
	_, err = project.CheckPack(dir, m.Script, listed.all, table)
	return cmp.Or(err, checkWheels(dir))
}

// readScriptLock returns nil unless a script has a lock file that changes what nodes install. It ignores a lock that
// CheckNew refuses, because a stored release may have one.
func readScriptLock(dir, script string) *project.Locked {
	if script == "" || !exists(filepath.Join(dir, script+".lock")) {
		return nil
	}
	header, _ := readMetadata(filepath.Join(dir, script), true)
	locked, _ := project.CheckPack(dir, script, header.Dependencies, map[string]any{"tool": header.Tool})
	return locked
}

// followLock applies the lock file of a script, unless an old release has chosen other versions for it.
func (r *recipe) followLock(script string) error {
	locked := readScriptLock(r.dir, script)
	if locked == nil {
		return nil
	}
	versions := map[string][]string{}
	for _, line := range locked.Constraints {
		pin, _ := pep508.Parse(line)
		versions[pin.Name] = append(versions[pin.Name], pin.Versions)
	}
	for _, line := range r.packages {
		name, version, _ := strings.Cut(line, "==")
		fits := func(pin string) bool { ok, _ := pep440.Matches(version, pin); return ok }
		if pins := versions[pep508.Normalize(name)]; pins != nil && !slices.ContainsFunc(pins, fits) {
			return nil
		}
	}
	r.constraints = locked.Constraints
	return writePublic(filepath.Join(r.dir, requirementsFile), []byte(strings.Join(locked.Requirements, "\n")+"\n"))
}

// CheckBelowLevel5 returns an error if nodes below cluster level 5 cannot install the packages of a new pack.
func CheckBelowLevel5(dir string, m *taskpacks.Manifest) error {
	lines, _ := requirements(filepath.Join(dir, taskpacks.ApplicationRequirements)) // Open reports an error
	for _, line := range lines {
		if name, _ := project.CutLibrary(line); name != "" {
			return fmt.Errorf("older nodes cannot install the dependency %s from its folder; finish the upgrade of the "+
				"cluster, or depend on a wheel of it", name)
		}
	}
	if !taskpacks.BringsPackages(dir) && readScriptLock(dir, m.Script) != nil {
		return fmt.Errorf("older nodes would ignore %s.lock; finish the upgrade of the cluster, pin all packages in the "+
			"dependencies, or set lock = false under [tool.pytasks]", m.Script)
	}
	return nil
}

// requiresDist matches a requirement in the metadata of a wheel, with the lines that continue it.
var requiresDist = regexp.MustCompile(`(?mi)^Requires-Dist:.*(\n[ \t].*)*`)

// checkWheels limits the metadata of the wheels in a pack. Installers read it into memory, and have no limits.
func checkWheels(dir string) error {
	var used wheelBudget
	return fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || path.Ext(name) != ".whl" {
			return nil
		}
		if err := used.add(filepath.Join(dir, name)); err != nil && !errors.Is(err, zip.ErrFormat) { // it may be unused
			return fmt.Errorf("%s: %w", name, err)
		}
		return nil
	})
}

// wheelBudget counts the files in the .dist-info folders of wheels.
type wheelBudget struct{ size, lines int }

func (b *wheelBudget) add(wheel string) error {
	f, err := os.Open(wheel)
	if err != nil {
		return err
	}
	defer f.Close()
	size, _ := f.Seek(0, io.SeekEnd)
	z, err := archive.OpenZip(f, size, maxWheelFiles)
	if err != nil {
		return err
	}
	for _, entry := range z.File {
		if ok, _ := path.Match("*.dist-info/*", entry.Name); !ok {
			continue
		}
		var text []byte
		r, err := entry.Open()
		if err == nil { // the size in the entry may be wrong
			text, err = io.ReadAll(io.LimitReader(r, maxWheelBytes+1))
		}
		if err != nil {
			return fmt.Errorf("%s is damaged: %v", entry.Name, err) // not zip.ErrFormat
		}
		b.size += len(text)
		b.lines += max(bytes.Count(text, []byte("\n")), bytes.Count(text, []byte("\r")))
		if b.size > maxWheelBytes || b.lines > maxWheelLines {
			return textfile.Limitf("the wheels have more than %d MiB or %d lines of metadata",
				maxWheelBytes>>20, maxWheelLines)
		}
		for _, requirement := range requiresDist.FindAll(text, -1) {
			if err := pep508.CheckSize(string(requirement)); err != nil {
				return err
			}
		}
	}
	return nil
}
