package fsm

import (
	"fmt"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

func drawCheckpoint(rt *rapid.T, m *model) *Command {
	key, attempt := drawTask(rt, m, Status_STARTED)
	last := m.tasks[key].GetSaved().GetNumber()
	number := rapid.SampledFrom([]uint64{last + 1, last + 1, last + 2, last, 1}).Draw(rt, "number")
	c := save(key, attempt, number, rapid.SampledFrom([]string{"1", "2", "1", ""}).Draw(rt, "state"), drawFiles(rt)...)
	if b := drawBlob(rt); b != nil {
		c.GetCheckpoint().Saved.Value, c.GetCheckpoint().Saved.ValueBlob = nil, b
	}
	return c
}

// contentOf returns a text that is equal for checkpoints with the same content.
func contentOf(s *Saved) string {
	text := fmt.Sprintf("%s %x", s.GetValue(), s.GetValueBlob().GetDigest())
	for _, f := range s.GetFiles() {
		text += fmt.Sprintf(" %x", f.Blob.Digest)
	}
	return text
}

func (m *model) checkpoint(c *Checkpoint) *Outcome {
	s := c.Saved
	if s.Number == 0 || !nameable(s.ValueBlob) || !fileable(s.Files) || len(s.Value) == 0 && s.ValueBlob == nil {
		return &Outcome{Code: Code_INVALID}
	}
	t, out := m.running(c.Key, c.Attempt)
	if t == nil {
		return out
	}
	isNew := contentOf(s) != contentOf(t.Saved)
	out = &Outcome{Status: Status_STARTED}
	switch {
	case s.Number > t.Saved.GetNumber():
		m.change(t, func(t *Task) {
			t.Saved = proto.CloneOf(s)
			t.Saved.Attempt, t.Saved.TimeMs = t.Attempt, m.clock()
			if isNew {
				t.Lost = 0
			}
		})
	case t.Saved.Attempt < t.Attempt, s.Number == t.Saved.Number && isNew:
		out.Code = Code_CONFLICT
	}
	return out
}
