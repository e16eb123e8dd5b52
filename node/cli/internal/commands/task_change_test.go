package commands

import (
	"encoding/json"
	"io"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

func TestTaskChange(t *testing.T) {
	for _, c := range []struct {
		line, answer string
		code         int
		err          string
		changed      string // the tasks that are cancelled or deleted, by their letters
	}{
		{"cancel IDa", "", 0, "", "a"},
		{"cancel IDc IDa", "", 0, "", "ac"},
		{"cancel IDd IDa", "", 1, "The task has already finished.", "a"},
		{"cancel --tag night", "y\n", 0, "2 unfinished tasks with the tag night. Cancel? [y/N] cancelled 2 tasks\n", "ab"},
		{"cancel --tag night", "n\n", 1, "nothing was changed", ""},
		{"cancel --tag night --status pending --yes", "", 0, "1 PENDING task with the tag night\ncancelled 1 task\n", "a"},
		{"cancel --tag none", "", 0, "0 unfinished tasks with the tag none\n", ""},
		{"cancel --all --yes", "", 0, "3 unfinished tasks\ncancelled 3 tasks\n", "abc"},
		{"cancel ", "", 2, "needs task ids, a filter such as --tag night, or --all", ""},
		{"cancel IDa --all", "", 2, "not both", ""},
		{"cancel --all --tag night", "", 2, "--all cancels every task", ""},
		{"cancel --status SUCCESS", "", 2, "only unfinished tasks can be cancelled: SCHEDULED, PENDING", ""},

		{"rm IDd", "", 0, "", "d"},
		{"rm IDd IDa", "", 1, "Only finished tasks can be deleted", "d"},
		{"rm --tag night", "y\n", 0, "1 finished task with the tag night. Delete? [y/N] deleted 1 task\n", "d"},
		{"rm --status PENDING", "", 2, "only finished tasks can be deleted: SUCCESS, FAILURE, REVOKED", ""},
	} {
		t.Run(c.line, func(t *testing.T) {
			api, url := clienttest.New(t)
			line, letters := c.line, map[string]string{}
			for _, letter := range []string{"a", "b", "c", "d"} {
				task := &clienttest.Task{Type: "test.main.add", Args: json.RawMessage("{}")}
				if letter != "c" {
					task.Tags = []string{"night"}
				}
				id := api.Add(task, "")
				letters[id] = letter
				line = strings.ReplaceAll(line, "ID"+letter, id)
				switch letter {
				case "b":
					task.Status = "RETRY"
				case "d":
					task.Status, task.FinishedAt = "SUCCESS", "now"
				}
			}
			var errs strings.Builder
			cli := &CLI{Console: console.Console{In: strings.NewReader(c.answer), Out: io.Discard, Err: &errs, Getenv: func(string) string { return "" }}}
			code := cli.Execute(t.Context(), append([]string{"task"}, append(strings.Fields(line), "--addr", url)...))
			if code != c.code || !strings.Contains(errs.String(), c.err) {
				t.Errorf("got %d, %q; want %d, %q", code, errs.String(), c.code, c.err)
			}
			changed := ""
			for _, id := range api.Order {
				if status := api.Tasks[id].Status; status == "REVOKED" || status == "DELETED" {
					changed += letters[id]
				}
			}
			if changed != c.changed {
				t.Errorf("changed %q, want %q", changed, c.changed)
			}
		})
	}
}
