package execrun

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/secretfiles"
)

// This file finds the files and variables that the scripts of a command use by themselves. Without them, many
// scripts fall back to defaults and succeed.

const (
	maxScriptSize    = 256 << 10
	maxScripts       = 50       // for each command
	maxMentionedSize = 16 << 20 // of a file that goes along only because a script names it
)

var (
	// machineVariable matches variables that a script should take from the machine that runs it.
	machineVariable = regexp.MustCompile(`^(?:PATH|HOME|USER|LOGNAME|SHELL|SHLVL|HOST(?:NAME)?|TERM|` +
		`COLORTERM|COLUMNS|LINES|DISPLAY|OLDPWD|TE?MP|IFS|PS\d|E?UID|EDITOR|PAGER|LANG|LANGUAGE|VIRTUAL_ENV|` +
		`JAVA_HOME|PYTHONPATH|MANPATH|(?:BASH|CONDA|CUDA|DYLD|LC|LD|PARALLEL|SSH|XDG)_\w+|\w+_NUM_THREADS)$`)
	functionName = regexp.MustCompile(`[\w.-]+(?:::[\w.-]+)*`)
)

// script is what a file that a command runs needs. It is the same for all commands of a run.
type script struct {
	cmdline.Needs
	name    string
	words   []string          // that may call a function
	dirs    []string          // where its relative paths may start
	fixed   []found           // for the mentions without gaps
	varying []cmdline.Mention // those with gaps
}

// found is a mention that means something on this machine.
type found struct {
	use     cmdline.Use
	name    string
	matches []string // for cmdline.Lists
	isLoose bool     // it is a pattern without a folder, which a program may apply to any
}

// followScripts handles the needs of the scripts that a command runs, and of those that they run.
func (f *finder) followScripts(j *job, command cmdline.Words, args []string) error {
	top := &script{Needs: command.Needs, name: "the command", dirs: append([]string{"."}, command.Dirs...)}
	top.words = slices.Concat(command.Programs, command.Parts)
	for _, m := range command.Files {
		isSent := !m.IsPattern() && slices.Contains(command.Whole, m.Name) && (!m.InCode || m.Use != cmdline.Lists)
		if !m.HasGaps() && !isSent && m.Use != cmdline.Writes && !path.IsAbs(m.Name) {
			top.fixed = append(top.fixed, f.lookUp(top, m.Name, m.Use)...)
		}
	}
	all := []*script{top}
	for i := 0; i < len(all) && i < maxScripts; i++ {
		for _, run := range all[i].Scripts {
			if s := f.script(run, all[i].dirs); s != nil && !slices.Contains(all, s) {
				all = append(all, s)
			}
		}
		for _, word := range all[i].words {
			if s := f.function(j, word); s != nil && !slices.Contains(all, s) {
				all = append(all, s)
			}
		}
	}
	for _, s := range all {
		if slices.ContainsFunc(s.Files, func(m cmdline.Mention) bool { return m.Use == cmdline.Appends }) {
			j.appenders = append(j.appenders, s.Files)
		}
		for _, name := range s.Programs {
			f.checkProgram(name, all)
		}
		if s != top {
			f.checkScriptVariables(s, all)
		}
	}
	if f.OnlyInputs || f.root != "" {
		return nil
	}
	return f.addMentioned(j, all, args)
}

func (f *finder) checkScriptVariables(s *script, all []*script) {
	var missing []string
	for _, name := range s.Variables {
		if f.staysHere(name) && !machineVariable.MatchString(name) && !setsVariable(all, name) {
			missing = append(missing, name)
		}
	}
	if len(missing) > 0 {
		f.warn(fmt.Sprintf("%s reads variables that do not have your values on the node; to send them, add --env %s",
			s.name, strings.Join(missing, " --env ")))
	}
}

// script reads a file that is run in one of some folders. It returns nil if that is no small text.
func (f *finder) script(run cmdline.Script, dirs []string) *script {
	for _, dir := range dirs {
		key := run
		key.Path = path.Join(dir, cmdline.Mention{Name: run.Path}.Fill(".")) // as in $(dirname "$0")/lib.sh
		s, isKnown := f.scripts[scriptKey{key, dir}]
		if !isKnown && !path.IsAbs(run.Path) {
			s = f.readScript(key, dir)
			f.scripts[scriptKey{key, dir}] = s
		}
		if s != nil {
			return s
		}
	}
	return nil
}

type scriptKey struct {
	cmdline.Script
	dir string
}

func (f *finder) readScript(run cmdline.Script, dir string) *script {
	info, err := os.Stat(f.local(run.Path))
	if err != nil || !isFile(info) {
		return nil
	}
	if f.checkFormat(run); info.Size() > maxScriptSize {
		return nil
	}
	text, err := os.ReadFile(f.local(run.Path))
	if err != nil || bytes.IndexByte(text, 0) >= 0 {
		return nil
	}
	return f.newScript(run, dir, string(text))
}

func (f *finder) newScript(run cmdline.Script, dir, text string) *script {
	s := &script{Needs: f.scanner.ScanScript(run, text), name: cmdline.Quote(run.Path)}
	s.words = slices.DeleteFunc(functionName.FindAllString(text, -1), func(word string) bool {
		return f.Getenv(functionVariable(word)) == ""
	})
	s.dirs = []string{".", dir, path.Dir(run.Path)}
	for _, to := range s.Dirs {
		s.dirs = append(s.dirs, path.Join(dir, to))
	}
	slices.Sort(s.dirs)
	s.dirs = slices.Compact(s.dirs)
	for _, m := range s.Files {
		switch {
		case m.IsVague():
		case m.HasGaps():
			s.varying = append(s.varying, m)
			if strings.HasPrefix(m.Fill("\x00"), "\x00/") && strings.Count(m.Fill("\x00"), "\x00") == 1 {
				s.fixed = append(s.fixed, f.lookUp(s, m.Fill("."), m.Use)...) // perhaps the folder of the script
			}
		default:
			s.fixed = append(s.fixed, f.lookUp(s, m.Name, m.Use)...)
		}
	}
	return s
}

// lookUp returns what a text in a script means on this machine.
func (f *finder) lookUp(s *script, text string, use cmdline.Use) (all []found) {
	if !strings.HasPrefix(text, `\`) { // an escape, or a pattern
		text = localfile.Portable(text)
	}
	if path.IsAbs(text) {
		home := f.home()
		if _, err := os.Stat(localfile.Native(text)); err == nil && (isInside(text, f.Dir) || len(home) > 1 && isInside(text, home)) {
			all = append(all, found{use: use, name: text})
		}
		return all
	}
	for _, dir := range s.dirs {
		name := f.clean(path.Join(dir, text))
		info, err := os.Stat(f.local(name))
		switch isFile := err == nil && isFile(info); {
		case isFile && use != cmdline.Writes:
			all = append(all, found{use: cmdline.Reads, name: name})
		case use == cmdline.Lists, use == cmdline.Reads && err != nil && cmdline.Mention{Name: text}.IsPattern(),
			use == cmdline.Reads && err == nil && !isAncestor(name) && !isAncestor(path.Clean(text)) && !s.writes(name):
			if err == nil {
				name = path.Join(name, "*")
			}
			if matches := slices.DeleteFunc(f.glob(name), s.writes); len(matches) > 0 {
				all = append(all, found{cmdline.Lists, name, matches, use == cmdline.Reads && !strings.Contains(name, "/")})
			}
		}
	}
	if (use == cmdline.Writes || use == cmdline.Appends) && strings.Contains(text, "/") {
		all = append(all, found{use: cmdline.Writes, name: text})
	}
	return all
}

// glob returns the paths that match a pattern, except hidden ones. ** stands for up to two folders.
func (f *finder) glob(pattern string) (names []string) {
	root := f.Dir
	for pattern = path.Join(".", pattern); strings.HasPrefix(pattern, "../"); pattern = pattern[len("../"):] {
		root = path.Join(root, "..")
	}
	for _, folders := range []string{"", "*/", "*/*/"} {
		if folders == "" || strings.Contains(pattern, "**/") {
			files := cachedFolder{os.DirFS(localfile.Native(root)), root, f.scanner}
			matches, _ := fs.Glob(files, strings.Replace(pattern, "**/", folders, 1)) // none for a bad pattern
			for _, match := range matches {
				if !strings.HasPrefix(path.Base(match), ".") {
					names = append(names, f.relative(path.Join(root, match)))
				}
			}
		}
	}
	return names
}

// cachedFolder reads each folder once, because each command of a run may have its own pattern.
type cachedFolder struct {
	fs.FS
	root    string
	scanner *cmdline.Scanner
}

func (c cachedFolder) ReadDir(name string) ([]fs.DirEntry, error) {
	return c.scanner.ReadDir(path.Join(c.root, name))
}

func (s *script) writes(name string) bool { return mentions(s.Files, cmdline.Writes, name) }

// mentions reports whether code clearly has this use for a file.
func mentions(all []cmdline.Mention, use cmdline.Use, name string) bool {
	return slices.ContainsFunc(all, func(m cmdline.Mention) bool { return m.Use == use && !m.IsVague() && m.Matches(name) })
}

// addMentioned sends the files that scripts name, and warns about those that only the user can choose.
func (f *finder) addMentioned(j *job, scripts []*script, args []string) error {
	var checks []func(sent)
	for _, s := range scripts {
		all := slices.Clip(s.fixed)
		for _, m := range s.varying {
			for _, arg := range args { // most gaps are the argument
				all = append(all, f.lookUp(s, m.Fill(arg), m.Use)...)
			}
		}
		for _, m := range all {
			var err error
			switch {
			case path.IsAbs(m.name):
				err = f.checkAbsolute(m.name, partOfWord)
			case m.use == cmdline.Writes:
				if text, ok := f.addLinks(j, path.Dir(m.name)+"/", partOfWord); ok {
					f.addFolders(j, text)
				}
			case m.use == cmdline.Reads && f.maySend(m.name):
				err = f.add(j, m.name, partOfWord)
			default:
				checks = append(checks, func(has sent) { f.warnUnsent(s, m, has) })
			}
			if err != nil {
				return err
			}
		}
	}
	if len(checks) > 0 {
		has := j.sent()
		for _, check := range checks {
			check(has)
		}
	}
	return nil
}

// maySend reports whether a file may go along although the user has not named it. All who see a task can read its files.
func (f *finder) maySend(name string) bool {
	real, err := localfile.RealPath(f.local(name))
	isPrivate := secretfiles.Possible.MatchPath // .. is private, too
	if err != nil || isPrivate(name) || isPrivate(f.relative(localfile.Portable(real))) {
		return false
	}
	info, err := os.Stat(real)
	return err == nil && info.Size() <= maxMentionedSize && f.checkReadable(name) == nil &&
		!secretfiles.HasContent(os.DirFS(filepath.Dir(real)), filepath.Base(real))
}

func (f *finder) warnUnsent(s *script, m found, has sent) {
	if m.use == cmdline.Reads && !has.path(m.name) {
		f.warn(fmt.Sprintf("%s names %s, which is large or may be private, so it does not go along; "+
			"to send it, add --input %[2]s", s.name, cmdline.Quote(m.name)))
	} else if m.isLoose && slices.ContainsFunc(slices.Collect(maps.Values(has)), func(isTree bool) bool { return isTree }) {
		return // as in grep -r --include='*.c' src
	} else if slices.ContainsFunc(m.matches, func(name string) bool { return !has.path(name) }) {
		folder := m.name
		for strings.ContainsAny(folder, "*?[") {
			folder = path.Dir(folder)
		}
		f.warn(fmt.Sprintf("%s looks for %s, but those files do not go along; to send them, add --input %s",
			s.name, m.name, cmdline.Quote(folder)))
	}
}

// This section deals with what a command takes from the user's shell without a $: functions, programs in PATH, and
// variables that a program reads by itself.

// functionVariable returns the variable in which bash exports a function.
func functionVariable(name string) string { return "BASH_FUNC_" + name + "%%" }

var (
	// nodeFolders hold the programs of a machine. Others are the user's own.
	nodeFolders = append([]string{"/opt", "/nix", "/run", "/snap", "/var/lib"}, systemFolders...)
	// changesNothing matches variables that are named after a program, but are about its look or its installation.
	changesNothing = regexp.MustCompile(`^(?:BASH|DATE|FILE|HEAD|HOST|TEST)|` +
		`COLOR|EDITOR|PAGER|PROMPT|ASKPASS|VERSION|SHA256|_URL$|UNBUFFERED|BYTECODE`)
	// shellSettings are read by bash, or by most programs.
	shellSettings = []string{"BASH_ENV", "BASHOPTS", "SHELLOPTS", "POSIXLY_CORRECT"}
)

// function returns the exported function that a word may call, and lets it go along; or nil. As in a local shell,
// bash then decides whether the word means the function.
func (f *finder) function(j *job, word string) *script {
	variable := functionVariable(word)
	body := f.Getenv(variable)
	if body == "" {
		return nil
	}
	if text := variable + "=" + body; !slices.Contains(j.functions, text) {
		j.functions = append(j.functions, text)
	}
	key := scriptKey{dir: variable}
	if f.scripts[key] == nil {
		f.scripts[key] = f.newScript(cmdline.Script{}, ".", "f"+body)
		f.scripts[key].name = "the function " + word
	}
	return f.scripts[key]
}

// checkProgram warns if a word starts another program on the node, or the same one with other settings.
func (f *finder) checkProgram(name string, scripts []*script) {
	if f.checked[name] || f.Getenv(functionVariable(name)) != "" {
		return
	}
	f.checked[name] = true
	local, _ := exec.LookPath(name) // also if PATH has a relative folder
	if local == "" {
		return
	}
	isIn := func(dir string) bool { return isInside(local, dir) }
	isShared := slices.ContainsFunc(f.Shared, isIn) && (f.root == "" || !isIn(f.root))
	switch {
	case f.OnlyInputs || isShared || !f.staysHere("PATH") || f.isInEnvironment(name):
	case !f.packages.HasPackages() && f.Environment == "" && userpython.EnvironmentOf(local) != "":
		f.warn(fmt.Sprintf("%s is %s here, but nodes use their own PATH; to send it, add --environment local", name, local))
	case isWindows: // its programs cannot run there
	case !slices.ContainsFunc(nodeFolders, isIn) && !strings.Contains(local, "/shims/"): // pyenv and others manage the system's versions
		f.warn(fmt.Sprintf("%s is %s here, but nodes use their own PATH; write a relative path to send it, or add "+
			"--shared %s if they find it, too", name, local, cmdline.Quote(filepath.Dir(local))))
	}
	prefix := strings.ToUpper(strings.TrimRight(strings.TrimSuffix(name, "script"), "0123456789."))
	for _, variable := range f.Environ {
		key, value, _ := strings.Cut(variable, "=")
		rest, ok := strings.CutPrefix(key, prefix)
		isNamedAfter := ok && (len(prefix) > 3 || rest == "" || rest[0] == '_') && !changesNothing.MatchString(key)
		// A path elsewhere belongs to this machine's installation.
		isElsewhere := filepath.IsAbs(value) && !strings.Contains(value, localfile.Native(f.Dir))
		if (isNamedAfter && !isElsewhere || slices.Contains(shellSettings, key)) && !setsVariable(scripts, key) {
			f.checkVariables([]string{key})
		}
	}
}

func setsVariable(scripts []*script, name string) bool {
	return slices.ContainsFunc(scripts, func(s *script) bool { return slices.Contains(s.Sets, name) })
}
