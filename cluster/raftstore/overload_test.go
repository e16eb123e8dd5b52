package raftstore

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"pytasks/cluster/disk"
)

// TestSlowAppendOnOverloadedMachine checks that only an idle machine blames its disk for an append that
// takes half a minute.
func TestSlowAppendOnOverloadedMachine(t *testing.T) {
	for queue, want := range map[int]int{0: 1, 100: 0} {
		synctest.Test(t, func(t *testing.T) {
			stops := make(chan error, 2)
			l := testLog(halfMinuteFile{inmem{raft.NewInmemStore()}})
			l.cfg.HangTimeout = 10 * time.Second
			l.cfg.Load = func() disk.Load { return disk.Load{Queue: queue} }
			l.cfg.Fatal = func(err error) { stops <- err }
			if err := l.StoreLogs(entries(1, 1)); err != nil || len(stops) != want {
				t.Errorf("%d threads for each CPU: got %v and %d stops, want %d", queue, err, len(stops), want)
			}
		})
	}
}

type halfMinuteFile struct{ LogFile }

func (halfMinuteFile) StoreLogs([]*raft.Log) error {
	time.Sleep(30 * time.Second)
	return nil
}
