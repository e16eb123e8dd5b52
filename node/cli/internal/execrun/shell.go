package execrun

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/node/cli/internal/cmdline"
)

// This file deals with what a command takes from the user's shell without a $: functions, programs in PATH, and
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
	if !f.OnlyInputs && !slices.ContainsFunc(nodeFolders, isIn) && !slices.ContainsFunc(f.Shared, isIn) &&
		f.staysHere("PATH") && !strings.Contains(local, "/shims/") { // pyenv and others manage the system's versions
		f.warn(fmt.Sprintf("%s is %s here, but nodes use their own PATH; write a relative path to send it, or add "+
			"--shared %s if they find it, too", name, local, cmdline.Quote(filepath.Dir(local))))
	}
	prefix := strings.ToUpper(strings.TrimRight(strings.TrimSuffix(name, "script"), "0123456789."))
	for _, variable := range f.Environ {
		key, value, _ := strings.Cut(variable, "=")
		rest, ok := strings.CutPrefix(key, prefix)
		isNamedAfter := ok && (len(prefix) > 3 || rest == "" || rest[0] == '_') && !changesNothing.MatchString(key)
		// A path elsewhere belongs to this machine's installation.
		isElsewhere := filepath.IsAbs(value) && !strings.Contains(value, f.Dir)
		if (isNamedAfter && !isElsewhere || slices.Contains(shellSettings, key)) && !setsVariable(scripts, key) {
			f.checkVariables([]string{key})
		}
	}
}

func setsVariable(scripts []*script, name string) bool {
	return slices.ContainsFunc(scripts, func(s *script) bool { return slices.Contains(s.Sets, name) })
}
