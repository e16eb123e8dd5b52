package taskpacks

import (
	"encoding/json"
	"testing"
)

func TestCheckpoint(t *testing.T) {
	var state map[string]any
	if found, err := Saved(t.Context(), &state); found || err != nil || Stopping(t.Context()) {
		t.Errorf("outside a node: got %v, %v, want no checkpoint and no stop", found, err)
	}
	if err := Save(t.Context(), make(chan int)); !IsPermanent(err) {
		t.Errorf("saving a channel: got %v, want a permanent error", err)
	}

	next := Call{Items: &Items{}}
	first := Call{Items: &Items{}, Save: func(text []byte) error { next.Saved = text; return nil }}
	first.Items.Add([]byte(`"a"`))
	save, err := PrepareSave(WithCall(t.Context(), first), map[string]uint64{"n": 1<<64 - 1})
	first.Items.Add([]byte(`"too late"`))
	if err != nil || save() != nil {
		t.Fatal(err)
	}
	ctx := WithCall(t.Context(), next)
	for range 2 {
		found, err := Saved(ctx, &state)
		if !found || state["n"] != json.Number("18446744073709551615") || string(next.Items.List()) != `["a"]` {
			t.Errorf("got %v, %v and the items %s, want all digits and one item", state, err, next.Items.List())
		}
	}
	if _, err := Saved(ctx, new(int)); !IsPermanent(err) {
		t.Errorf("reading into another type: got %v, want a permanent error", err)
	}
}
