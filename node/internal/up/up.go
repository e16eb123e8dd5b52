package up

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"pytasks/node/client"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up/plan"
	"pytasks/node/internal/up/protocol"
)

const (
	poll = 200 * time.Millisecond
	// maxSteps limits the changes for each host, in case something keeps undoing them.
	maxSteps = 20
)

// ErrNoTerminal is what Config.Ask returns if it cannot ask.
var ErrNoTerminal = errors.New("there is no terminal")

// Config says what Up or Down should do.
type Config struct {
	plan.Wishes
	Name       string   // of the cluster; default: the current one if Up has made it, or else "default"
	Hosts      []string // SSH destinations
	SSHOptions []string // arguments of ssh; nil keeps the remembered ones
	Binaries   []string // a program for each platform; default: this one, and those beside it
	DeleteData bool     // for Down

	Version  string // of this program
	Store    remembered.Store
	Getenv   func(string) string
	Say      func(line string)           // shows progress; must be safe for concurrent use
	Ask      func(question string) error // returns nil if the user agrees
	Terminal io.Writer                   // where ssh may ask questions; nil if there is none
}

// Up makes the hosts a working cluster, as far as it can. It returns lines that describe the cluster if that works,
// which it may despite an error. The error may wrap a *plan.Refusal.
func Up(ctx context.Context, cfg Config) (report []string, err error) {
	r, err := newRun(cfg, false)
	if err != nil {
		return nil, err
	}
	defer r.close()
	s := &r.state
	r.connectAll(ctx, false)
	before := s.Settings
	if err := r.gather(ctx); err != nil {
		return nil, fmt.Errorf("%w\nNothing was changed", cmp.Or(context.Cause(ctx), err))
	}
	err = r.reconcile(ctx)
	if !r.haveSettingsWorked(err) {
		s.Settings.Options, s.Settings.Own, s.Settings.Shared = before.Options, before.Own, before.Shared
		if r.changesSettings() && len(s.Members()) > 0 {
			r.Say("the new options were not saved; `pytasks up` gives all nodes the earlier ones")
		}
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	err = cmp.Or(err, s.Troubles())
	for _, h := range s.Hosts {
		if h.Trouble != "" && !strings.Contains(err.Error(), h.Trouble) {
			r.note(h, "%s", h.Trouble)
		}
	}
	if len(s.Members()) == 0 {
		return nil, err
	}
	if unsaved := r.remember(ctx); unsaved != nil || s.Lead() == nil {
		return nil, cmp.Or(err, unsaved)
	}
	report, shutOut := r.report(ctx)
	return report, errors.Join(shutOut, err)
}

func (r *run) changesSettings() bool { return len(r.Options)+len(r.Share)+len(r.Unshare) > 0 }

// haveSettingsWorked reports whether all running nodes have the settings, and nothing speaks against them. err has
// ended the run.
func (r *run) haveSettingsWorked(err error) bool {
	some := func(matches func(*host) bool) bool { return slices.ContainsFunc(r.state.Hosts, matches) }
	switch {
	case some(func(h *host) bool { return h.Differs && h.Running && h.Trouble == "" }):
		return false
	case some(func(h *host) bool { return h.Started && !h.Differs }):
		return true
	}
	return err == nil && !some(func(h *host) bool { return h.Started })
}

// reconcile takes steps until none is left.
func (r *run) reconcile(ctx context.Context) error {
	s, changed, said := &r.state, time.Now(), ""
	for steps := 0; steps < maxSteps*len(s.Hosts); {
		r.look(ctx)
		s.Waited = time.Since(changed)
		step, err := plan.Next(s)
		if err = cmp.Or(context.Cause(ctx), err); err != nil {
			return err
		}
		switch step.Action {
		case plan.Done:
			return nil
		case plan.Wait:
			if s.Waited > 3*time.Second && step.Text != said {
				said = step.Text
				r.Say("waiting for " + said)
			}
			err = client.Pause(ctx, poll+s.Waited/50)
		case plan.Skip:
			step.Hosts[0].Trouble = step.Text
		case plan.Ask:
			if err = r.Ask(step.Text); errors.Is(err, ErrNoTerminal) {
				err = &plan.Refusal{Cause: step.Text, Fix: plan.Fix{Yes: true}}
			}
			s.Agreed[step.Risk] = true
			changed = time.Now().Add(-s.Waited) // the user's time does not count
		default:
			err = r.take(ctx, step)
			steps, changed = steps+1, time.Now()
		}
		if err != nil {
			return err
		}
	}
	return &plan.Refusal{Cause: "the nodes keep changing; see node.log in their folders", Fix: plan.Fix{Down: true}}
}

// remember saves the cluster on this machine, and the settings on the hosts. Without a leader it gets no key, but a
// new laptop still needs the list of hosts for `down`.
func (r *run) remember(ctx context.Context) error {
	s, layout, lead := &r.state, r.state.Layout(), r.state.Lead()
	have := protocol.Access{Key: r.known.Key}
	if laptop, _ := os.Hostname(); lead != nil {
		have.KeyName = protocol.NodeName(laptop) + "-" + strings.ToLower(rand.Text()[:6])
	} else if r.known.Up != nil {
		return nil
	}
	issuer := cmp.Or(lead, s.Members()[0])
	if err := r.call(ctx, issuer, "access", have, &have); err != nil {
		return fmt.Errorf("%s: %w", issuer.SSH, err)
	}
	earlier, entries := r.known.Nodes, map[string]protocol.Entry{}
	r.known.Authority, r.known.Key, r.known.Nodes = have.Authority, have.Key, nil
	clear(r.places.Dirs)
	clear(r.places.Names)
	for _, h := range s.Hosts {
		e := s.Settings.Hosts[h.NodeName]
		if h.Trouble == "" && h.Name != "" {
			e = protocol.Entry{SSH: h.SSH, Dir: h.Dir, Hostname: h.Hostname, Ports: h.Ports, Gateway: h.Uplink.Gateway}
			e.HasLog = !h.IsAttached() && !h.Light
		} else if !h.Listed {
			continue
		}
		i := slices.IndexFunc(earlier, func(n remembered.Node) bool { return n.SSH == h.SSH })
		if address := layout.Address[h]; address != "" && h.Name != "" {
			url := "https://" + plan.Addr(address, h.Ports[protocol.HTTPPort])
			r.known.Nodes = append(r.known.Nodes, remembered.Node{URL: url, SSH: h.SSH})
		} else if i >= 0 && !h.IsAttached() {
			r.known.Nodes = append(r.known.Nodes, earlier[i])
		}
		r.places.Dirs[h.SSH], r.places.Names[h.SSH], entries[h.NodeName] = h.Dir, h.NodeName, e
		maps.DeleteFunc(r.places.LeftOut, func(ssh, name string) bool { return ssh == h.SSH || name == h.NodeName })
	}
	for name, e := range s.Settings.Hosts {
		if _, ok := entries[name]; !ok && e.LeftOut {
			e.HasLog = e.HasLog && (lead == nil || lead.View.Member(name) != nil)
			entries[name] = e
		}
	}
	delete(entries, "") // a host of 0.4.0 that is away
	s.Settings.Hosts, s.Settings.Revision = entries, s.Settings.Revision+1
	r.places.Settings, r.places.Cluster = s.Settings, s.ClusterID()
	r.known.Up = protocol.JSON(r.places)
	if err := r.Store.Save(r.known); err != nil {
		return err
	}
	installed := s.Where(func(h *host) bool { return h.Running })
	return errors.Join(r.Store.Use(r.Name),
		each(installed, func(h *host) error { return r.call(ctx, h, "keep", s.Spec(h, layout), nil) }))
}
