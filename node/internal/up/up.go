package up

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/remembered"
)

// Ports are the ports of a node's API, of gossip, and of calls between nodes.
type Ports [3]int

const httpPort, gossipPort, clusterPort = 0, 1, 2

// Config says what Up or Down should do.
type Config struct {
	Name       string   // of the cluster; default: the current one if Up has made it, or else "default"
	Hosts      []string // SSH destinations
	SSHOptions []string // arguments of ssh; nil keeps the remembered ones
	Dir        string   // folder for the folders of new nodes; default: that of the first ones, or ~/.pytasks
	Ports      Ports    // of new nodes; default: those of the others, or the usual ones
	Binaries   []string // a program for each platform; default: this program
	Share      []string // more paths that tasks may read and write on all nodes; see CheckShared
	Unshare    []string // shared paths to close again
	DeleteData bool     // for Down

	Version  string // of this program
	Store    remembered.Store
	Say      func(line string) // shows progress; must be safe for concurrent use
	Terminal io.Writer         // where ssh may ask questions; nil if there is none
}

// places is what the remembered cluster has for Up and Down.
type places struct {
	Base string            // --dir
	Dirs map[string]string // the folder of each node by its SSH destination; host names can change
}

// host is a machine during one command. A new one gets a Name and Ports in its facts.
type host struct {
	*session // nil if the login has failed
	facts
	ssh     string
	clock   time.Duration // how far it is ahead of this machine's
	address string        // at which the others have reached it
	pending bool          // the node must start or restart
	failed  bool          // it could not be added
}

func (h *host) addr(port int) string { return net.JoinHostPort(h.address, strconv.Itoa(h.Ports[port])) }

// run is one run of Up or Down.
type run struct {
	Config
	known    *remembered.Cluster // without a key if this machine does not know the cluster
	places   places
	binaries map[string]*binary
	hosts    []*host
	logins   sync.Mutex // lets one ssh at a time use the terminal
	secret   string
	shared   sharing
	founders int // 0 if the cluster exists
}

// Up adds the hosts to a cluster, and makes all its hosts run the same program. It returns the cluster's name and state.
func Up(ctx context.Context, cfg Config) (name string, view *client.Cluster, err error) {
	r, err := newRun(cfg)
	if err != nil {
		return "", nil, err
	}
	defer r.close()
	if err := r.check(ctx); err != nil {
		return "", nil, fmt.Errorf("%w\nNothing was changed", err)
	}
	var failed error // of some hosts, while the cluster works
	if r.founders > 0 {
		err = r.found(ctx)
	} else if err = r.startStopped(ctx); err == nil {
		if failed = r.add(ctx); failed == nil { // first, because a host whose folder was deleted may have had a vote
			failed = r.restartChanged(ctx)
		}
	}
	if err == nil && ctx.Err() == nil {
		view, err = r.finish(ctx)
	}
	if err == nil && failed == nil && len(r.shared.Paths) > 0 {
		r.Say("shared with tasks: " + strings.Join(r.shared.Paths, ", "))
	}
	return r.Name, view, cmp.Or(errors.Join(failed, err), context.Cause(ctx))
}

// Down stops the nodes of a cluster, or only those of the named hosts. It forgets those hosts.
func Down(ctx context.Context, cfg Config) error {
	r, err := newRun(cfg)
	if err != nil {
		return err
	}
	defer r.close()
	staying := r.where(func(h *host) bool { return len(r.Hosts) > 0 && !slices.Contains(r.Hosts, h.ssh) })
	err = each(r.where(func(h *host) bool { return !slices.Contains(staying, h) }), func(h *host) error {
		if err := r.connect(ctx, h, true); err != nil {
			return err
		}
		err := h.call(ctx, "lock", nil, nil)
		if err == nil {
			err = h.call(ctx, "stop", r.DeleteData, nil)
		}
		switch {
		case err != nil:
		case h.Name == "":
			h.note("there is no node in " + h.Dir)
		case r.DeleteData:
			h.note("stopped node " + h.Name + ", and deleted " + h.Dir)
		default:
			h.note("stopped node " + h.Name + "; its data stays in " + h.Dir)
		}
		return err
	})
	switch {
	case len(staying) > 0 && ctx.Err() == nil: // even if the host is gone
		for _, ssh := range r.Hosts {
			if r.places.Dirs[ssh] != "" {
				r.Say(fmt.Sprintf("`pytasks up` now leaves out %s, until you run `pytasks up %[1]s`. "+
					"Remove its node for good with `pytasks node rm`.", ssh))
			}
			delete(r.places.Dirs, ssh)
		}
		r.known.Nodes = slices.DeleteFunc(r.known.Nodes, func(n remembered.Node) bool { return slices.Contains(r.Hosts, n.SSH) })
		r.known.Up = toJSON(r.places)
		return errors.Join(err, r.Store.Save(r.known))
	case err == nil && r.DeleteData && r.known.Up != nil:
		return r.Store.Forget(r.Name)
	}
	return err
}

// newRun lists the named hosts and the remembered ones.
func newRun(cfg Config) (r *run, err error) {
	r = &run{Config: cfg}
	if current, _ := r.Store.Current(); r.Name == "" && current != nil && current.Up != nil {
		r.Name = current.Name
	}
	r.Name = cmp.Or(r.Name, "default")
	switch r.known, err = r.Store.Load(r.Name); {
	case errors.Is(err, remembered.ErrUnknown):
		r.known, r.places.Base = &remembered.Cluster{Name: r.Name, User: config.FirstUser}, r.Dir
	case err != nil:
		return nil, err
	case json.Unmarshal(r.known.Up, &r.places) != nil:
		return nil, fmt.Errorf("the cluster %q is not from `pytasks up` on this machine; for one of your own, add --name", r.Name)
	}
	if r.SSHOptions != nil {
		r.known.SSHOptions = r.SSHOptions
	}
	all := slices.AppendSeq(slices.Clone(r.Hosts), maps.Keys(r.places.Dirs))
	slices.Sort(all)
	for _, ssh := range slices.Compact(all) {
		r.hosts = append(r.hosts, &host{ssh: ssh})
	}
	if len(r.hosts) == 0 {
		return nil, fmt.Errorf("the machines of cluster %q are not known here; name them, such as ann@a ann@b ann@c", r.Name)
	}
	r.binaries, err = readBinaries(r.Binaries)
	return r, err
}

// connect logs in, and starts the agent. With useInstalled, it copies no program to a host that has one.
func (r *run) connect(ctx context.Context, h *host, useInstalled bool) (err error) {
	if h.session, err = r.login(ctx, h.ssh); err != nil {
		return err
	}
	h.note = func(text string) { r.Say(h.ssh + ": " + text) }
	line, err := h.run(ctx, lookScript, "base", cmp.Or(r.Dir, r.places.Base), "name", r.Name, "dir", r.places.Dirs[h.ssh])
	if err != nil {
		return err
	}
	var system, machine, installed string
	_, _ = fmt.Sscan(line, &system, &machine, &installed)
	platform := platformOf(system, machine)
	program := r.binaries[platform]
	if installed != "" && useInstalled {
		program = nil
	} else if program == nil {
		return fmt.Errorf("it needs the program for %s; unpack pytasks_%s_%[1]s.tar.gz of the release, and pass the "+
			"program with --binary, once for each platform", platform, r.Version)
	}
	err = h.startAgent(ctx, program, &h.facts)
	h.clock = time.Until(h.Now)
	return err
}

func (r *run) login(ctx context.Context, destination string) (*session, error) {
	if r.Terminal != nil {
		r.logins.Lock()
		defer r.logins.Unlock()
	}
	return login(ctx, r.known.SSHOptions, destination, r.Terminal)
}

func (r *run) close() {
	_ = each(r.where(func(h *host) bool { return h.session != nil }), func(h *host) error { h.close(); return nil })
}

// check logs in everywhere, and decides what to do. It changes nothing.
func (r *run) check(ctx context.Context) error {
	err := each(r.hosts, func(h *host) error {
		err := r.connect(ctx, h, false)
		if err != nil && h.session == nil && r.places.Dirs[h.ssh] != "" {
			return fmt.Errorf("%w; try again when it is back, or go on without it after `pytasks down %s`", err, h.ssh)
		}
		return err
	})
	if err == nil {
		err = errors.Join(r.enrol(), r.planSharing())
	}
	for _, step := range []func(context.Context, *host) error{r.checkHost, r.findAddress, r.checkNode} {
		if err == nil {
			err = each(r.hosts, func(h *host) error { return step(ctx, h) })
		}
	}
	if err != nil {
		return err
	}
	members := r.members()
	if len(members) == 0 {
		r.secret, r.founders = secret.New().Text(), len(r.hosts)
		return nil
	}
	running := max(0, slices.IndexFunc(members, func(h *host) bool { return h.View != nil }))
	return members[running].call(ctx, "secret", nil, &r.secret)
}

// enrol compares the hosts, and gives the new ones their names and ports.
func (r *run) enrol() error {
	ports := r.Ports
	for i, h := range r.hosts {
		ports = cmp.Or(ports, h.Ports)
		for _, o := range r.hosts[:i] {
			if o.Machine == h.Machine {
				return fmt.Errorf("%s and %s are the same machine; name it once, and as in earlier runs", o.ssh, h.ssh)
			}
			if o.Cluster != "" && h.Cluster != "" && o.Cluster != h.Cluster {
				return fmt.Errorf("%s and %s have nodes of different clusters; leave one of them out", o.ssh, h.ssh)
			}
		}
	}
	for _, h := range r.where(func(h *host) bool { return h.Name == "" }) {
		short, _, _ := strings.Cut(h.Hostname, ".")
		name := nodeName(short)
		for i := 2; slices.ContainsFunc(r.hosts, func(o *host) bool { return o.Name == name }); i++ {
			name = fmt.Sprintf("%s-%d", nodeName(short), i)
		}
		h.Name, h.Ports = name, cmp.Or(ports, Ports{8080, 7946, 7947})
	}
	if r.Ports != (Ports{}) && !slices.ContainsFunc(r.hosts, func(h *host) bool { return h.Ports == r.Ports }) {
		return errors.New("--ports is only for new hosts")
	}
	return nil
}

// nodeName turns a host name into the name of a node.
func nodeName(text string) string {
	text = strings.Trim(regexp.MustCompile(`[^\w.-]`).ReplaceAllString(text, "-"), "._-")
	return cmp.Or(text[:min(len(text), 50)], "node")
}

// checkHost finds what speaks against a host. It leaves the node's ports open for findAddress.
func (r *run) checkHost(ctx context.Context, h *host) error {
	for _, o := range r.hosts {
		if o.View != nil && h.Level < o.View.Level {
			return fmt.Errorf("the cluster is at level %d, so it cannot go back to %s; use a newer release, or restore "+
				"a backup", o.View.Level, h.Version)
		}
		if off := (h.clock - o.clock).Abs(); h.Cluster == "" && off > 10*time.Second {
			return fmt.Errorf("its clock differs from that of %s by %s; use NTP on both", o.ssh, off.Round(time.Second))
		}
	}
	if r.Binaries == nil && isOlder(r.Version, h.Installed) && h.Installed != "" {
		return fmt.Errorf("it has pytasks %s, which is newer than this %s; upgrade here first, or choose a program "+
			"with --binary", h.Installed, r.Version)
	}
	if err := h.call(ctx, "lock", nil, nil); err != nil || h.Running {
		return err
	}
	// A known node may still be stopping, because its folder was deleted or its supervisor was killed.
	for w := newWait(h.notef); ; {
		err := h.call(ctx, "listen", h.Ports, nil)
		if err == nil {
			return nil
		}
		if r.places.Dirs[h.ssh] == "" {
			return fmt.Errorf("%w; choose other ports with --ports. If a node of `pytasks up` runs there, pass its "+
				"--name and --dir", err)
		}
		if err := w.pause(ctx, err.Error()); err != nil {
			return err
		}
	}
}

func (h *host) notef(format string, args ...any) { h.note(fmt.Sprintf(format, args...)) }

// findAddress takes the first address of a host that all others reach.
func (r *run) findAddress(ctx context.Context, h *host) error {
	hangs := h.Running && h.View == nil // then nobody can reach it
	others := r.where(func(o *host) bool { return o != h && !hangs })
	var first error
	for _, h.address = range h.Addresses {
		addrs := []string{h.addr(gossipPort), h.addr(clusterPort)}
		err := each(others, func(o *host) error { return o.call(ctx, "reach", addrs, nil) })
		if err == nil {
			return nil
		}
		first = cmp.Or(first, err)
	}
	cause, _, _ := strings.Cut(cmp.Or(first, errors.New("it has only loopback")).Error(), "\n")
	return fmt.Errorf("the others cannot reach it (%s); open its ports %d and %d for them, or let it work as a "+
		"temporary node with `pytasks invite --temporary`", cause, h.Ports[gossipPort], h.Ports[clusterPort])
}

func (r *run) checkNode(ctx context.Context, h *host) error {
	return h.call(ctx, "check", r.spec(h), &h.pending)
}

func (r *run) spec(h *host) spec {
	s := spec{Name: h.Name, Ports: h.Ports, Secret: r.secret, Founders: r.founders, Shared: &r.shared}
	for _, o := range r.where(func(o *host) bool { return o != h }) {
		s.Join = append(s.Join, o.addr(gossipPort))
	}
	return s
}

func (r *run) install(ctx context.Context, h *host) error {
	if h.Installed != "" && h.Installed != h.Version {
		h.notef("changing node %s from %s to %s", h.Name, h.Installed, h.Version)
	} else {
		h.notef("starting node %s at %s", h.Name, h.address)
	}
	if err := h.call(ctx, "install", r.spec(h), nil); err != nil {
		return err
	}
	h.note("ready")
	h.pending = false
	return nil
}

// found starts a new cluster. If one node fails, the agents remove all.
func (r *run) found(ctx context.Context) error {
	if r.known.Up != nil {
		r.Say(fmt.Sprintf("no host has data of cluster %q any more; starting a new one", r.Name))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	_ = each(r.hosts, func(h *host) error {
		if err := r.install(ctx, h); err != nil {
			cancel(fmt.Errorf("%s: %w\nThe nodes are removed again", h.ssh, err))
		}
		return nil
	})
	return context.Cause(ctx)
}

func (r *run) startStopped(ctx context.Context) error {
	stopped := r.where(func(h *host) bool { return h.Cluster != "" && h.View == nil })
	return each(stopped, func(h *host) error { return r.install(ctx, h) })
}

// restartChanged restarts the nodes whose program or options change, one at a time and the leader last.
func (r *run) restartChanged(ctx context.Context) error {
	for {
		pending := r.where(func(h *host) bool { return h.pending })
		if len(pending) == 0 {
			return nil
		}
		view, err := r.awaitHealth(ctx, true)
		if err != nil {
			return fmt.Errorf("%w\nOnly a healthy cluster is changed while it runs; otherwise run `pytasks down` first", err)
		}
		h := pending[max(0, slices.IndexFunc(pending, func(h *host) bool { return h.Name != view.Leader }))]
		if err := r.install(ctx, h); err != nil {
			return fmt.Errorf("%s: %w\nNo further node was changed", h.ssh, err)
		}
	}
}

// add starts the hosts without data. Those that fail stay out of the cluster.
func (r *run) add(ctx context.Context) error {
	member := r.members()[0]
	return each(r.where(func(h *host) bool { return h.Cluster == "" }), func(h *host) error {
		err := r.install(ctx, h)
		if h.failed = err != nil; h.failed {
			_ = member.call(ctx, "remove", h.Name, nil) // usually it has never joined
		}
		return err
	})
}

// finish waits for the cluster, gets a key, and remembers the cluster.
func (r *run) finish(ctx context.Context) (*client.Cluster, error) {
	view, err := r.awaitHealth(ctx, false)
	// A node keeps the others' reports for a moment. Problems that last longer are not about starting nodes.
	for start := time.Now(); err == nil && !view.Health.OK && time.Since(start) < 3*time.Second; time.Sleep(poll) {
		view, err = r.awaitHealth(ctx, false)
	}
	if err != nil {
		return nil, err
	}
	hosts := r.where(func(h *host) bool { return !h.failed })
	laptop, _ := os.Hostname()
	have := access{KeyName: nodeName(laptop) + "-" + strings.ToLower(rand.Text()[:6]), Key: r.known.Key}
	if err := hosts[0].call(ctx, "access", have, &have); err != nil {
		return nil, fmt.Errorf("%s: %w", hosts[0].ssh, err)
	}
	r.known.Authority, r.known.Key, r.known.Nodes, r.places.Dirs = have.Authority, have.Key, nil, map[string]string{}
	for _, h := range hosts {
		r.known.Nodes = append(r.known.Nodes, remembered.Node{URL: "https://" + h.addr(httpPort), SSH: h.ssh})
		r.places.Dirs[h.ssh] = h.Dir
	}
	r.known.Up = toJSON(r.places)
	if err := r.Store.Save(r.known); err != nil {
		return nil, err
	}
	return view, errors.Join(each(hosts, func(h *host) error { return h.call(ctx, "keep", nil, nil) }), r.Store.Use(r.Name))
}

// awaitHealth waits until all nodes are ready and see each other. With spare, the cluster must also be able to do
// without one voter, unless it has too few for that.
func (r *run) awaitHealth(ctx context.Context, spare bool) (*client.Cluster, error) {
	hosts := r.where(func(h *host) bool { return !h.failed })
	for w := newWait(func(format string, args ...any) { r.Say(fmt.Sprintf(format, args...)) }); ; {
		problem := each(hosts, func(h *host) error {
			var now health
			if err := h.call(ctx, "health", nil, &now); err != nil || now.Problem != "" {
				return cmp.Or(err, errors.New(now.Problem))
			}
			h.View = now.View
			alive, voters := map[string]bool{}, 0
			for _, n := range h.View.Nodes {
				alive[n.Name] = alive[n.Name] || n.Status == "alive" && n.Role != "none"
				if n.Role == "voter" {
					voters++
				}
			}
			if i := slices.IndexFunc(hosts, func(o *host) bool { return !alive[o.Name] }); i >= 0 {
				return fmt.Errorf("it does not see node %s", hosts[i].Name)
			}
			if spare && voters >= 3 && h.View.Health.CanFail == 0 {
				return errors.New("the cluster would stop without one more node; see `pytasks cluster status`")
			}
			return nil
		})
		if problem == nil {
			return hosts[0].View, nil
		}
		reason, _, _ := strings.Cut(problem.Error(), "\n")
		if err := w.pause(ctx, reason); err != nil {
			return nil, err
		}
	}
}

// each calls f for all hosts at once, and returns the errors with their hosts' names.
func each(hosts []*host, f func(*host) error) error {
	errs := make([]error, len(hosts))
	var all sync.WaitGroup
	for i, h := range hosts {
		all.Go(func() {
			if err := f(h); err != nil {
				errs[i] = fmt.Errorf("%s: %w", h.ssh, err)
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

func (r *run) where(matches func(*host) bool) []*host {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(h *host) bool { return !matches(h) })
}

// members returns the hosts that have data of the cluster.
func (r *run) members() []*host { return r.where(func(h *host) bool { return h.Cluster != "" }) }

// readyTimeout is how long a node may take to become ready. It may have to fetch the whole state.
const readyTimeout = 5 * time.Minute

// wait is a loop that ends after readyTimeout, and says what it waits for if that takes long.
type wait struct {
	start, said time.Time
	say         func(format string, args ...any)
	reason      string
}

func newWait(say func(string, ...any)) *wait {
	return &wait{start: time.Now(), said: time.Now(), say: say}
}

func (w *wait) pause(ctx context.Context, reason string) error {
	if time.Since(w.start) > readyTimeout {
		return fmt.Errorf("not ready after %s: %s", config.ShortDuration(readyTimeout), reason)
	}
	if time.Since(w.said) > 5*time.Second && reason != w.reason {
		w.said, w.reason = time.Now(), reason
		w.say("waiting: %s", reason)
	}
	return client.Pause(ctx, poll+time.Since(w.start)/50)
}
