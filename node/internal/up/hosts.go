package up

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"pytasks/node/client"
	"pytasks/node/internal/remembered"
)

// Ports are the ports of a node's API, of gossip, and of calls between nodes.
type Ports [3]int

const httpPort, gossipPort, clusterPort = 0, 1, 2

// layout lists the hosts of a cluster. Each host and each laptop has a copy, and the highest revision is right.
type layout struct {
	ID       string
	Revision int
	Base     string // --dir
	Members  []member
}

// member is a host of a cluster.
type member struct {
	ID, SSH, Name, Dir string
	Address            string // at which the others have reached it
	Advertise          bool   // the node would not find Address by itself
	Ports              Ports
}

func (m member) addr(port int) string {
	return net.JoinHostPort(m.Address, strconv.Itoa(m.Ports[port]))
}

// find returns the first member that matches, or a zero one.
func (l layout) find(matches func(member) bool) member {
	if i := slices.IndexFunc(l.Members, matches); i >= 0 {
		return l.Members[i]
	}
	return member{}
}

// host is a machine during one command.
type host struct {
	*session // nil if the login has failed
	facts
	member  member // without an ID until it belongs to the layout
	ssh     string
	named   bool // on the command line
	isNew   bool // not yet a member
	pending bool // the node must start or restart
	clock   time.Duration
	nonce   string
	absent  error // why the host cannot be used
}

// run is one run of Up or Down.
type run struct {
	Config
	binaries      binaries
	keepInstalled bool                // use the programs of the hosts as their agents
	known         *remembered.Cluster // what this laptop remembers; without a key if nothing
	layout        layout
	options       string
	hosts         []*host
	opened        []*host // also those that have left the layout
	logins        sync.Mutex
}

// open logs in at the named hosts and at all others of their cluster. Close the run even after an error.
func (r *run) open(ctx context.Context) error {
	if err := r.recall(); err != nil {
		return err
	}
	own := r.layout
	var next []*host
	for _, ssh := range r.Hosts {
		m := own.find(func(m member) bool { return m.SSH == ssh || m.Name == ssh })
		next = append(next, &host{ssh: cmp.Or(m.SSH, ssh), member: m, named: true})
	}
	for {
		each(next, func(h *host) error { h.absent = r.connect(ctx, h); return nil })
		r.opened, next = append(r.opened, next...), nil
		if err := cmp.Or(context.Cause(ctx), r.chooseLayout()); err != nil {
			return err
		}
		for _, m := range r.layout.Members {
			if !slices.ContainsFunc(r.opened, func(h *host) bool { return h.member.ID == m.ID }) {
				ssh := cmp.Or(own.find(func(o member) bool { return o.ID == m.ID }).SSH, m.SSH) // laptops have their own names
				next = append(next, &host{ssh: ssh, member: m})
			}
		}
		if next == nil {
			break
		}
	}
	machines := map[string]*host{}
	for _, h := range r.opened {
		if h.isNew && !h.named {
			continue // another laptop has taken it out
		}
		r.hosts = append(r.hosts, h)
		if other := machines[h.Machine]; other != nil && h.absent == nil {
			return fmt.Errorf("%s and %s are the same machine; name it once", other.ssh, h.ssh)
		}
		machines[h.Machine] = h
	}
	return each(r.present(), func(h *host) error { return h.call(ctx, "lock", nil, nil) })
}

// recall reads what this laptop remembers.
func (r *run) recall() (err error) {
	r.binaries.given, r.binaries.version = r.Binary, r.Version
	if current, _ := r.Store.Current(); r.Name == "" && current != nil && current.Up != nil {
		r.Name = current.Name
	}
	r.Name = cmp.Or(r.Name, "default")
	if r.known, err = r.Store.Load(r.Name); errors.Is(err, remembered.ErrUnknown) {
		r.known, err = &remembered.Cluster{Name: r.Name}, nil
	}
	if err != nil {
		return err
	}
	if r.known.Up != nil {
		if err := json.Unmarshal(r.known.Up, &r.layout); err != nil {
			return fmt.Errorf("read %s: %w", r.Store.Path(r.Name), err)
		}
	}
	if r.SSHOptions != nil {
		r.known.SSHOptions = r.SSHOptions
	}
	if len(r.Hosts)+len(r.layout.Members) == 0 {
		return fmt.Errorf("the machines of cluster %q are not known here; name them, as in `pytasks up ann@a ann@b ann@c`",
			r.Name)
	}
	return nil
}

func (r *run) connect(ctx context.Context, h *host) (err error) {
	if err := remembered.CheckSSH(h.ssh); err != nil {
		return err
	}
	if h.session, err = r.login(ctx, h.ssh); err != nil {
		return err
	}
	h.note = func(text string) { r.Say(h.ssh + ": " + text) }
	line, err := h.run(ctx, lookScript, "base", cmp.Or(r.Dir, r.layout.Base), "name", r.Name, "dir", h.member.Dir)
	if err != nil {
		return err
	}
	words := append(strings.Fields(line), "", "", "")
	var program *binary
	var missing error
	installed := words[2] != ""
	if !installed || !r.keepInstalled {
		program, missing = r.binaries.get(platformOf(words[0], words[1]))
	}
	if missing != nil && (!installed || r.Binary != "") {
		return missing
	}
	var hello facts
	if err := h.startAgent(ctx, program, &hello); err != nil {
		return err
	}
	if missing != nil && hello.Version != r.Version {
		return missing
	}
	h.facts, h.clock = hello, time.Until(hello.Now)
	return nil
}

// login lets only one ssh at a time use the terminal.
func (r *run) login(ctx context.Context, destination string) (*session, error) {
	var prompts io.Writer
	if r.Terminal != nil {
		r.logins.Lock()
		defer r.logins.Unlock()
		prompts = r.Terminal
	}
	return login(ctx, r.known.SSHOptions, destination, prompts)
}

// chooseLayout takes the newest layout, and finds each host in it.
func (r *run) chooseLayout() error {
	newest := -1
	for _, h := range r.opened {
		if h.Record == nil {
			continue
		}
		theirs := h.Record.Layout
		if r.layout.ID != "" && theirs.ID != r.layout.ID {
			return fmt.Errorf("%s has a node of another cluster that is also named %q; leave it out, or run "+
				"`pytasks cluster forget %[2]s` and name only hosts of that cluster", h.ssh, r.Name)
		}
		if theirs.Revision >= r.layout.Revision {
			r.layout = theirs
		}
		if theirs.Revision > newest {
			newest, r.options = theirs.Revision, h.Record.Options
		}
	}
	for _, h := range r.opened {
		h.member = r.layout.find(func(m member) bool {
			if h.Record != nil {
				return m.ID == h.Record.Self.ID
			}
			return m.ID == h.member.ID || m.SSH == h.ssh
		})
		h.isNew = h.member.ID == ""
	}
	return nil
}

func (r *run) close() {
	each(r.opened, func(h *host) error {
		if h.session != nil {
			h.session.close()
		}
		return nil
	})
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

// where returns the hosts that can be used and match.
func (r *run) where(matches func(*host) bool) []*host {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(h *host) bool { return h.absent != nil || !matches(h) })
}

func (r *run) present() []*host { return r.where(func(*host) bool { return true }) }

// revise makes the layout list the hosts that match.
func (r *run) revise(matches func(*host) bool) {
	var members []member
	for _, h := range r.hosts {
		if matches(h) {
			members = append(members, h.member)
		}
	}
	slices.SortFunc(members, func(a, b member) int { return cmp.Compare(a.Name, b.Name) })
	if !slices.Equal(members, r.layout.Members) {
		r.layout.Members = members
		r.layout.Revision++
	}
}

// nodeName turns a host name into the name of a node.
func nodeName(text string) string {
	text = strings.Trim(regexp.MustCompile(`[^\w.-]`).ReplaceAllString(text, "-"), "._-")
	return cmp.Or(text[:min(len(text), 58)], "node")
}

// enrol gives the new hosts their names and ports.
func (r *run) enrol() {
	ports := cmp.Or(r.Ports, r.layout.find(func(member) bool { return true }).Ports, Ports{8080, 7946, 7947})
	r.layout.ID, r.layout.Base = cmp.Or(r.layout.ID, rand.Text()), cmp.Or(r.layout.Base, r.Dir)
	for _, h := range r.present() {
		if h.isNew {
			short, _, _ := strings.Cut(h.Hostname, ".")
			name := nodeName(short)
			for i := 2; slices.ContainsFunc(r.hosts, func(o *host) bool { return o.member.Name == name }); i++ {
				name = fmt.Sprintf("%s-%d", nodeName(short), i)
			}
			h.member = member{ID: rand.Text(), Name: name, Ports: ports}
		}
		h.member.SSH, h.member.Dir = h.ssh, h.Dir
	}
}

// checkHost finds what speaks against a host without asking the others. It leaves the node's ports open for them.
func (r *run) checkHost(ctx context.Context, h *host, level uint32, clock time.Duration) error {
	switch off := (h.clock - clock).Abs(); {
	case h.isNew && h.Record != nil:
		return fmt.Errorf("its node was taken out of the cluster; run `pytasks down %s`, and try again", h.ssh)
	case h.isNew && off > 10*time.Second:
		return fmt.Errorf("its clock differs from the others by %s; set it, and use NTP", off.Round(time.Second))
	case h.Level < level:
		return fmt.Errorf("the cluster is at level %d, so it cannot go back to %s, which has level %d; "+
			"use a newer release, or restore a backup", level, h.Version, h.Level)
	case h.Running:
		return nil
	}
	h.nonce = rand.Text()
	// A node whose folder was deleted, or whose supervisor was killed, may still be stopping.
	for w := newWait(r.Timeout, h.notef); ; {
		err := h.call(ctx, "listen", target{Ports: h.member.Ports, Nonce: h.nonce}, nil)
		if err == nil {
			return nil
		}
		if h.isNew {
			return fmt.Errorf("%w; choose other ports with --ports. If a node of `pytasks up` runs there, "+
				"pass its --name and --dir", err)
		}
		if err := w.pause(ctx, err.Error()); err != nil {
			return err
		}
	}
}

func (h *host) notef(format string, args ...any) { h.note(fmt.Sprintf(format, args...)) }

// self returns what the running node has said about itself, or nil.
func (h *host) self() *client.Member {
	if h.View == nil {
		return nil
	}
	for i, n := range h.View.Nodes {
		if n.Name == h.member.Name && n.Status == "alive" {
			return &h.View.Nodes[i]
		}
	}
	return nil
}

// candidates returns the addresses that a host may have for the others, the most likely one first.
func (r *run) candidates(ctx context.Context, h *host, current string) []string {
	all := slices.Clone(h.Addresses)
	// A machine in a cloud does not know its public address.
	settings, _ := command("", "ssh", slices.Concat(r.known.SSHOptions, []string{"-G", "--", h.ssh})...)
	if name := regexp.MustCompile(`(?m)^hostname (.+)$`).FindStringSubmatch(settings); name != nil {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		found, _ := net.DefaultResolver.LookupIP(ctx, "ip", name[1]) // behind a jump host, the name is unknown here
		for _, ip := range found {
			if ip.IsGlobalUnicast() && !slices.Contains(all, ip.String()) {
				all = append(all, ip.String())
			}
		}
	}
	if i := slices.Index(all, current); i > 0 {
		all = append([]string{current}, slices.Delete(all, i, i+1)...)
	}
	return all
}

// findAddresses gives each host the first of its addresses that all others reach.
func (r *run) findAddresses(ctx context.Context) error {
	var mu sync.Mutex
	sources := map[*host][]string{} // from where each host has reached others; guarded by mu
	err := each(r.present(), func(h *host) error {
		current := h.member.Address
		if self := h.self(); self != nil {
			current, _, _ = net.SplitHostPort(self.Address)
		}
		hangs := h.Running && h.View == nil // then nobody can reach it
		others := r.where(func(o *host) bool { return o != h && !hangs })
		var first error
		candidates := r.candidates(ctx, h, current)
		if !slices.Contains(candidates, current) {
			h.View = nil // the others have lost this node, so its restart need not wait for them
		}
		for _, address := range candidates {
			err := each(others, func(o *host) error {
				var from string
				err := o.call(ctx, "reach", target{address, h.member.Ports, h.nonce}, &from)
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					sources[o] = append(sources[o], from)
				}
				return err
			})
			if first = cmp.Or(first, err); err == nil {
				h.member.Advertise = h.member.Advertise && address == h.member.Address
				h.member.Address, h.pending = address, address != current
				return nil
			}
		}
		if first == nil {
			return errors.New("it has no network address but loopback")
		}
		return fmt.Errorf("the others cannot reach it (%s); open its ports %d and %d for them, or let it work as a "+
			"temporary node with `pytasks invite --temporary`", strings.ReplaceAll(first.Error(), "\n", "; "),
			h.member.Ports[gossipPort], h.member.Ports[clusterPort])
	})
	for h, from := range sources {
		if slices.ContainsFunc(from, func(address string) bool { return address != h.member.Address }) {
			h.member.Advertise = true
		}
	}
	return err
}

// wait is a loop that ends after a time, and says what it waits for if that takes long.
type wait struct {
	start, said time.Time
	timeout     time.Duration
	say         func(format string, args ...any)
	reason      string
}

func newWait(timeout time.Duration, say func(string, ...any)) *wait {
	return &wait{start: time.Now(), said: time.Now(), timeout: timeout, say: say}
}

func (w *wait) pause(ctx context.Context, reason string) error {
	if time.Since(w.start) > w.timeout {
		return fmt.Errorf("not ready after %s (--timeout): %s", w.timeout, reason)
	}
	if time.Since(w.said) > 5*time.Second && reason != w.reason {
		w.said, w.reason = time.Now(), reason
		w.say("waiting: %s", reason)
	}
	return client.Pause(ctx, poll+time.Since(w.start)/50)
}
