//go:build linux

package chaos

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/history"
	"pytasks/node/test/internal/stories"
)

// sharedMaxFinished is how many finished tasks a shared cluster keeps. Its users finish ten times as many in
// each round.
const sharedMaxFinished = 150

// sharedCluster is a cluster that several users share.
type sharedCluster struct {
	*cluster
	receiver *host // runs the server of the webhooks
}

// newSharedCluster starts three nodes that want a token for every request, and keep little of everything.
func newSharedCluster(t *testing.T) *sharedCluster {
	t.Helper()
	c := newCluster(t, program(t), t.TempDir(), 3,
		"--max-finished", fmt.Sprint(sharedMaxFinished), "--max-idempotency-keys", "500", "--keep-audit", "2m")
	for _, n := range c.all {
		n.isPrivate = true
	}
	receiver, err := c.network.addHost()
	check(t, err)
	c.all.start()
	return &sharedCluster{c, receiver}
}

// playRound lets the users play their stories for a minute, cuts a node off for a moment, and checks what
// they have seen. In the end they have deleted all their work, and their connections are closed.
func (c *sharedCluster) playRound(t *testing.T, number int) {
	t.Helper()
	var listener net.Listener
	check(t, c.receiver.inNetwork(func() (err error) {
		listener, err = net.Listen("tcp", c.receiver.ip+":0")
		return err
	}))
	transport := &http.Transport{DialContext: c.dial, MaxIdleConnsPerHost: 8, DisableCompression: true}
	defer transport.CloseIdleConnections()
	load := stories.New(stories.Config{
		Nodes: c.apis(), Transport: loopbackHost{transport}, ReceiverURL: "http://" + listener.Addr().String(),
		AdminToken: func(n history.Node) string { return strings.TrimPrefix(c.nodeFor(n.Name).token(), "Bearer ") },
		Seed:       uint64(number), MaxFinished: sharedMaxFinished, Duration: roundTime, Patience: 5 * time.Minute,
	})
	receiver := &http.Server{Handler: load}
	served := make(chan error, 1)
	go func() { served <- receiver.Serve(listener) }()
	defer func() { receiver.Close(); <-served }()
	check(t, load.Setup(t.Context()))
	c.splitDuring(t, number, load.Run)
	record, err := load.Finish(t.Context())
	t.Logf("round %d:\n%s", number, record)
	for _, v := range stories.Check(record, c.readJournals(t)) {
		t.Errorf("round %d: %s", number, v)
	}
	check(t, err)
}
