package upgrade

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"pytasks/node/test/harness"
)

// formerDefaults has the settings whose defaults have changed on purpose: they now follow the disk.
var formerDefaults = map[string]string{"max-finished-file-bytes": "16GiB", "max-file": "1GiB"}

// TestFlags checks that this program has every command and flag of each release.
func TestFlags(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	list := stableReleases()
	if testing.Short() { // the latest is not enough, because its help lacks what 0.5.0 has renamed
		list = append(withAllChecks(list), releaseOf(t, "be65e8e4"))
	}
	forEach(t, list, func(t *testing.T, r release) {
		if count := compareCommand(t, r.program(t), harness.Program(t), ""); count < 500 {
			t.Errorf("found only %d flags: does flagsOf still understand the help?", count)
		}
	})
}

// compareCommand compares a command and all below it, and returns how many flags they had.
func compareCommand(t *testing.T, before, after, parentHelp string, command ...string) (count int) {
	name := strings.Join(append([]string{"pytasks"}, command...), " ")
	help := append(slices.Clone(command), "--help")
	oldHelp, newHelp := fullHelp(t, before, command...), fullHelp(t, after, command...)
	// For an unknown command, the program prints the help of its parent.
	if !strings.Contains(newHelp, "Usage:") || newHelp == parentHelp {
		t.Errorf("%s: the command was removed", name)
		return 0
	}
	old, new := flagsOf(oldHelp), flagsOf(newHelp)
	for _, flag := range slices.Sorted(maps.Keys(old)) {
		is, listed := new[flag]
		if !listed { // a flag may be hidden from the help, or have a new name there
			if out, _ := try(t, after, nil, append(slices.Clone(help), flag+"=1")...); strings.Contains(out, "unknown flag") {
				t.Errorf("%s %s: the flag was removed", name, flag)
			}
			continue
		}
		for _, fact := range old[flag] {
			if !slices.Contains(is, fact) && fact != "(default "+formerDefaults[flag[2:]]+")" {
				t.Errorf("%s %s: got %q, want %q among them", name, flag, is, fact)
			}
		}
	}
	if strings.Contains(oldHelp, `Use "`+name+` [command] --help"`) {
		completions := output(t, "", slices.Concat([]string{before, "__complete"}, command, []string{""})...)
		for line := range strings.Lines(completions) {
			if sub, _, found := strings.Cut(line, "\t"); found {
				count += compareCommand(t, before, after, newHelp, append(slices.Clone(command), sub)...)
			}
		}
	}
	return count + len(old)
}

// helps has the results of fullHelp, by program and command. Each release is compared with the same help of today.
var helps sync.Map

// fullHelp returns the help of a command with all its flags. Before 0.5.0, that was --help.
func fullHelp(t *testing.T, program string, command ...string) string {
	key := program + " " + strings.Join(command, " ")
	if help, ok := helps.Load(key); ok {
		return help.(string)
	}
	help, ok := try(t, program, nil, append(slices.Clone(command), "--help-all")...)
	if !ok {
		help, _ = try(t, program, nil, append(slices.Clone(command), "--help")...)
	}
	helps.Store(key, help)
	return help
}

var (
	flagLine    = regexp.MustCompile(`(?m)^  (?:(-\w), |    )(--[\w-]+)( \S)?`)
	flagDetails = regexp.MustCompile(`\[\$\w+\]|\(default [^)]*\)`)
)

// flagsOf returns the flags in a help text with what scripts rely on: the short name, whether the
// flag takes a value, the environment variable and the default.
func flagsOf(help string) map[string][]string {
	_, help, _ = strings.Cut(help, "\nFlags:\n")
	flags := map[string][]string{}
	descriptions := flagLine.Split(help, -1)[1:]
	for i, m := range flagLine.FindAllStringSubmatch(help, -1) {
		facts := flagDetails.FindAllString(strings.Join(strings.Fields(descriptions[i]), " "), -1)
		if m[1] != "" {
			facts = append(facts, m[1])
		}
		if m[3] != "" {
			flags[m[2]] = append(facts, "takes a value")
		} else {
			flags[m[2]] = append(facts, "takes no value")
		}
	}
	return flags
}

// TestSettings checks that the configuration file, the flags and the environment variables of each
// release's nodes mean the same to this program.
func TestSettings(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	forEach(t, withAllChecks(stableReleases()), func(t *testing.T, r release) {
		before, after := r.program(t), harness.Program(t)
		print := []string{"start", "--print-config"}
		oldDefaults, _ := try(t, before, nil, print...)
		newDefaults, _ := try(t, after, nil, print...)
		compare := func(env []string, flags ...string) {
			t.Helper()
			old, accepted := try(t, before, env, append(print, flags...)...)
			new, _ := try(t, after, env, append(print, flags...)...)
			if old != oldDefaults && new == newDefaults {
				t.Errorf("%s has no effect", slices.Concat(env, flags))
				return
			}
			for line := range strings.Lines(old) {
				// Report a changed default once, not for every setting.
				repeated := len(env)+len(flags) > 0 && strings.Contains("\n"+oldDefaults, "\n"+line)
				name, value, _ := strings.Cut(line, ": ")
				repeated = repeated || value == formerDefaults[name]+"\n"
				if accepted && !repeated && !strings.Contains("\n"+new, "\n"+line) {
					t.Errorf("with %s, the configuration lacks %q", slices.Concat(env, flags), line)
				}
			}
		}
		compare(nil)
		compare(nil, "--slots", "13") // the help has only its newer name
		for _, name := range variablesOf(t, r) {
			compare([]string{name + "=13"})
		}
		file := filepath.Join(t.TempDir(), "pytasks.yaml")
		must(t, os.WriteFile(file, []byte(oldDefaults), 0o600))
		asBefore := slices.Clone(print)
		for name, value := range formerDefaults {
			if strings.Contains(oldDefaults, "\n"+name+": "+value+"\n") {
				asBefore = append(asBefore, "--"+name, value)
			}
		}
		want, _ := try(t, after, nil, asBefore...)
		if out, ok := try(t, after, nil, append(print, "--config", file)...); !ok || out != want {
			t.Errorf("with the configuration file of the release: got\n%s\nwant\n%s", out, want)
		}
	})
}

// variablesOf returns the environment variables that configure a node of a release: those in the
// help, and other names in its source.
func variablesOf(t *testing.T, r release) (names []string) {
	text := fullHelp(t, r.program(t), "start")
	for _, file := range []string{"load.go", "credentials.go"} {
		source, err := os.ReadFile(filepath.Join(r.source(t), "node", "config", file))
		must(t, err)
		text += string(source)
	}
	names = regexp.MustCompile(`\b[A-Z]+(_[A-Z]+)+\b`).FindAllString(text, -1)
	slices.Sort(names)
	if names = slices.Compact(names); len(names) < 50 {
		t.Fatalf("found only the variables %v", names)
	}
	return names
}

// try runs a program in an empty folder with no environment variables but env. It returns what the
// program printed, and whether it succeeded.
func try(t *testing.T, program string, env []string, args ...string) (string, bool) {
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir, cmd.Env = t.TempDir(), append([]string{"HOME=/nonexistent"}, env...)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out), err == nil
}
