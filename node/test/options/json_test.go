package options

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// TestCommandsPrintJSON runs the commands that print nothing, or only a text, without --json.
func TestCommandsPrintJSON(t *testing.T) {
	n := startNode(t)
	failed := n.RunTask("test.main.fail", `{"message":"boom"}`).ID
	for _, tt := range []struct{ line, field string }{
		{"user add ann", "password"},
		{"user add bob --password-file -", "name"},
		{"user passwd ann --password-file -", "name"},
		{"user allow ann --scopes tasks:read", "name"},
		{"token --user bob --password-file -", "token"},
		{"token", "token"},
		{"user rm ann", "removed"},
		{"var set KEY --pack commands", "name"},
		{"var rm KEY", "removed"},
		{"limit set " + plain + " --running 1", "type"},
		{"limit pause " + plain, "type"},
		{"limit resume " + plain, "type"},
		{"limit rm " + plain, "removed"},
		{"schedule set nightly @daily " + plain, "name"},
		{"schedule rm nightly", "removed"},
		{"apikey add ci --for bob", "key"},
		{"apikey rm ci", "status"},
		{"task files " + failed + " --save " + t.TempDir(), "saved"},
		{"task retry --status FAILURE --yes", "id"},
		{"task cancel --all --yes", "cancelled"},
		{"task rm --all --yes", "deleted"},
		{"authority show", "certificate"},
		{"keys rotate", "rotated"},
		{"secret rotate --no-wait", "secret"},
	} {
		var stderr bytes.Buffer
		cmd := exec.CommandContext(t.Context(), harness.Program(t), append(strings.Fields(tt.line), "--json")...)
		cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+n.URL)
		cmd.Stdin, cmd.Stderr = strings.NewReader("a long enough secret\n"), &stderr
		var got map[string]any
		if out, err := cmd.Output(); err != nil || json.Unmarshal(out, &got) != nil || got[tt.field] == nil {
			t.Errorf("%s: got %q and %v, want JSON with the field %q\n%s", tt.line, out, err, tt.field, &stderr)
		}
	}
}
