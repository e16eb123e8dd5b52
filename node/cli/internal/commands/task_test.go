package commands

import (
	"testing"

	"pytasks/node/cli/internal/runview"
)

func TestListsLeaveOutCeleryMessages(t *testing.T) {
	for args, want := range map[string]string{
		`{"to":"ann","$celery":{"positional":["to"]}}`: `{"to":"ann"}`,
		`{"to":"?","$celery":{"args":[1,2]}}`:          `{"to":"?","$celery":{"args":[1,2]}}`,
		`{"inner":{"a":1,"$celery":2}}`:                `{"inner":{"a":1,"$celery":2}}`,
	} {
		if got := string(runview.WithoutMessage([]byte(args))); got != want {
			t.Errorf("%s: got %s, want %s", args, got, want)
		}
	}
}
