package process

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"

	"pytasks/taskpacks"
)

// question is what a worker asks about the checkpoint of its call. If it is empty, the worker only wants to know
// whether the node is stopping.
type question struct {
	Load  bool            `json:"load"`
	Save  json.RawMessage `json:"save"`
	Files []string        `json:"files"` // paths of the new files in Save
}

// reply answers a question.
type reply struct {
	Files    []string        `json:"files,omitempty"` // first, as in a request
	Reply    bool            `json:"reply"`           // always true
	Stopping bool            `json:"stopping"`
	Stopped  bool            `json:"stopped,omitempty"` // the attempt has ended
	Error    string          `json:"error,omitempty"`
	Code     string          `json:"code,omitempty"`
	Yielded  int             `json:"yielded,omitempty"` // after Load: the size of all items, in bytes
	State    json.RawMessage `json:"state,omitempty"`
}

// begin does the part of the work that depends on the order of the call's frames. finish waits for the cluster, and
// returns the frame with the reply.
func (q *question) begin(ctx context.Context, files *callFiles) (finish func() []byte) {
	var (
		r    = reply{Reply: true}
		save func() error
		err  error
	)
	switch {
	case q.Load:
		if _, err = taskpacks.Saved(ctx, &r.State); err == nil && files != nil {
			r.State, err = files.add(r.State, map[inputKey]bool{})
		}
		r.Files, r.Yielded = files.paths(), len(taskpacks.ItemsFrom(ctx).List())
	case q.Save != nil:
		if q.Save, err = files.collectPaths("checkpoint", q.Save, q.Files); err == nil {
			save, err = taskpacks.PrepareSave(ctx, q.Save)
		}
		files.removeValues(q.Files)
	}
	return func() []byte {
		if err == nil && save != nil {
			err = save()
		}
		if err != nil {
			r.Error, r.Stopped = head(err.Error()), ctx.Err() != nil
		}
		if errors.Is(err, errors.ErrUnsupported) {
			r.Code = "upgrade_needed"
		}
		r.Stopping = taskpacks.Stopping(ctx)
		text, _ := json.Marshal(r) // cannot fail, because State is valid
		return append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...)
	}
}
