package scheduler

import (
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

func serveCards(t *testing.T, nodes []fsm.Amounts, story func(f *factory)) {
	t.Helper()
	serveFactory(t, nodes, func(f *factory) {
		f.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level5}}})
		story(f)
	})
}

// cards makes a task ask for thousandths of GPUs.
func cards(size uint32) func(*fsm.NewTask) {
	return func(n *fsm.NewTask) {
		n.Resources = &fsm.Resources{CpuMilli: 1000, Gpus: size / 1000, GpuShare: size % 1000}
	}
}

func TestSharesLeaveCardsFree(t *testing.T) {
	serveCards(t, []fsm.Amounts{amounts(8, 8, 1), amounts(8, 8, 1)}, func(f *factory) {
		for range 4 {
			f.is(fsm.Status_STARTED, f.submit("p.share", time.Hour, cards(250)))
		}
		f.is(fsm.Status_STARTED, f.submit("p.whole", time.Hour, cards(1000)))
		f.is(fsm.Status_PENDING, f.submit("p.share", time.Hour, cards(1)))
	})
}

func TestLeaderFollowsCards(t *testing.T) {
	serveCards(t, []fsm.Amounts{amounts(8, 8, 2)}, func(f *factory) {
		report := func(taken uint32, cards ...*fsm.Card) {
			h := &fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, Cards: cards, Taken: &fsm.Resources{Gpus: taken}}
			if err := f.Heartbeat(h); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		f.submit("p.a", time.Hour, cards(400))
		f.submit("p.a", time.Hour, cards(400))
		report(0, &fsm.Card{Held: []uint32{400}}, &fsm.Card{Held: []uint32{400}})
		whole := f.submit("p.whole", time.Hour, cards(1000))
		f.is(fsm.Status_PENDING, whole)
		// The shares on a card of other people take nothing of the second card.
		report(1, &fsm.Card{Held: []uint32{400, 400}, Taken: true}, &fsm.Card{})
		f.is(fsm.Status_STARTED, whole)
		small := f.submit("p.small", time.Hour, cards(100))
		const want = "needs 0.1 GPUs and 1 CPU, but other people use 1 GPU of node n1, which leaves no GPUs free"
		if got := f.Explain(f.record(small)).GetReason(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		report(0, &fsm.Card{Held: []uint32{400, 400}}, &fsm.Card{Held: []uint32{1000}})
		f.is(fsm.Status_STARTED, small)
	})
}

// TestWholeCardIsNotStarved keeps shares running that never end at the same time.
func TestWholeCardIsNotStarved(t *testing.T) {
	for _, takes := range []time.Duration{3 * time.Second, 20 * time.Second} {
		serveCards(t, []fsm.Amounts{amounts(16, 8, 2)}, func(f *factory) {
			for range 8 {
				f.submit("p.share", takes, cards(250))
				f.run(takes / 8)
			}
			whole := f.submit("p.whole", time.Hour, cards(2000))
			for range (reserveAfter + 2*takes) / (250 * time.Millisecond) {
				for range f.step(250 * time.Millisecond) {
					f.submit("p.share", takes, cards(250))
				}
			}
			f.is(fsm.Status_STARTED, whole)
		})
	}
}
