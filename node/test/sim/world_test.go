package sim

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/cluster"
	"pytasks/cluster/secret"
	"pytasks/cluster/simnet"
	"pytasks/node/test/history"
	"pytasks/node/test/internal/stories"
)

// world is a cluster of real nodes on simulated machines in virtual time, with its clients.
type world struct {
	t          *testing.T
	seed       uint64
	dir        string
	net        *simnet.Network
	machines   []*machine
	join       []string
	expect     int
	maxVoters  int
	cpus       int                   // of each machine
	tune       func(*cluster.Config) // nil in most tests
	secrets    []secret.Secret       // of all nodes; nil in most tests
	invitation string                // for invited machines
	// killAt reports whether to kill a machine that has reached a failpoint of package security. It
	// is nil in most tests.
	killAt    func(m *machine, point string) bool
	history   *history.Recorder
	journal   history.Memory
	clockSkew atomic.Int64   // of all clocks, in ns
	wg        sync.WaitGroup // every node's process
	finished  bool           // the run is complete, so its history can be checked
	// hasUsers means that the clients are users with tokens, and that the nodes keep few results. stories is
	// what these users have seen; nil until they are done.
	hasUsers bool
	stories  *stories.Record
	// lastLeader led when these users were done, so its state file is complete.
	lastLeader *machine

	mu         sync.Mutex
	log        bytes.Buffer // of all nodes, with notes about faults; guarded by mu
	violations []string     // guarded by mu
	faults     int          // faults that had an effect; guarded by mu
	clocksSet  time.Time    // when a fault first changed a clock; guarded by mu
}

// newWorld returns a world whose machines are off. The caller must be in a synctest bubble.
func newWorld(t *testing.T, seed uint64, size int) *world {
	t.Helper()
	w := &world{t: t, seed: seed, dir: memoryDir(t), net: simnet.New(seed), history: history.NewRecorder(time.Now),
		expect: size, maxVoters: 5, cpus: 4}
	for i := range size {
		w.machines = append(w.machines, w.newMachine(i))
	}
	for _, m := range w.machines[:min(size, 5)] {
		w.join = append(w.join, m.ip+":7946")
	}
	return w
}

// memoryDir returns a folder for the files of a world, in memory if possible.
func memoryDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "pytasks-sim-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

// Write collects the log lines of the nodes.
func (w *world) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(line)
}

// note records what happens to a node. "" means all nodes.
func (w *world) note(what, node string) {
	w.history.Note(what, node)
	fmt.Fprintf(w, "time=%s ---- %s %s\n", time.Now().Format("2006-01-02T15:04:05.000"), what, node)
}

// violation records a broken promise.
func (w *world) violation(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	w.note("VIOLATION "+text, "")
	w.mu.Lock()
	defer w.mu.Unlock()
	w.violations = append(w.violations, text)
}

// countFault counts a fault if it had an effect.
func (w *world) countFault(effect bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if effect {
		w.faults++
	}
}

// noteClockSet records that a fault has changed a clock.
func (w *world) noteClockSet(what, node string) {
	w.note(what, node)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.clocksSet.IsZero() {
		w.clocksSet = time.Now()
	}
}

// useSecret makes the nodes use TLS. It skips some years, because no certificate is valid when a bubble begins.
func (w *world) useSecret() {
	time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)))
	w.secrets = []secret.Secret{secret.New()}
}

// startAll starts the machines, the invited ones when there is a cluster that can invite them.
func (w *world) startAll() {
	for _, m := range w.machines {
		if m.invited && w.invitation == "" {
			w.invite()
		}
		m.start()
	}
}

func (w *world) invite() {
	for end := time.Now().Add(startTimeout); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if m := w.leader(); m != nil && m.node().Parts().State.Authority() != nil {
			a := m.send(w.t.Context(), http.MethodPost, "/invitations",
				`{"temporary":true,"max_uses":0,"expires":"72h"}`, m.adminToken(w.t))
			if w.invitation = stringField(a.Body.Bytes(), "invitation"); w.invitation == "" {
				w.violation("invite: %d %s", a.Code, a.Body)
			}
			return
		}
	}
	w.violation("no authority within %s", startTimeout)
}

func (w *world) stopAll() {
	var wg sync.WaitGroup
	for _, m := range w.machines {
		wg.Go(m.stop)
	}
	wg.Wait()
	w.wg.Wait()
	time.Sleep(10 * time.Second) // memberlist does not wait for its goroutines
}

// leader returns the machine whose node leads, or nil.
func (w *world) leader() *machine {
	for _, m := range w.machines {
		if n := m.node(); n != nil && n.Parts().Cluster.IsLeader() {
			return m
		}
	}
	return nil
}

// waitHealthy waits until all nodes are one cluster. If that takes longer than within, it records a
// violation and returns false.
func (w *world) waitHealthy(within time.Duration) bool {
	var why string
	for end := time.Now().Add(within); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if why = w.problem(); why == "" {
			return true
		}
	}
	w.violation("not one cluster within %s: %s", within, why)
	return false
}

// problem returns why the cluster is not healthy, or "" if it is.
func (w *world) problem() string {
	leader := w.leader()
	if leader == nil {
		return "no leader"
	}
	n := leader.node()
	if n == nil {
		return "the leader is gone"
	}
	most := min(len(w.machines), w.maxVoters)
	want := most - (most+1)%2 // a node that got its vote while another was away may keep it
	for _, m := range w.machines {
		node := m.node()
		switch {
		case node == nil:
			return m.name + " is down"
		case node.Registration() == nil:
			return m.name + " is not registered"
		}
		s := node.Parts().Cluster.Status()
		if s.Leader != n.Parts().ID {
			return fmt.Sprintf("%s follows %q, not %s", m.name, s.Leader, leader.name)
		}
		if len(s.Voters) < want || len(s.Voters) > most {
			return fmt.Sprintf("%s knows %d voters, want %d to %d", m.name, len(s.Voters), want, most)
		}
		if name := w.unknownTo(node.Parts().Cluster); name != "" {
			return fmt.Sprintf("%s does not know %s as a living member", m.name, name)
		}
	}
	return ""
}

// unknownTo returns the name of a node that c should know as a living member, and does not. Attached nodes and
// other light nodes do not know each other.
func (w *world) unknownTo(c *cluster.Cluster) string {
	alive := map[string]bool{}
	for _, member := range c.Members() {
		alive[member.ID] = member.Status == cluster.Alive && member.Role != cluster.None
	}
	for _, m := range w.machines {
		n := m.node()
		if n == nil {
			return m.name
		}
		other := n.Parts().Cluster
		apart := other != c && c.IsLight() && other.IsLight() && (c.IsAttached() || other.IsAttached())
		if !apart && !alive[n.Parts().ID] {
			return m.name
		}
	}
	return ""
}

// clientsIP is the address of the machine on which the clients run. It has no faults.
const clientsIP = "10.9.9.9"

// apis returns where clients reach the nodes.
func (w *world) apis() (nodes []history.Node) {
	for _, m := range w.machines {
		nodes = append(nodes, history.Node{Name: m.name, URL: "http://" + m.ip + ":8080"})
	}
	return nodes
}

// newTransport returns a transport for the clients on a host.
func newTransport(host *simnet.Host) *http.Transport {
	return &http.Transport{DialContext: host.DialContext, MaxIdleConnsPerHost: 4, IdleConnTimeout: time.Minute}
}

// newWorkload returns clients for each node.
func (w *world) newWorkload(cfg history.Config) (*history.Workload, func()) {
	transport := newTransport(w.net.Host(clientsIP))
	cfg.Nodes, cfg.Recorder, cfg.Seed = w.apis(), w.history, w.seed
	cfg.Transport = func(int) http.RoundTripper { return transport }
	load, err := history.NewWorkload(cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	return load, transport.CloseIdleConnections
}

// compareStates checks that the states of all nodes that hold the log are equal, byte for byte.
func (w *world) compareStates() {
	type view struct{ name, state string }
	var views []view
	for range 100 { // the leader may write entries in between
		views = views[:0]
		for _, m := range w.machines {
			n := m.node()
			if n == nil {
				w.violation("%s is down at the end", m.name)
				return
			}
			if n.Parts().State.IsExcerpt() {
				continue
			}
			index, sum, err := n.Parts().State.Digest()
			if err != nil {
				w.violation("digest of %s: %v", m.name, err)
				return
			}
			views = append(views, view{m.name, fmt.Sprintf("%d %x", index, sum[:8])})
		}
		differs := func(v view) bool { return v.state != views[0].state }
		if !slices.ContainsFunc(views, differs) {
			return
		}
		time.Sleep(500 * time.Millisecond)
	}
	w.violation("the states differ: %v", views)
}

// report checks what clients and tasks have recorded. If there are violations, the test fails and
// says where the log is. The caller must be outside the synctest bubble.
func (w *world) report(t *testing.T) {
	t.Helper()
	found := w.violations
	if w.finished {
		r := history.Check(w.history.History(), w.journal.Entries(), history.Options{
			MinRate: minRate, Faults: w.faults, Grace: time.Minute,
		})
		found = append(found, r.Violations...)
		if *seedCount == 1 {
			t.Logf("%d faults\n%v", w.faults, r)
		} else {
			t.Logf("%d graphs, %d failed, %d values computed again", r.Graphs, r.FailedGraphs, r.Remakes)
		}
	}
	if w.stories != nil {
		found = append(found, stories.Check(w.stories, w.journal.Entries())...)
		if *seedCount == 1 {
			t.Logf("%d faults\n%v", w.faults, w.stories)
		}
	}
	if len(found) == 0 {
		return
	}
	dir, err := os.MkdirTemp("", fmt.Sprintf("pytasks-sim-seed-%d-", w.seed))
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "log"), w.log.Bytes(), 0o600)
	}
	if err == nil {
		err = w.history.History().Save(filepath.Join(dir, "history.jsonl"))
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "violations"), []byte(strings.Join(found, "\n")+"\n"), 0o600)
	}
	if err == nil && w.stories != nil {
		err = w.stories.Save(filepath.Join(dir, "stories.json"))
	}
	t.Errorf("seed %d broke %d promises; log and history are in %s (%v):\n%s", w.seed, len(found), dir, err,
		strings.Join(found[:min(len(found), 20)], "\n"))
}
