package commands

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"pytasks/docs"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

// TestShortHelpNames: shortHelp names only what exists. The commands of a node are stand-ins here, without flags.
func TestShortHelpNames(t *testing.T) {
	for path, names := range shortHelp {
		cmd, rest, _ := (&CLI{}).root().Find(strings.Fields(path)[1:])
		for name := range strings.FieldsSeq(names) {
			isCommand := slices.ContainsFunc(cmd.Commands(), func(sub *cobra.Command) bool { return sub.Name() == name })
			if len(rest) > 0 || !isCommand && !cmd.DisableFlagParsing && cmd.Flags().Lookup(name) == nil {
				t.Errorf("%s has no %s", path, name)
			}
		}
	}
}

func TestHelpForAgents(t *testing.T) {
	if code, out, errs := runCLI(t, nil, "help", "agents"); code != console.ExitOK || out != docs.Agents || errs != "" {
		t.Errorf("got %d, %q, %q, want the page", code, out, errs)
	}
	if words := len(strings.Fields(docs.Agents)); words == 0 || words > 1500 {
		t.Errorf("the page has %d words, want at most 1500", words)
	}
	wantIn(t, execute(t, console.ExitOK, "--help"), "help agents")
}

// TestOlderCommandNames: an older name sends the same requests and prints the same as the current one.
func TestOlderCommandNames(t *testing.T) {
	for _, tt := range []struct{ current, older, args string }{
		{"call", "run", "test.main.add x=1 y=2 --wait"},
		{"var set", "env set", "KEY --pack test"},
		{"workflow start", "workflow run", "-"},
		{"schedule trigger", "schedule run", "nightly"},
	} {
		var got [2][]string
		for i, name := range []string{tt.current, tt.older} {
			api, url := clienttest.New(t)
			code, out, errs := runCLI(t, nil, strings.Fields(name+" "+tt.args+" --addr "+url)...)
			if strings.Contains(errs, "unknown") {
				t.Errorf("%s: got %d, %q", name, code, errs)
			}
			got[i] = append(api.Requests(), out, strings.ReplaceAll(errs, url, ""))
		}
		if !slices.Equal(got[0], got[1]) {
			t.Errorf("%s: got %q, want %q as from %s", tt.older, got[1], got[0], tt.current)
		}
	}
}
