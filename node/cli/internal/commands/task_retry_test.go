package commands

import (
	"io"
	"os"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

func TestTaskRetry(t *testing.T) {
	for _, c := range []struct {
		line, answer string
		code         int
		out, err     string
		queued       string // messages of the new tasks, in order
	}{
		{"ID0", "", 0, "000000000003\n", "", "a"},
		{"ID2 ID0", "", 0, "000000000004\n", "", "ca"},
		{"ID1 --json", "", 0, `"status":"PENDING"`, "", "b"},
		{"ID1 --wait", "", 1, "", "FAILURE (error): Error: b", "b"},
		{"ID1 --wait --json", "", 1, `"status":"FAILURE"`, "FAILURE (error): Error: b", "b"},
		{"ID1 ID2 --wait", "", 1, "", "2 of 2 tasks failed", "bc"},
		{"none", "", 1, "", "task none: There is no task with the id none.", ""},
		{"none ID0", "", 1, "000000000003\n", "1 of 2 tasks failed", "a"},
		{"ID0 0192", "", 2, "", "more than one task id starts with 0192", ""},
		{"--status failure", "y\n", 0, "000000000005\n", "3 FAILURE tasks. Retry? [y/N]", "abc"},
		{"--status failure --limit 2", "yes\n", 0, "000000000004\n", "2 FAILURE tasks", "bc"},
		{"--status failure", "n\n", 1, "", "nothing was changed", ""},
		{"--status failure", "", 1, "", "nothing was changed", ""},
		{"--status failure --limit 1 --yes", "", 0, "000000000003\n", "1 FAILURE task\n", "c"},
		{"--status REVOKED", "y\n", 0, "", "0 REVOKED tasks\n", ""},
		{"--cause 3f2a --yes", "", 0, "000000000005\n", "3 FAILURE tasks with the cause 3f2a\n", "abc"},
		{"", "", 2, "", "needs task ids, or a filter", ""},
		{"--type x", "", 2, "", "needs task ids, or a filter", ""},
		{"--status STARTED", "", 2, "", "only finished tasks", ""},
		{"--status FAILURE --limit -1", "", 2, "", "--limit -1", ""},
		{"ID0 --status FAILURE", "", 2, "", "not both", ""},
	} {
		t.Run(c.line, func(t *testing.T) {
			api, url := clienttest.New(t)
			line := c.line
			for i, id := range api.FailedTasks(3) {
				line = strings.ReplaceAll(line, "ID"+string(rune('0'+i)), id)
			}
			var out, errs strings.Builder
			cli := &CLI{Console: console.Console{In: strings.NewReader(c.answer), Out: &out, Err: &errs, Getenv: func(string) string { return "" }}}
			code := cli.Execute(t.Context(), append([]string{"task", "retry", "--addr", url}, strings.Fields(line)...))
			if code != c.code || !strings.Contains(out.String(), c.out) || c.out == "" && out.Len() > 0 || !strings.Contains(errs.String(), c.err) {
				t.Errorf("got %d, %q, %q; want %d, %q, %q", code, out.String(), errs.String(), c.code, c.out, c.err)
			}
			if got := api.Messages(3); got != c.queued {
				t.Errorf("queued %q, want %q", got, c.queued)
			}
		})
	}
}

// TestTaskRetryTwice: tasks that were already retried are skipped, but a retry that failed can be
// retried itself.
func TestTaskRetryTwice(t *testing.T) {
	api, url := clienttest.New(t)
	api.FailedTasks(3)
	retry := func(out, errs, queued string) {
		t.Helper()
		code, gotOut, gotErrs := runCLI(t, nil, "task", "retry", "--status", "FAILURE", "--yes", "--addr", url)
		if got := api.Messages(3); code != console.ExitOK || !strings.HasSuffix(gotOut, out) || !strings.Contains(gotErrs, errs) || got != queued {
			t.Errorf("got %d, %q, %q, queued %q; want %q, %q, queued %q", code, gotOut, gotErrs, got, out, errs, queued)
		}
	}
	retry("000000000005\n", "3 FAILURE tasks", "abc")
	for _, id := range api.Order[3:] {
		api.Tasks[id].Status, api.Tasks[id].FinishedAt = "SUCCESS", "now"
	}
	api.Tasks[api.Order[4]].Status = "FAILURE"
	retry("000000000006\n", "skipped 3 of 4 tasks: already retried", "abcb")
	retry("", "skipped 4 of 4 tasks: already retried", "abcb")
}

// TestTaskRetryErrors checks the errors for unfinished tasks, unreachable nodes, and a confirmation
// without a terminal.
func TestTaskRetryErrors(t *testing.T) {
	api, url := clienttest.New(t)
	id := api.Add(&clienttest.Task{Type: "test.main.add"}, "")
	if code, _, errs := runCLI(t, nil, "task", "retry", id, "--addr", url); code != console.ExitFailed || !strings.Contains(errs, "Only finished tasks can be retried") {
		t.Errorf("got %d, %q", code, errs)
	}
	for _, args := range [][]string{{id}, {"--status", "FAILURE"}} {
		if code, _, _ := runCLI(t, nil, append([]string{"task", "retry", "--addr", clienttest.DeadAddr(t)}, args...)...); code != console.ExitUnreachable {
			t.Errorf("%v: got %d, want %d", args, code, console.ExitUnreachable)
		}
	}
	nobody, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer nobody.Close()
	api.FailedTasks(1)
	var errs strings.Builder
	c := &CLI{Console: console.Console{In: nobody, Out: io.Discard, Err: &errs, Getenv: func(string) string { return "" }}}
	if code := c.Execute(t.Context(), []string{"task", "retry", "--status", "FAILURE", "--addr", url}); code != console.ExitUsage || !strings.Contains(errs.String(), "pass --yes") {
		t.Errorf("without a terminal: got %d, %q", code, errs.String())
	}
}

// TestTaskRetryRelease checks that --release is sent to the node, both for single tasks and with a
// filter.
func TestTaskRetryRelease(t *testing.T) {
	api, url := clienttest.New(t)
	id := api.FailedTasks(2)[0]
	for _, line := range []string{id, "--status FAILURE --yes"} {
		args := append([]string{"task", "retry", "--release", "latest", "--addr", url}, strings.Fields(line)...)
		if code, _, errs := runCLI(t, nil, args...); code != console.ExitOK {
			t.Errorf("%s: got %d, %s", line, code, errs)
		}
		requests := api.Requests()
		if last := requests[len(requests)-1]; !strings.Contains(last, "/retry?") || !strings.Contains(last, "release=latest") {
			t.Errorf("%s: sent %s, want release=latest", line, last)
		}
	}
}
