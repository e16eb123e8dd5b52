package confine

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster"
	"pytasks/cluster/blob"
)

// brokenLine reaches an invited node only after some time.
type brokenLine struct {
	Cluster
	until time.Time
}

func (l brokenLine) Call(context.Context, string, string, []byte) ([]byte, error) {
	if time.Now().Before(l.until) {
		return nil, cluster.ErrUnreachable
	}
	return []byte("chunk"), nil
}

// TestTransferOutlastsConnection: a transfer that has begun waits for the node to connect again, but not for ever.
func TestTransferOutlastsConnection(t *testing.T) {
	for outage, want := range map[time.Duration]error{chunkTimeout / 2: nil, 2 * chunkTimeout: cluster.ErrUnreachable} {
		synctest.Test(t, func(t *testing.T) {
			g := New(Config{Cluster: brokenLine{until: time.Now().Add(outage)}})
			if _, err := g.readChunk(t.Context(), "a", blob.Digest{}, 1<<20); !errors.Is(err, want) {
				t.Errorf("after %v: got %v, want %v", outage, err, want)
			}
		})
	}
}
