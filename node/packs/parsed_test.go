package packs

import (
	"log/slog"
	"slices"
	"testing"

	"pytasks/fsm"
)

func TestEqualPacksAreParsedOnce(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	node := func(status string) *fsm.Node {
		return &fsm.Node{Packs: []byte(`[{"name":"a","release":"1","status":"` + status + `"},{"name":"b"}]`)}
	}
	first := parsedPacks{}.next([]*fsm.Node{node("preparing"), node("failed"), node("preparing")}, log)
	second := first.next([]*fsm.Node{node("preparing"), node("ready")}, log)
	if len(second) != 2 || &first.of(node("preparing"), log)[0] != &second.of(node("preparing"), log)[0] {
		t.Errorf("got %v after %v, want one kept, one dropped and one new", second, first)
	}
	for range 2 { // the first use must not change them
		for status, want := range map[string][]string{"preparing": {"b"}, "ready": {"a@1", "b"}, "failed": {"b"}} {
			if got := keysOf(second.of(node(status), log)); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", status, got, want)
			}
		}
	}
}
