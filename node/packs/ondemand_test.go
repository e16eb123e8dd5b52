package packs

import (
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// queueState has waiting tasks, and node 1 is full.
type queueState map[fsm.QueueKey]int

func (s queueState) StartableCounts() map[fsm.QueueKey]int { return s }

func (queueState) NodeLoad(number uint32) fsm.Load {
	return fsm.Load{{Needs: fsm.Amounts{CPU: 4000}}: int(number)}
}

func TestOffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const script = "s@script+1"
		one := fsm.Amounts{CPU: 1000}
		pending := queueState{
			{Pack: script, Where: "gpu=yes", Needs: one}: 2, {Pack: "installed@1", Needs: one}: 9, {Pack: "compiled", Needs: one}: 9,
		}
		var offers Offers
		compiled, err := taskpacks.NewRegistry()
		if err != nil {
			t.Fatal(err)
		}
		catalog := NewCatalog(compiled, slog.New(slog.DiscardHandler))
		check := func(who string, change func(*fsm.Node), want ...string) {
			t.Helper()
			n := &fsm.Node{Slots: 4, StartLabels: []*fsm.Label{{Key: "gpu", Value: "yes"}}}
			if change != nil {
				change(n)
			}
			if got := offers.For(n, pending, catalog); !slices.Equal(got, want) {
				t.Errorf("%s: got the offers %q, want %q", who, got, want)
			}
		}
		check("without the label", func(n *fsm.Node) { n.StartLabels = nil })
		check("draining", func(n *fsm.Node) { n.Draining = true })
		check("invited", func(n *fsm.Node) { n.Invited = &fsm.Invited{} })
		check("after a failure", func(n *fsm.Node) { n.Packs = []byte(`[{"name":"s","release":"script+1","status":"failed"}]`) })
		isFull := func(n *fsm.Node) { n.Number = 1 }
		check("the first full one", isFull, script)
		check("the second full one", isFull, script)
		check("a third full one", isFull)
		check("the first", nil, script)
		check("the second", nil, script)
		check("a third for two tasks", nil)
		time.Sleep(offerLasts + time.Second)
		check("when the tasks still wait", nil, script)
	})
}
