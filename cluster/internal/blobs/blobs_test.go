package blobs

import (
	"context"
	"errors"
	"strings"
	"testing"

	"pytasks/cluster/internal/membership"
	"pytasks/cluster/internal/settings"
	"pytasks/cluster/internal/wire"
)

// testLocal returns a node without a cluster, and ends its goroutines with the test.
func testLocal(t *testing.T, cfg settings.Config) membership.Local {
	t.Helper()
	cfg.Dir, cfg.Name, cfg.Boot = t.TempDir(), cfg.ID, 1
	settings.SetDefaults(&cfg)
	local, err := membership.Open(&cfg)
	if err != nil {
		t.Fatal(err)
	}
	local.Self.Refresh()
	t.Cleanup(func() {
		local.Life.Stop()
		local.Life.Wait()
	})
	return local
}

// nodes answers the request to fetch all blobs with the error of each node.
type nodes map[string]error

func (n nodes) Call(_ context.Context, id, _ string, _ []byte) ([]byte, error) { return nil, n[id] }

var errFull = errors.New("the disk is full")

func TestSpread(t *testing.T) {
	for _, test := range []struct {
		name, voters string
		demoted      bool
		nodes        nodes
		want         error
	}{
		{"all others have them", "a b x", false, nil, nil},
		{"one of two others is full", "a b x", false, nodes{"b": errFull}, wire.ErrCopying},
		{"one of four others is full", "a b c d x", false, nodes{"b": errFull}, nil},
		{"an older release", "a b x", false, nodes{"b": wire.ErrNoMethod}, nil},
		{"not a voter", "a b", false, nodes{"b": errFull}, nil},
		{"one of two is demoted", "a x", true, nodes{"a": errFull}, nil},
		{"one of two is removed", "a x", false, nodes{"a": errFull}, wire.ErrCopying},
	} {
		c := New(testLocal(t, settings.Config{ID: "a"}), test.nodes)
		if err := c.Spread(t.Context(), strings.Fields(test.voters), "x", test.demoted); !errors.Is(err, test.want) {
			t.Errorf("%s: got %v, want %v", test.name, err, test.want)
		}
	}
}

// TestNextVoter: the candidates fetch one after the other, and the first that succeeds may vote.
func TestNextVoter(t *testing.T) {
	c := New(testLocal(t, settings.Config{ID: "a"}), nodes{"b": errFull})
	for round, want := range []string{"", "", "c"} {
		if round > 0 {
			<-c.Fetched()
		}
		if got := c.NextVoter(t.Context(), []string{"b", "c", "d"}); got != want {
			t.Errorf("round %d: got %q, want %q", round, got, want)
		}
	}
}
