package python

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"

	"pytasks/taskpacks/textfile"
)

var (
	// sourceOptions of pip and uv say where packages come from.
	sourceOptions = []string{"index-url", "extra-index-url", "find-links", "no-index"}
	// uvSourceOptions are those that only uv has.
	uvSourceOptions = []string{"index", "default-index", "offline"}
	// pipAccessOptions say how pip reaches an index, and what it may take from there.
	pipAccessOptions = []string{"proxy", "cert", "client-cert", "trusted-host", "constraint"}
	// pathOptions of pip and uv may name files and folders that the installer reads.
	pathOptions = []string{
		"index-url", "extra-index-url", "find-links", "index", "url", "cert", "client-cert", "constraint",
		"build-constraint", "requirement",
	}
)

// settings are what the operator of the node has configured for pip and uv. An installer has another
// HOME and often another user, so it gets copies of the files.
type settings struct {
	env    []string // the variables that installers get
	pip    pipConfig
	pipErr error            // a file of pip is not valid
	uvUser []byte           // the text of the user's uv.toml, or nil
	uv     []map[string]any // each file of uv
	etc    string           // see readSettings
}

// readSettings reads the settings from where pip and uv look for them. env is the node's
// environment, and etc is "/etc" except in tests.
func readSettings(env []string, etc string) *settings {
	s := &settings{env: installerEnv(env), pip: pipConfig{}, etc: etc}
	home := lookup(env, "HOME")
	for i, variable := range s.env {
		if name, value, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "PIP_") {
			s.env[i] = name + "=" + expandHome(value, home)
		}
	}
	for _, file := range pipFiles(env, etc, runtime.GOOS) {
		if text, err := os.ReadFile(file); err == nil {
			if err := s.pip.add(text); err != nil {
				s.pipErr = fmt.Errorf("the node's %s: %w", file, err)
			}
		}
	}
	for _, options := range s.pip {
		for name, value := range options {
			options[name] = expandHome(value, home)
		}
	}
	user, other := uvFiles(env, etc)
	s.uvUser, _ = textfile.ReadASCII(user)
	otherText, _ := textfile.ReadASCII(other)
	for _, text := range [][]byte{s.uvUser, otherText} {
		var options map[string]any
		if toml.Unmarshal(text, &options) == nil { // otherwise, uv says what is wrong
			s.uv = append(s.uv, options)
		}
	}
	return s
}

// pipFiles returns the files that pip reads. Later ones win.
func pipFiles(env []string, etc, system string) (files []string) {
	own := lookup(env, "PIP_CONFIG_FILE")
	if own == os.DevNull {
		return nil
	}
	home := lookup(env, "HOME")
	user := filepath.Join(userConfigDir(env), "pip")
	if system == "darwin" {
		const support = "/Library/Application Support/pip"
		files = []string{support + "/pip.conf"}
		if user = home + support; !isDir(user) {
			user = home + "/.config/pip"
		}
	} else {
		for _, dir := range systemConfigDirs(env, etc) {
			files = append(files, dir+"/pip/pip.conf")
		}
		files = append(files, etc+"/pip.conf")
	}
	if exists(own) {
		return append(files, own)
	}
	return append(files, home+"/.pip/pip.conf", user+"/pip.conf")
}

// uvFiles returns the user's file of uv, and the other one that it reads. Each may be "".
func uvFiles(env []string, etc string) (user, other string) {
	if own := lookup(env, "UV_CONFIG_FILE"); own != "" || isOn(lookup(env, "UV_NO_CONFIG")) {
		return "", own
	}
	user = userConfigDir(env) + "/uv/uv.toml"
	for _, dir := range append(systemConfigDirs(env, etc), etc) {
		if file := dir + "/uv/uv.toml"; exists(file) {
			return user, file
		}
	}
	return user, ""
}

// userConfigDir differs from os.UserConfigDir on macOS.
func userConfigDir(env []string) string {
	if dir := lookup(env, "XDG_CONFIG_HOME"); filepath.IsAbs(dir) {
		return dir
	}
	return lookup(env, "HOME") + "/.config"
}

func systemConfigDirs(env []string, etc string) []string {
	return filepath.SplitList(cmp.Or(lookup(env, "XDG_CONFIG_DIRS"), etc+"/xdg"))
}

var homePattern = regexp.MustCompile(`(^|\s)~/`)

func expandHome(value, home string) string {
	return homePattern.ReplaceAllStringFunc(value, func(m string) string { return m[:len(m)-2] + home + "/" })
}

func isOn(value string) bool {
	return !slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(value))
}

func variableOf(prefix, option string) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(option, "-", "_"))
}

// pipOption returns the value of an option of pip, or "".
func (s *settings) pipOption(name string) string {
	return cmp.Or(lookup(s.env, variableOf("PIP_", name)), s.pip.get(name))
}

// uvOption returns the values of an option of uv in all its files, with lists and tables flattened.
func (s *settings) uvOption(name string) (values []string) {
	var flatten func(value any)
	flatten = func(value any) {
		switch value := value.(type) {
		case nil:
		case []any:
			for _, item := range value {
				flatten(item)
			}
		case []map[string]any:
			for _, item := range value {
				flatten(item)
			}
		case map[string]any:
			flatten(value["url"])
		default:
			values = append(values, fmt.Sprint(value))
		}
	}
	for _, file := range s.uv {
		forPip, _ := file["pip"].(map[string]any)
		flatten([]any{file[name], forPip[name]})
	}
	return values
}

// prefersUV reports whether a node that has uv should use it. Neither installer reads the settings of
// the other, and one without settings would look for private packages on the public index. canRename
// says whether the sandbox lets programs move files between folders, which uv needs.
func (s *settings) prefersUV(canRename bool) bool {
	pipHas := func(name string) bool { return isOn(s.pipOption(name)) }
	uvHas := func(name string) bool {
		return isOn(lookup(s.env, variableOf("UV_", name))) || slices.ContainsFunc(s.uvOption(name), isOn)
	}
	pipSource := slices.ContainsFunc(sourceOptions, pipHas)
	if slices.ContainsFunc(sourceOptions, uvHas) || slices.ContainsFunc(uvSourceOptions, uvHas) {
		return canRename || !pipSource
	}
	return canRename && !pipSource && !slices.ContainsFunc(pipAccessOptions, pipHas) && s.pipErr == nil
}

// write writes the copies of the user's files into dir, and returns the variables that point to them.
func (s *settings) write(dir string) (env []string, err error) {
	if len(s.pip) > 0 {
		file := filepath.Join(dir, "pip.conf")
		env, err = append(env, "PIP_CONFIG_FILE="+file), writePublic(file, s.pip.text())
	}
	if s.uvUser != nil { // with UV_CONFIG_FILE, uv would ignore the system's file
		folder := filepath.Join(dir, "uv")
		env = append(env, "XDG_CONFIG_HOME="+dir)
		err = errors.Join(err, os.Mkdir(folder, 0o755), os.Chmod(folder, 0o755),
			writePublic(filepath.Join(folder, "uv.toml"), s.uvUser))
	}
	if text := s.authorities(); len(text) > 0 {
		file := filepath.Join(dir, "authorities.pem")
		env = append(env, "SSL_CERT_FILE="+file, "PIP_CERT="+cmp.Or(s.pipOption("cert"), file))
		err = errors.Join(err, writePublic(file, text))
	}
	return env, err
}

var certificate = regexp.MustCompile(`-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----`)

// authorities returns the system's certificates with those that the settings name. pip 24.2 trusts them all, but uv and
// older pips trust their own, or else one file. It returns nothing if the system has no such file, like a Mac.
func (s *settings) authorities() []byte {
	read := func(files ...string) (text []byte) {
		for _, file := range files {
			content, _ := os.ReadFile(file)
			text = append(text, content...)
		}
		return text
	}
	text := read(s.etc+"/ssl/certs/ca-certificates.crt", s.etc+"/pki/tls/certs/ca-bundle.crt", s.etc+"/ssl/ca-bundle.pem")
	if text != nil {
		text = append(text, read(s.pipOption("cert"), lookup(s.env, "REQUESTS_CA_BUNDLE"), lookup(s.env, "CURL_CA_BUNDLE"),
			lookup(s.env, "SSL_CERT_FILE"))...)
	}
	return bytes.Join(certificate.FindAll(text, -1), []byte("\n")) // without any keys beside them
}

// paths returns the files and folders that the settings name.
func (s *settings) paths() (paths []string) {
	var values []string
	for _, variable := range s.env {
		if name, value, _ := strings.Cut(variable, "="); name == "SSL_CERT_DIR" {
			values = append(values, filepath.SplitList(value)...)
		} else {
			values = append(values, value)
		}
	}
	for _, name := range pathOptions {
		values = append(append(values, s.pip.get(name)), s.uvOption(name)...)
	}
	for _, value := range values {
		items := []string{value}
		if !exists(pathOf(value)) { // it may be a list
			items = strings.Fields(strings.ReplaceAll(value, ",", " "))
		}
		for _, item := range items {
			if path := pathOf(item); filepath.IsAbs(path) && exists(path) {
				paths = append(paths, filepath.Clean(path))
			}
		}
	}
	return paths
}

// pathOf returns the path in a file URL, and any other text as it is.
func pathOf(text string) string {
	if u, err := url.Parse(text); err == nil && u.Scheme == "file" {
		return u.Path
	}
	return text
}

// fileURL returns the URL of a path. Installers split some of their arguments at spaces or commas, and
// expand variables in others, so the URL has none of these characters.
func fileURL(path string) string {
	return "file://" + strings.NewReplacer("%2F", "/", "+", "%20").Replace(url.QueryEscape(path))
}

// writePublic writes a file that all users can read, whatever the umask is. Only the installer can
// enter the folder.
func writePublic(file string, text []byte) error {
	return errors.Join(os.WriteFile(file, text, 0o644), os.Chmod(file, 0o644))
}

var installerVariable = regexp.MustCompile(`(?s)^(PATH|LANG|CC|CXX|SSL_CERT_FILE|SSL_CERT_DIR|SSL_CLIENT_CERT|` +
	`REQUESTS_CA_BUNDLE|CURL_CA_BUNDLE|GIT_SSL_CAINFO|GIT_SSL_CAPATH|XDG_CONFIG_DIRS|.*_PROXY|(PIP|UV|LC)_.*)$`)

// installerEnv returns the variables that installers need. The others may contain secrets.
func installerEnv(all []string) (env []string) {
	for _, variable := range all {
		name, _, _ := strings.Cut(variable, "=")
		if installerVariable.MatchString(strings.ToUpper(name)) {
			env = append(env, variable)
		}
	}
	return env
}

// lookup returns the last value of a variable in an environment, or "".
func lookup(env []string, name string) string {
	for _, variable := range slices.Backward(env) {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value
		}
	}
	return ""
}

// pipConfig holds the options of pip.conf files, by section and name.
type pipConfig map[string]map[string]string

// add reads the text of a pip.conf, which has the format of Python's configparser. Its options
// replace those of earlier files.
func (c pipConfig) add(data []byte) error {
	file := pipConfig{}
	var section map[string]string
	name, indent := "", 0 // of the last option
	for i, line := range strings.Split(lineEnds.Replace(string(textfile.DecodeASCII(data))), "\n") {
		text := strings.TrimSpace(line)
		depth, delimiter := strings.Index(line, text), strings.IndexAny(text, "=:")
		switch {
		case text == "" || text[0] == '#' || text[0] == ';':
		case name != "" && depth > indent:
			section[name] = strings.TrimSpace(section[name] + "\n" + text)
		case text[0] == '[' && strings.Contains(text, "]"):
			section, name = file.section(text[1:strings.Index(text, "]")]), ""
		case section == nil:
			return fmt.Errorf("line %d: write a section such as [global] above it", i+1)
		case delimiter < 1:
			return fmt.Errorf("line %d: write an option as name = value", i+1)
		default:
			name, indent = optionName(text[:delimiter]), depth
			section[name] = strings.TrimSpace(text[delimiter+1:])
		}
	}
	for title, options := range file {
		if title != "DEFAULT" { // it applies to the other sections of its file
			maps.Copy(c.section(title), file["DEFAULT"])
			maps.Copy(c.section(title), options)
		}
	}
	return nil
}

func (c pipConfig) section(title string) map[string]string {
	if c[title] == nil {
		c[title] = map[string]string{}
	}
	return c[title]
}

// optionName returns the usual spelling of an option, such as "index-url" for "INDEX_URL".
func optionName(name string) string {
	return strings.TrimPrefix(strings.ReplaceAll(strings.ToLower(strings.TrimSpace(name)), "_", "-"), "--")
}

// get returns the value of an option for "pip install", or "".
func (c pipConfig) get(name string) string { return cmp.Or(c["install"][name], c["global"][name]) }

// text returns all options as one pip.conf.
func (c pipConfig) text() (text []byte) {
	for _, title := range slices.Sorted(maps.Keys(c)) {
		text = fmt.Appendf(text, "[%s]\n", title)
		for _, name := range slices.Sorted(maps.Keys(c[title])) {
			text = fmt.Appendf(text, "%s = %s\n", name, strings.ReplaceAll(c[title][name], "\n", "\n    "))
		}
	}
	return text
}
