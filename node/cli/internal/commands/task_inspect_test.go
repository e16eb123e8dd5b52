package commands

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client/clienttest"
)

func TestTaskFailures(t *testing.T) {
	api, url := clienttest.New(t)
	var out, errs strings.Builder
	cli := &CLI{Console: console.Console{Out: &out, Err: &errs, Getenv: func(string) string { return "" }}}
	if code := cli.Execute(t.Context(), []string{"task", "failures", "--type", "shop.*", "--addr", url}); code != 0 {
		t.Fatalf("got %d: %s", code, errs.String())
	}
	for _, text := range []string{"1203", "shop.main.pay", "3f2a9c81d4e7", "Refused: order … was refused"} {
		if !strings.Contains(out.String(), text) {
			t.Errorf("the table does not have %q:\n%s", text, out.String())
		}
	}
	if !strings.Contains(errs.String(), "There may be more") {
		t.Errorf("got %q", errs.String())
	}
	if got := api.Requests()[0]; !strings.Contains(got, "/tasks/failures?retried=false&type=shop.%2A") {
		t.Errorf("asked for %s", got)
	}
}

func TestShowCheckpoint(t *testing.T) {
	api, url := clienttest.New(t)
	api.Override = func(w http.ResponseWriter, _ *http.Request) bool {
		fmt.Fprint(w, `{"id":"long","status":"STARTED","pending_reason":"node a is silent","lost_after":300,
			"checkpoint":{"number":7,"attempt":2,"saved_at":"2030-01-15T12:00:00Z","size":3145728}}`)
		return true
	}
	_, out, errs := runCLI(t, nil, "task", "get", "long", "--addr", url)
	for _, want := range []string{"STARTED (node a is silent)", "5m without contact", "number 7, 3", "2030-01-1", "by attempt 2"} {
		if !strings.Contains(out, want) {
			t.Errorf("got\n%s%s\nwant %q", out, errs, want)
		}
	}
}
