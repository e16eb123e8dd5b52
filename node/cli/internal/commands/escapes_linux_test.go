package commands

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/client/clienttest"
)

// hostileLog has a colour, and sequences that set the title, clear the screen, and do so with a C1 code.
const hostileLog = "\x1b[31mred\x1b[0m \x1b]0;title\a \x1b[2J \u009b2J \x9b2J end\n"

// hostileNode returns the address of a node that has control sequences in all texts of its task "a".
func hostileNode(t *testing.T) string {
	text, _ := json.Marshal(hostileLog)
	task := fmt.Sprintf(`{"id":"a","type":%s,"status":"SUCCESS","node":%[1]s,"attempt":1,"result":%[1]s}`, text)
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, r *http.Request) bool {
		switch {
		case strings.HasSuffix(r.URL.Path, "/logs"):
			for i := range len(hostileLog) { // each sequence is split
				_, _ = w.Write([]byte{hostileLog[i]})
				w.(http.Flusher).Flush()
			}
		case r.URL.Path == "/events" && r.URL.Query().Has("since"):
			fmt.Fprintf(w, `{"events":[%s],"after":"1-1"}`, task)
		case r.URL.Path == "/events":
			fmt.Fprint(w, `{"events":[],"after":"1-1"}`)
		default:
			fmt.Fprint(w, task)
		}
		return true
	}
	return url
}

// TestTerminalGetsOnlyColours checks that texts of tasks cannot control a terminal, whichever command prints them.
func TestTerminalGetsOnlyColours(t *testing.T) {
	url := hostileNode(t)
	for command, hasLog := range map[string]bool{
		"task logs a": true, "task watch a --logs": true, "task get a": false, "task get a --json": false,
		"events --since 1h --no-follow": false, "events --since 1h --no-follow --json": false,
	} {
		p := openPTY(t, 200, 40)
		if code := onTerminal(p, nil).Execute(t.Context(), append(strings.Fields(command), "--addr", url)); code != 0 {
			t.Errorf("%s: exit code %d", command, code)
		}
		fmt.Fprint(p.tty, "finished")
		p.shows(t, "finished")
		got := p.shown()
		rest := strings.NewReplacer("\x1b[31m", "", "\x1b[0m", "").Replace(got)
		if strings.ContainsAny(rest, "\x1b\a") || strings.Contains(rest, "\x9b") || !strings.Contains(got, "title") {
			t.Errorf("%s: got %q, want the sequences as text", command, got)
		}
		if hasLog && !strings.Contains(got, "\x1b[31mred\x1b[0m") {
			t.Errorf("%s: got %q, want the colours of the log", command, got)
		}
	}
	if _, got, _ := runCLI(t, nil, "task", "logs", "a", "--addr", url); got != hostileLog {
		t.Errorf("a pipe got %q, want %q", got, hostileLog)
	}
}
