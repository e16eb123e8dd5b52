package up

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/remembered"
)

// Config says what Up or Down should do.
type Config struct {
	Name       string        // of the cluster; default: the current one if Up has made it, or else "default"
	Hosts      []string      // SSH destinations, or names of nodes
	SSHOptions []string      // arguments of ssh; nil keeps the remembered ones
	Dir        string        // folder for the folders of new nodes; default: that of the others, or ~/.pytasks
	Ports      Ports         // of new nodes; default: those of the others, or the usual ones
	Binary     string        // a program, a release's archive, or a folder of archives; default: this program
	Options    *string       // YAML with options for all nodes; nil keeps the earlier ones
	Timeout    time.Duration // how long a node may take to become ready
	DeleteData bool          // for Down

	Version  string // of this program
	Store    remembered.Store
	Say      func(line string) // shows progress; must be safe for concurrent use
	Terminal io.Writer         // where ssh may ask questions; nil if there is none
}

// Up makes the hosts members of a cluster, and makes all members run the same program and options. It returns the
// cluster's name and state. If the cluster works without some of its hosts, it returns those and an error.
func Up(ctx context.Context, cfg Config) (name string, view *client.Cluster, err error) {
	u := &upRun{run: run{Config: cfg}}
	defer u.close()
	if err := u.check(ctx); err != nil {
		return "", nil, fmt.Errorf("%w\nNothing was changed.", err)
	}
	if u.founders > 0 {
		err = u.found(ctx)
	} else {
		err = u.update(ctx)
	}
	if err != nil {
		return "", nil, err
	}
	err = u.add(ctx)
	view, unhealthy := u.awaitHealth(ctx, false)
	// A node keeps the others' reports for a moment. Problems that last longer are not about starting nodes.
	for start := time.Now(); unhealthy == nil && !view.Health.OK && time.Since(start) < 3*time.Second; {
		time.Sleep(poll)
		view, unhealthy = u.awaitHealth(ctx, false)
	}
	if unhealthy == nil {
		unhealthy = u.save(ctx)
	}
	if unhealthy != nil {
		return "", nil, errors.Join(err, unhealthy)
	}
	return u.Name, view, errors.Join(err, u.absences())
}

// upRun is one run of Up.
type upRun struct {
	run
	secret   string
	founders int // 0 if the cluster exists
}

// check logs in everywhere, and decides what to do. It changes nothing.
func (u *upRun) check(ctx context.Context) error {
	if err := u.open(ctx); err != nil {
		return err
	}
	joined := u.where(func(h *host) bool { return h.Joined })
	// A member that is switched off must not keep the user from repairing the others.
	failed := each(u.hosts, func(h *host) error {
		if h.isNew || len(joined) == 0 || h.session != nil {
			return h.absent
		}
		return nil
	})
	if len(u.present()) == 0 {
		return failed
	}
	if len(joined) == 0 && u.known.Key != "" && u.known.Up == nil {
		return fmt.Errorf("you already use another cluster named %q; choose a name with --name", u.Name)
	}
	var level uint32
	for _, h := range u.present() {
		if h.View != nil {
			level = max(level, h.View.Level)
		}
		if u.Binary == "" && h.Installed != "" && isOlder(u.Version, h.Installed) {
			return fmt.Errorf("%s has pytasks %s, which is newer than this %s; upgrade here first, or choose a program "+
				"with --binary", h.ssh, h.Installed, u.Version)
		}
	}
	takesPorts := func(h *host) bool { return h.isNew || h.member.Ports == u.Ports }
	if u.Ports != (Ports{}) && !slices.ContainsFunc(u.hosts, takesPorts) {
		return errors.New("--ports is only for new hosts; take a host out with `pytasks down HOST` to change its ports")
	}
	u.enrol()
	err := errors.Join(failed, each(u.present(), func(h *host) error { return u.checkHost(ctx, h, level, u.usualClock()) }))
	if err != nil {
		return err
	}
	if err := u.findAddresses(ctx); err != nil {
		return err
	}
	if u.Options != nil && *u.Options != u.options {
		u.options = *u.Options
		u.layout.Revision++
	}
	u.revise(func(*host) bool { return true })
	if len(joined) == 0 {
		u.secret, u.founders = secret.New().Text(), len(u.hosts)
	} else {
		source := joined[max(0, slices.IndexFunc(joined, func(h *host) bool { return h.View != nil }))]
		if err := source.call(ctx, "secret", nil, &u.secret); err != nil {
			return fmt.Errorf("%s: %w", source.ssh, err)
		}
	}
	return each(u.present(), func(h *host) error {
		var differs bool
		err := h.call(ctx, "check", u.spec(h), &differs)
		h.pending = h.pending || differs || !h.works()
		return err
	})
}

// usualClock returns the median of the hosts' clocks. Between two, it takes the one closer to this machine's.
func (u *upRun) usualClock() time.Duration {
	hosts := u.present()
	slices.SortFunc(hosts, func(a, b *host) int { return cmp.Compare(a.clock, b.clock) })
	low, high := hosts[(len(hosts)-1)/2].clock, hosts[len(hosts)/2].clock
	if low.Abs() < high.Abs() {
		return low
	}
	return high
}

// works reports whether the host had a running member when the command began.
func (h *host) works() bool { return h.Joined && h.View != nil && !h.isNew }

func (u *upRun) spec(h *host) spec {
	return spec{record{Self: h.member, Layout: u.layout, Options: u.options}, u.secret, u.founders, u.Timeout}
}

func (u *upRun) install(ctx context.Context, h *host) error {
	switch {
	case h.Installed != "" && h.Installed != h.Version:
		h.notef("changing node %s from %s to %s", h.member.Name, h.Installed, h.Version)
	case h.works():
		h.notef("restarting node %s", h.member.Name)
	default:
		h.notef("starting node %s at %s", h.member.Name, h.member.Address)
	}
	if err := h.call(ctx, "install", u.spec(h), nil); err != nil {
		return err
	}
	h.note("ready")
	h.pending, h.isNew = false, false
	return nil
}

// found starts a new cluster. If one node fails, the agents remove all.
func (u *upRun) found(ctx context.Context) error {
	if u.known.Up != nil {
		u.Say(fmt.Sprintf("no host has data of cluster %q any more; starting a new one", u.Name))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	each(u.hosts, func(h *host) error {
		if err := u.install(ctx, h); err != nil {
			cancel(fmt.Errorf("%s: %w\nThe nodes are removed again.", h.ssh, err))
		}
		return nil
	})
	u.founders = 0
	return context.Cause(ctx)
}

// update starts the members that have stopped. Then it restarts those that differ, one at a time and the leader last.
func (u *upRun) update(ctx context.Context) error {
	u.revise(func(h *host) bool { return !h.isNew }) // until they have joined
	stopped := u.where(func(h *host) bool { return !h.isNew && !h.works() })
	if err := each(stopped, func(h *host) error { return u.install(ctx, h) }); err != nil {
		return errors.Join(err, u.absences())
	}
	for {
		pending := u.where(func(h *host) bool { return h.pending && !h.isNew })
		if len(pending) == 0 {
			return nil
		}
		if err := u.absences(); err != nil {
			return fmt.Errorf("%w\nNo node is upgraded or restarted while a host is missing.", err)
		}
		view, err := u.awaitHealth(ctx, true)
		if err != nil {
			return fmt.Errorf("%w\nOnly a healthy cluster is changed while it runs; otherwise run `pytasks down` first.", err)
		}
		h := pending[max(0, slices.IndexFunc(pending, func(h *host) bool { return h.member.Name != view.Leader }))]
		if err := u.install(ctx, h); err != nil {
			_, unhealthy := u.awaitHealth(ctx, false)
			return errors.Join(fmt.Errorf("%s: %w\nNo further node was changed.", h.ssh, err), unhealthy)
		}
	}
}

// add starts the new hosts of a running cluster. Those that fail stay out of it.
func (u *upRun) add(ctx context.Context) error {
	u.revise(func(*host) bool { return true })
	err := each(u.where(func(h *host) bool { return h.isNew }), func(h *host) error { return u.install(ctx, h) })
	members := u.where(func(h *host) bool { return !h.isNew })
	for _, h := range u.where(func(h *host) bool { return h.isNew && len(members) > 0 }) {
		_ = members[0].call(ctx, "remove", h.member.Name, nil) // if it has joined and stays, the cluster's health says so
	}
	u.revise(func(h *host) bool { return !h.isNew })
	return err
}

func (u *upRun) absences() error {
	return each(u.hosts, func(h *host) error {
		if h.absent != nil {
			return fmt.Errorf("%w; if it is gone for good, run `pytasks down %s`", h.absent, h.ssh)
		}
		return nil
	})
}

// awaitHealth waits until all members are ready and see each other. With spare, the cluster must also be able to do
// without one, if it has enough voters for that.
func (r *run) awaitHealth(ctx context.Context, spare bool) (*client.Cluster, error) {
	members := r.where(func(h *host) bool { return !h.isNew })
	if len(members) == 0 {
		return nil, errors.New("no node is running")
	}
	for w := newWait(r.Timeout, func(format string, args ...any) { r.Say(fmt.Sprintf(format, args...)) }); ; {
		var view *client.Cluster
		problem := each(members, func(h *host) error {
			var now health
			if err := h.call(ctx, "health", nil, &now); err != nil || now.Problem != "" {
				return cmp.Or(err, errors.New(now.Problem))
			}
			if h == members[0] {
				view = now.View
			}
			for _, o := range members {
				if !isAlive(now.View, o.member.Name) {
					return fmt.Errorf("it does not see node %s", o.member.Name)
				}
			}
			if spare && !canSpareVoter(now.View) {
				return errors.New("the cluster would stop without one more node; see `pytasks cluster status`")
			}
			return nil
		})
		if problem == nil {
			return view, nil
		}
		reason, _, _ := strings.Cut(problem.Error(), "\n")
		if err := w.pause(ctx, reason); err != nil {
			return nil, err
		}
	}
}

func isAlive(view *client.Cluster, name string) bool {
	return slices.ContainsFunc(view.Nodes, func(n client.Member) bool {
		return n.Name == name && n.Status == "alive" && n.Role != "none"
	})
}

// canSpareVoter is also true with one or two voters, where waiting would not help.
func canSpareVoter(view *client.Cluster) bool {
	voters := slices.DeleteFunc(slices.Clone(view.Nodes), func(n client.Member) bool { return n.Role != "voter" })
	return len(voters) < 3 || view.Health.CanFail > 0
}

// save gets a key, and stores the cluster here and on the hosts.
func (u *upRun) save(ctx context.Context) error {
	members := u.where(func(h *host) bool { return !h.isNew })
	laptop, _ := os.Hostname()
	have := access{KeyName: fmt.Sprintf("%.50s-%s", nodeName(laptop), strings.ToLower(rand.Text()[:6])), Key: u.known.Key}
	if err := members[0].call(ctx, "access", have, &have); err != nil {
		return fmt.Errorf("%s: %w", members[0].ssh, err)
	}
	if have.Key != u.known.Key {
		if u.known.Key != "" && u.known.Up == nil && have.Authority != u.known.Authority {
			return fmt.Errorf("you already use another cluster named %q; run `pytasks cluster forget %[1]s` first", u.Name)
		}
		u.known.User, u.known.Key = config.FirstUser, have.Key
	}
	u.known.Authority = have.Authority
	if err := u.remember(); err != nil {
		return err
	}
	err := each(members, func(h *host) error { return h.call(ctx, "save", u.spec(h), nil) })
	return errors.Join(err, u.Store.Use(u.Name))
}

// remember stores the layout on this machine.
func (r *run) remember() error {
	r.known.Up, r.known.Nodes = toJSON(r.layout), nil
	for _, m := range r.layout.Members {
		r.known.Nodes = append(r.known.Nodes, remembered.Node{URL: "https://" + m.addr(httpPort), SSH: m.SSH})
	}
	return r.Store.Save(r.known)
}

// Down takes the named hosts out of their cluster. Without any, or with all, it stops the cluster instead.
func Down(ctx context.Context, cfg Config) error {
	r := &run{Config: cfg, keepInstalled: true}
	defer r.close()
	if err := r.open(ctx); err != nil {
		return err
	}
	if len(cfg.Hosts) > 0 && slices.ContainsFunc(r.hosts, func(h *host) bool { return !h.named }) {
		for _, h := range r.hosts {
			if !h.named {
				continue
			}
			if err := r.takeOut(ctx, h); err != nil {
				return fmt.Errorf("%s: %w", h.ssh, err)
			}
		}
		return nil
	}
	err := each(r.hosts, func(h *host) error { return r.stop(ctx, h, h.isNew) })
	switch {
	case err != nil:
		return fmt.Errorf("%w\nRun this again when that host is back, or drop the cluster here with "+
			"`pytasks cluster forget %s`.", err, r.Name)
	case r.DeleteData && r.known.Up != nil:
		return r.Store.Forget(r.Name)
	}
	return nil
}

func (r *run) stop(ctx context.Context, h *host, retire bool) error {
	if h.absent != nil {
		return h.absent
	}
	if h.Running {
		h.note("stopping the node")
	}
	if err := h.call(ctx, "stop", removal{retire, r.DeleteData}, nil); err != nil {
		return err
	}
	switch {
	case h.Record == nil && !h.Joined:
		h.notef("there is no node in %s", h.Dir)
	case r.DeleteData:
		h.notef("deleted %s", h.Dir)
	case !retire:
		h.notef("stopped; the data stays in %s, and `pytasks up` starts the node again", h.Dir)
	}
	return nil
}

// takeOut stops one node, and removes it from the cluster.
func (r *run) takeOut(ctx context.Context, h *host) error {
	if h.isNew {
		return r.stop(ctx, h, true)
	}
	staying := r.where(func(o *host) bool { return !o.named && o.Record != nil })
	var now health
	i := slices.IndexFunc(staying, func(o *host) bool {
		return o.call(ctx, "health", nil, &now) == nil && now.Problem == ""
	})
	if i < 0 {
		return errors.New("no other node is ready, so the cluster cannot remove this one; run `pytasks up` first")
	}
	n := now.View.Member(h.member.Name)
	if n != nil && n.Role == "voter" && n.Status == "alive" && !canSpareVoter(now.View) {
		return errors.New("the cluster would stop without this node, because another one is down; run `pytasks up` first")
	}
	if h.absent == nil {
		h.note("stopping the node")
		if err := h.call(ctx, "stop", removal{}, nil); err != nil {
			return err
		}
	}
	if err := staying[i].call(ctx, "remove", h.member.Name, nil); err != nil {
		return fmt.Errorf("remove node %s: %w", h.member.Name, err)
	}
	h.isNew, h.Running = true, false
	r.revise(func(o *host) bool { return !o.isNew })
	err := each(staying, func(o *host) error {
		return o.call(ctx, "save", spec{record: record{Self: o.member, Layout: r.layout, Options: r.options}}, nil)
	})
	if r.known.Up != nil {
		err = errors.Join(err, r.remember())
	}
	r.Say(fmt.Sprintf("%s: node %s has left the cluster", h.ssh, h.member.Name))
	if h.absent != nil {
		r.Say(fmt.Sprintf("%s: warning: its files remain, with the cluster's secret (%v); repeat this command if it "+
			"comes back", h.ssh, h.absent))
		return err
	}
	return errors.Join(err, r.stop(ctx, h, true))
}
