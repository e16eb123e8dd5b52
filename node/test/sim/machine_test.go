package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster"
	"pytasks/cluster/raftstore"
	"pytasks/cluster/simnet"
	"pytasks/httpapi/auth"
	"pytasks/node"
	"pytasks/node/config"
	"pytasks/node/internal/invite"
	"pytasks/node/security"
	"pytasks/node/test/history"
	"pytasks/node/test/internal/sick"
	"pytasks/node/test/internal/stories"
)

// restartPause is how long a node stays down after it has exited by itself.
const restartPause = 2 * time.Second

var errKilled = errors.New("the process was killed")

// machine is a simulated machine with its address, disk and clock, and the node that runs on it.
type machine struct {
	w         *world
	name      string
	ip        string
	dir       string       // for files that are not simulated
	temporary bool         // its node has --temporary
	hidden    bool         // others cannot connect to its cluster port, as behind NAT
	invited   bool         // its node has world.invitation instead of the secret
	clockSkew atomic.Int64 // of its clock, in ns, in addition to world.clockSkew
	boot      atomic.Int64 // how often the machine itself has started

	mu       sync.Mutex
	disk     *disk    // guarded by mu
	proc     *process // the latest start; guarded by mu
	stayDown bool     // do not restart the node when it exits; guarded by mu
}

// process is one start of a node.
type process struct {
	m            *machine
	host         *simnet.Host
	disk         *disk
	ctx          context.Context
	terminate    context.CancelFunc // acts like SIGTERM
	disconnected atomic.Bool
	node         atomic.Pointer[node.Node] // nil until node.New has returned
	ended        chan struct{}
	err          error // read it after ended is closed
}

func (w *world) newMachine(i int) *machine {
	return &machine{
		w: w, name: fmt.Sprintf("n%d", i+1), ip: fmt.Sprintf("10.0.%d.%d", i/200, i%200+1), disk: newDisk(),
		dir: filepath.Join(w.dir, fmt.Sprint("m", i+1)),
	}
}

func (m *machine) config() config.Config {
	cfg := config.Default()
	cfg.Name, cfg.DataDir = m.name, m.dir
	cfg.HTTP, cfg.Gossip, cfg.Cluster = m.ip+":8080", m.ip+":7946", m.ip+":7947"
	cfg.Join, cfg.BootstrapExpect = m.w.join, m.w.expect
	if m.temporary {
		cfg.Temporary, cfg.BootstrapExpect = true, 0
	}
	if m.hidden {
		cfg.Advertise = "10.8.8.8" // no host answers there
	}
	cfg.Secrets = m.w.secrets
	cfg.CPUs, cfg.Memory, cfg.GPUs = m.w.cpus, 8e9, 0
	cfg.DrainTimeout, cfg.MaxVoters = 10*time.Second, m.w.maxVoters
	cfg.Isolation = config.IsolationOff      // no task has a process
	cfg.Anonymous, cfg.RateLimit = "read", 0 // requests take no time in a simulation
	if m.invited {
		cfg.Secrets, cfg.Join = nil, []string{m.w.invitation}
		if err := invite.Take(&cfg); err != nil {
			m.w.t.Error(err)
		}
	}
	if m.w.hasUsers {
		cfg.Anonymous, cfg.MaxFinished = "none", maxFinished
		cfg.TokenTTL = 1000 * time.Hour // clocks may be off by a day
	}
	return cfg
}

// start starts the node. If it exits by itself, it starts again, until it is killed or stopped.
func (m *machine) start() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stayDown = false
	m.launch()
}

// launch starts a new process. The caller holds mu.
func (m *machine) launch() {
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{m: m, host: m.w.net.Host(m.ip), disk: m.disk, ctx: ctx, terminate: cancel, ended: make(chan struct{})}
	m.proc = p
	m.w.note("start", m.name)
	m.w.wg.Go(func() {
		defer cancel()
		pprof.SetGoroutineLabels(pprof.WithLabels(ctx, pprof.Labels("node", m.name))) // see profiler
		p.err = p.run()
		m.w.history.Note(history.Down, m.name)
		close(p.ended)
		m.restartIfFailed(p)
	})
}

// restartIfFailed starts the node again if the process exited by itself.
func (m *machine) restartIfFailed(p *process) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stayDown {
		return
	}
	m.w.note("exited by itself: "+fmt.Sprint(p.err), m.name)
	m.mu.Unlock()
	time.Sleep(restartPause)
	m.mu.Lock()
	if !m.stayDown && m.proc == p {
		m.launch()
	}
}

// fakeCredentials returns the same password and key for every cluster, because creating real ones
// takes long.
var fakeCredentials = sync.OnceValue(func() security.Credentials {
	key, err := auth.NewKey()
	return security.Credentials{
		NewPassword: func(context.Context) (text, hash string, err error) { return "password", "$hash$of$it", nil },
		MatchPassword: func(_ context.Context, hash, text string) bool {
			return hash == "$hash$of$it" &&
				text == "password"
		},
		NewKey: func() (*auth.Key, error) { return key, err },
	}
})

// run runs the node until it ends.
func (p *process) run() error {
	m := p.m
	boot := fmt.Append(nil, m.boot.Load())
	n, err := node.New(p.ctx, node.Host{
		Now:     func() time.Time { return time.Now().Add(time.Duration(m.clockSkew.Load() + m.w.clockSkew.Load())) },
		Listen:  p.host.Listen,
		Network: cluster.Network{Listen: p.host.Listen, Dial: p.host.Dial, Gossip: p.host.Gossip},
		OpenLog: func(string) (raftstore.LogFile, error) {
			if p.disconnected.Load() {
				return nil, errKilled
			}
			return p.disk.open()
		},
		DialWebhook: p.host.DialContext,
		FreeDisk:    p.disk.freeBytes,
		BootID:      func() []byte { return boot },
		Watch:       func(ctx context.Context, _ func(byte), _ func()) { <-ctx.Done() },
		TuneCluster: m.w.tune,
		Fault:       p.fault,
		Logs:        m.w,
		Credentials: fakeCredentials(),
	}, m.config(), history.Pack(journal{p}, nil), sumPack, behindPack, largePack, stories.Pack(journal{p}),
		sick.Pack())
	if err != nil {
		return fmt.Errorf("start: %w", err)
	}
	p.node.Store(n)
	if p.disconnected.Load() {
		n.Fail(errKilled)
	}
	err = n.Run(p.ctx)
	p.disconnect() // this frees whatever still waits for a disk that hangs
	stuck := time.AfterFunc(time.Minute, func() { panic(m.name + " does not exit") })
	defer stuck.Stop()
	return errors.Join(err, n.Close())
}

// disconnect cuts the process off from network and disk. What it still runs has no effect.
func (p *process) disconnect() {
	first := !p.disconnected.Swap(true)
	p.host.Crash()
	if first {
		p.m.w.history.Note(history.Down, p.m.name)
	}
	p.disk.detach()
}

// journal records the attempts that a process runs, until it is disconnected.
type journal struct{ p *process }

func (j journal) Write(e history.Entry) error {
	if j.p.disconnected.Load() {
		return errKilled
	}
	return j.p.m.w.journal.Write(e)
}

// node returns the running node, or nil.
func (m *machine) node() *node.Node {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.proc == nil || m.proc.disconnected.Load() {
		return nil
	}
	return m.proc.node.Load()
}

// noRestart makes the machine stay down after its process ends. It returns the process, or nil if
// there was none.
func (m *machine) noRestart() *process {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stayDown = true
	return m.proc
}

// setCable connects the machine to the network or disconnects it.
func (m *machine) setCable(in bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if in {
		m.proc.host.Plug()
	} else {
		m.proc.host.Unplug()
	}
}

// kill ends the process the way kill -9 does, and waits until it is gone.
func (m *machine) kill() {
	p := m.noRestart()
	p.crash()
	<-p.ended
}

// crash ends the process the way kill -9 does, but does not wait until it is gone.
func (p *process) crash() {
	n := p.node.Load()
	if n != nil { // first, because a node that loses its disk stops by itself, and would close its state properly
		n.Parts().State.SimulateCrash()
	}
	p.disconnect()
	if n != nil {
		n.Fail(errKilled)
	}
	p.terminate()
}

// fault implements node.Host.Fault.
func (p *process) fault(point string) error {
	if p.m.w.killAt == nil || !strings.HasPrefix(point, "secrets.") {
		return nil
	}
	if !p.disconnected.Load() && p.m.w.killAt(p.m, point) {
		p.m.noRestart().crash()
	}
	if p.disconnected.Load() {
		return errKilled
	}
	return nil
}

// stop shuts the node down, like SIGTERM.
func (m *machine) stop() {
	p := m.noRestart()
	if p == nil {
		return
	}
	p.terminate()
	const patience = time.Minute
	select {
	case <-p.ended:
	case <-time.After(patience):
		m.w.violation("%s still runs %s after it was told to stop", m.name, patience)
		m.kill()
	}
}

// losePower is kill, but the state file also loses some of what the kernel had not written to disk,
// unless the file was closed before.
func (m *machine) losePower(rng *rand.Rand) error {
	m.kill()
	m.boot.Add(1)
	if mark, err := os.ReadFile(filepath.Join(m.dir, "state", "state.mark")); err == nil && string(mark) == "closed" {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(m.dir, "state", "state.db"), os.O_RDWR, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	info, err := f.Stat()
	for range 4 {
		if err == nil && info.Size() > 0 {
			_, err = f.WriteAt(make([]byte, 4096), rng.Int64N(info.Size())&^4095)
		}
	}
	return errors.Join(err, f.Close())
}

// wipe gives the machine an empty disk. Its process must have ended. The next start is that of a
// new node.
func (m *machine) wipe() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.disk = newDisk()
	return os.RemoveAll(m.dir)
}

// setDisk changes the faults of the machine's disk.
func (m *machine) setDisk(change func(*disk)) {
	m.mu.Lock()
	d := m.disk
	m.mu.Unlock()
	d.set(change)
}
