package process

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"

	"pytasks/taskpacks"
)

// maxQuestions limits the questions of a shared call that wait for their replies.
const maxQuestions = 1024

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

// reply answers a question of the running call.
func (w *worker) reply(ctx context.Context, q *question) error {
	if _, err := w.requests.Write(q.begin(ctx, w.files)()); err != nil {
		return io.EOF
	}
	return nil
}

// reply answers questions in their order, but does not wait. A save may take minutes during an outage, and the
// frames of all calls in the process would queue behind those of this one.
func (c *sharedCall) reply(ctx context.Context, q *question) error {
	if c.questions == nil {
		c.questions = make(chan func() []byte, maxQuestions)
		c.replying.Go(func() {
			for finish := range c.questions {
				c.mux.send(c.number, frameMessage, finish())
			}
		})
	}
	select {
	case c.questions <- q.begin(ctx, c.files):
		return nil
	default:
		return badFrame("more than %d checkpoints are waiting to be saved: wait for each one", maxQuestions)
	}
}

// finishReplies waits until the call's checkpoints are saved, or have failed.
func (c *sharedCall) finishReplies() {
	if c.questions != nil {
		close(c.questions)
		c.replying.Wait()
	}
}
