package folders

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func twoBatches() *sample {
	files := map[string]string{}
	for i := range 2 * batchBytes / unit {
		files[fmt.Sprint(i)] = noise(fmt.Sprint(i))
	}
	return newSample("ann", "/a", files)
}

// slowCluster takes time for each answer with blocks. fault is called before it delivers one.
type slowCluster struct {
	*testNode
	fault func(ctx context.Context, from string, answer []byte) error
}

func (c slowCluster) Call(ctx context.Context, id, method string, body []byte) ([]byte, error) {
	answer, err := c.testNode.Call(ctx, id, method, body)
	if len(answer) > unit {
		time.Sleep(50 * time.Millisecond)
		err = c.fault(ctx, id, answer)
	}
	return answer, err
}

// TestOnlyHolderIsAtWork: a node that checks its files after a restart starts no line, but still gives its blocks.
func TestOnlyHolderIsAtWork(t *testing.T) {
	run(t, 2, func(t *testing.T, nodes ...*testNode) {
		a, b, s := nodes[0], nodes[1], twoBatches()
		a.cfg.PerUser, a.cfg.Total, b.cfg.PerUser, b.cfg.Total = 1<<30, 1<<30, 1<<30, 1<<30
		_, err := a.send(s, false)
		must(t, err)
		a.restart()
		sh, err := a.shelfOf("ann")
		must(t, err)
		sh.building <- struct{}{}
		var own sync.WaitGroup
		own.Go(func() { wantError(t, "the holder", a.read(s), nil) })
		synctest.Wait()
		wantError(t, "the other node", b.read(s), nil)
		<-sh.building
		own.Wait()
	})
}

// TestLine: nodes that want a version at once pass it on, and get it although c in the middle fails.
func TestLine(t *testing.T) {
	s := twoBatches()
	for name, fault := range map[string]func(ctx context.Context, answer []byte) error{
		"healthy": func(context.Context, []byte) error { return nil },
		"stalled": func(ctx context.Context, _ []byte) error { <-ctx.Done(); return ctx.Err() },
		"lying":   func(_ context.Context, answer []byte) error { answer[100]++; return nil },
	} {
		run(t, 5, func(t *testing.T, nodes ...*testNode) {
			for _, n := range nodes {
				n.cfg.PerUser, n.cfg.Total = 1<<30, 1<<30
				n.cfg.Cluster = slowCluster{n, func(ctx context.Context, from string, answer []byte) error {
					if from != "c" {
						return nil
					}
					return fault(ctx, answer)
				}}
			}
			_, err := nodes[0].send(s, false)
			must(t, err)
			var all sync.WaitGroup
			for _, n := range nodes[1:] {
				all.Go(func() { wantError(t, name, n.read(s), nil) })
				synctest.Wait()
			}
			all.Wait()
			if got := nodes[0].sent.Load() / int64(len(s.files)*unit); got != 1 {
				t.Errorf("%s: the first node has sent %d copies, want 1", name, got)
			}
		})
	}
}
