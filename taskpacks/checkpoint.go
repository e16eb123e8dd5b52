package taskpacks

import (
	"context"
	"encoding/json"
	"fmt"
)

// checkpoint is the JSON in Call.Saved.
type checkpoint struct {
	State json.RawMessage `json:"state"`
	Items json.RawMessage `json:"items,omitempty"` // the list of what the task had yielded
}

// Save replaces the task's checkpoint, and returns when a majority of the cluster has it on disk. The next
// attempt gets it from Saved. encoding/json writes state, which may contain Files from SaveFile. Outside a node,
// Save only checks that state can be written. After saving nil, the next attempt starts from zero.
//
// A File ends with the last checkpoint that has it. To return it after that, call SaveFile again.
func Save(ctx context.Context, state any) error {
	save, err := PrepareSave(ctx, state)
	if err != nil {
		return err
	}
	return save()
}

// PrepareSave is Save for a func that goes on working meanwhile. It takes a copy of state and of the items
// so far, which save then stores. Call the functions in order, and one at a time.
func PrepareSave(ctx context.Context, state any) (save func() error, err error) {
	var c checkpoint
	if c.State, err = encodeAny(state); err != nil {
		return nil, Permanent(fmt.Errorf("the checkpoint cannot be written as JSON: %w", err))
	}
	call, _ := CallFrom(ctx)
	if call.Save == nil {
		return func() error { return nil }, nil
	}
	if items := ItemsFrom(ctx); !items.Empty() {
		c.Items = items.List()
	}
	text, err := encodeAny(c)
	return func() error { return call.Save(text) }, err
}

// Saved decodes the checkpoint that this attempt has started with into the pointer state. If there is none, it
// returns false, and leaves state alone. It also restores the items that were yielded before the checkpoint.
func Saved(ctx context.Context, state any) (found bool, err error) {
	call, _ := CallFrom(ctx)
	if len(call.Saved) == 0 {
		return false, nil
	}
	var c checkpoint
	if err = json.Unmarshal(call.Saved, &c); err == nil {
		if string(c.State) == "null" {
			return false, nil
		}
		err = decodeNumbers(c.State, state)
	}
	if err != nil {
		return false, Permanent(fmt.Errorf("read the checkpoint: %w", err))
	}
	if c.Items != nil {
		ItemsFrom(ctx).restore(c.Items)
	}
	return true, nil
}

// Stopping reports whether a drain, a shutdown or the node's time limit is going to stop this attempt. The func
// can then call Save, and return ErrMove. To wait for that moment, use Call.Stopping.
func Stopping(ctx context.Context) bool {
	call, _ := CallFrom(ctx)
	select {
	case <-call.Stopping:
		return true
	default:
		return false
	}
}
