package sim

import (
	"context"
	"net/http"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"pytasks/cluster/simnet"
	"pytasks/fsm"
	"pytasks/node/test/history"
	"pytasks/node/test/internal/stories"
)

const (
	// maxFinished is how many finished tasks a cluster with users keeps. They finish ten times as many.
	maxFinished = 150
	// storyPatience is longer than any fault, and than the longest pause between two tries of a webhook.
	storyPatience = 15 * time.Minute
	// receiverURL is where serveWebhooks listens.
	receiverURL = "http://" + clientsIP + ":80"
)

// playStories lets several users run workflows, cached calls and tasks with limits while there are faults.
// Webhooks get their events over the simulated network.
func (w *world) playStories() {
	w.waitLevel()
	clients := w.net.Host(clientsIP)
	transport := newTransport(clients)
	defer transport.CloseIdleConnections()
	token := w.machines[0].adminToken(w.t)
	load := stories.New(stories.Config{
		Nodes: w.apis(), Transport: transport, AdminToken: func(history.Node) string { return token },
		ReceiverURL: receiverURL, Seed: w.seed % 1_000_000, MaxFinished: maxFinished,
		Duration: faultTime, Patience: storyPatience,
	})
	defer w.serveWebhooks(clients, load)()
	if err := load.Setup(context.Background()); err != nil {
		w.violation("create users and webhooks: %v", err)
		return
	}
	if !w.injectFaults(load.Run) {
		return
	}
	var err error
	if w.stories, err = load.Finish(context.Background()); err != nil {
		w.violation("%v", err)
	}
	w.stories.ClocksSet = w.clocksSet
	if w.faults == 0 {
		w.violation("no fault had an effect, so the run proves nothing")
	}
	w.compareStates()
	w.checkCounts()
}

// waitLevel waits until a new cluster has all features.
func (w *world) waitLevel() {
	for _, m := range w.machines {
		for m.node().Parts().State.Level() < fsm.Level4 {
			time.Sleep(100 * time.Millisecond)
		}
	}
}

// serveWebhooks runs a server for webhooks on the host of the clients, until the caller stops it.
func (w *world) serveWebhooks(clients *simnet.Host, handler http.Handler) (stop func()) {
	listener, err := clients.Listen(clientsIP + ":80")
	if err != nil {
		w.violation("listen for webhooks: %v", err)
		return func() {}
	}
	server := &http.Server{Handler: handler}
	w.wg.Go(func() { _ = server.Serve(listener) }) // it ends with ErrServerClosed
	return func() { server.Close() }
}

// checkCounts checks that the state counts nothing after all users have deleted their work.
func (w *world) checkCounts() {
	if w.lastLeader = w.leader(); w.lastLeader == nil {
		w.violation("there is no leader at the end")
		return
	}
	state := w.lastLeader.node().Parts().State
	if c := state.Counts(); c.Live != 0 || c.LiveBytes != 0 || c.Finished != 0 || c.FinishedBytes != 0 {
		w.violation("all tasks were deleted, but the state counts %+v", c)
	}
	if keys := state.UnfinishedWorkflows(); len(keys) > 0 {
		w.violation("all workflows were deleted, but %v are unfinished", keys)
	}
}

// checkStateFile looks for records that the API does not show, after all users have deleted their work and
// the nodes have stopped. One file is enough, because the states are equal.
func (w *world) checkStateFile() {
	db, err := bbolt.Open(filepath.Join(w.lastLeader.dir, "state", "state.db"), 0, &bbolt.Options{ReadOnly: true})
	if err != nil {
		w.violation("open the state file: %v", err)
		return
	}
	defer db.Close()
	_ = db.View(func(tx *bbolt.Tx) error { // returns only the error of this function
		for _, name := range []string{"live", "done", "failed", "workflows", "cache"} {
			if b := tx.Bucket([]byte(name)); b == nil {
				w.violation("the state file has no bucket %q", name)
			} else if n := b.Stats().KeyN; n > 0 {
				w.violation("all tasks were deleted, but the bucket %q has %d records", name, n)
			}
		}
		return nil
	})
}
