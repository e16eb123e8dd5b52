package fsm

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// TestFinishAll checks that each result arrives once, in calls of a limited size, after a failed call too.
func TestFinishAll(t *testing.T) {
	for code, wantErr := range map[Code]error{Code_STALE: nil, Code_INVALID: ErrInvalid} {
		var got, want []*Finish
		for range 300 {
			want = append(want, &Finish{Result: make([]byte, 4000)})
		}
		inQueue(t, func(_ context.Context, call int, cmds []*Command) ([]*Outcome, error) {
			if call == 1 {
				return nil, ErrNoLeader
			}
			for _, c := range cmds {
				got = append(got, c.GetFinish())
			}
			outs := done(cmds)
			outs[1].Code = code
			return outs, nil
		}, func(t *testing.T, q *Queue, l *fakeLog) {
			if err := q.FinishAll(t.Context(), want); !errors.Is(err, wantErr) || !slices.Equal(got, want) {
				t.Errorf("got %d results and %v, want all 300 in order and %v", len(got), err, wantErr)
			}
			if sizes := l.sizes(); len(sizes) > 6 || slices.Max(sizes)*4000 > maxCallBytes {
				t.Errorf("got calls with %v commands, want few calls within maxCallBytes", sizes)
			}
		})
	}
}
