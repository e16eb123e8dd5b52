package results

import (
	"context"
	"errors"

	"pytasks/fsm"
	"pytasks/fsm/refs"
)

// FillInputs is Args for a task with inputs. It does not use r.State.
func (r *Reader) FillInputs(ctx context.Context, inputs []*fsm.Input, args []byte, limit int) (*Filled, error) {
	text, err := refs.ParseInputs(args, len(inputs))
	if err != nil {
		return nil, Wrong("%v", err)
	}
	filled, err := r.fillWith(text, limit, func(f *filler, ref refs.Ref) error {
		in := inputs[ref.Input()]
		err := f.addTask(ctx, &fsm.Task{
			Status: fsm.Status_SUCCESS, Tagged: true, Result: in.Result, ResultBlob: in.ResultBlob, ResultFiles: in.Files,
		}, ref.Path)
		if nowhere, ok := errors.AsType[*nowhereError](err); ok {
			return Wrong("the result of input %d has no %q: %v", ref.Input(), ref.Path, nowhere.error)
		}
		return err
	})
	if err == nil && text.IsWhole() {
		if filled.JSON, err = refs.AsArgs(filled.JSON, true); err != nil {
			return nil, Wrong("%v", err)
		}
	}
	return filled, err
}
