package up

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/internal/remembered"
	"pytasks/node/internal/up/plan"
	"pytasks/node/internal/up/protocol"
	"pytasks/taskpacks/forms"
)

const (
	// proofTask is built into the nodes, unless the user has built them with other packs.
	proofTask = "test.main.add"
	// proofTime is how long the task may wait for a free CPU.
	proofTime = 4 * time.Second
	// guestLevel is the first cluster level at which a node leaves other people what they use.
	guestLevel = 5
)

// report uses the cluster as the user's programs will, and describes it.
func (r *run) report(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, protocol.Patience+proofTime, errors.New("no answer in time"))
	defer cancel()
	api, err := client.ForCluster(r.known, func(name string) string {
		if name == "PYTASKS_TOKEN" { // it may be for another cluster
			return ""
		}
		return r.Getenv(name)
	})
	if err != nil {
		return nil, err
	}
	defer api.Close()
	api.RetryFor = proofTime
	proof, err := prove(ctx, api)
	var view *client.Cluster
	// A node keeps the others' reports for a moment. Problems that last longer are not about starting nodes.
	for began := time.Now(); err == nil; time.Sleep(poll) {
		view, err = api.Cluster(ctx)
		if err == nil && (r.isSettled(view) || time.Since(began) > proofTime) {
			break
		}
	}
	if lead := r.state.Lead(); err != nil {
		if lead.Clock.Abs() > plan.ClockLimit {
			err = fmt.Errorf("its clock differs from that of %s by %s; set the wrong one, and run `pytasks down && "+
				"pytasks up`", lead.SSH, lead.Clock.Abs().Round(time.Second))
		}
		return nil, fmt.Errorf("the nodes run, but this machine cannot run a task there: %w", err)
	}
	lines := []string{fmt.Sprintf("Cluster %q is up. Your commands and programs now use it. %s", r.Name, proof)}
	lines = slices.Concat(lines, r.describeShares(view), r.describeUplinks(view), r.describeOthers("up"))
	if shared := r.state.Settings.Shared; len(shared) > 0 {
		lines = append(lines, "Paths shared with tasks: "+strings.Join(shared, ", "))
	}
	for _, p := range view.Health.Problems {
		lines = append(lines, p.String())
	}
	return append(lines, view.Health.Notes...), nil
}

// isSettled reports whether a view shows the end of all steps. A new node registers its memory a moment later.
func (r *run) isSettled(view *client.Cluster) bool {
	isNew := func(m client.Member) bool { return m.Status == "alive" && m.Resources.Memory == 0 }
	return !slices.ContainsFunc(view.Nodes, isNew) && (len(view.Health.Problems) == 0 || r.state.Troubles() != nil)
}

// prove runs a task, and returns a sentence about it. A cluster that is only busy is no error.
func prove(ctx context.Context, api *client.Client) (string, error) {
	types, err := api.Types(ctx)
	if err != nil || types[proofTask] == nil {
		return "It has no " + proofTask + ", so no task was tried.", err
	}
	sum := &client.Submission{Type: proofTask, Args: map[string]json.RawMessage{"x": []byte("1"), "y": []byte("2")}, Expires: "1m"}
	task, err := api.Submit(ctx, sum, rand.Text())
	if err != nil {
		return "", err
	}
	id := task.ID
	defer func() { // the user's lists stay as they were; otherwise it expires
		_, _ = api.Cancel(ctx, id)
		_, _ = api.DeleteTask(ctx, id)
	}()
	switch task, err = api.Task(ctx, id, proofTime); {
	case err != nil:
		return "", err
	case task.Status == "SUCCESS":
		return "It has run a task from this machine.", nil
	case task.Finished():
		return "", fmt.Errorf("%s has ended with %s; see `pytasks cluster status`", proofTask, task.Status)
	}
	why, err := api.Explain(ctx, id)
	return "It has accepted a task from this machine, but not run it yet: " + why.Reason, err
}

// describeShares says what the nodes use, with one line for those that are alike.
func (r *run) describeShares(view *client.Cluster) (lines []string) {
	nodes := map[string][]string{}
	for _, h := range r.state.Usable() {
		if m := h.MemberIn(view); m.Status == "alive" {
			text := fmt.Sprintf("up to %d CPUs", m.Slots)
			if m.Resources.Memory > 0 {
				text += " and " + forms.RoundSize(m.Resources.Memory) + " of memory"
			}
			if text = strings.Replace(text, " 1 CPUs", " 1 CPU", 1); h.Guest && view.Level >= guestLevel {
				text += ", less what other people need"
			}
			if set := slices.Sorted(maps.Keys(r.state.Settings.OptionsOf(h.NodeName))); len(set) > 0 {
				text += "; you have set " + strings.Join(set, ", ")
			} else {
				text += "; --cpus and --memory limit that"
			}
			nodes[text] = append(nodes[text], m.Name)
		}
	}
	for text, names := range nodes {
		if len(names) > 1 {
			names[0] = "each of " + names[0]
		}
		lines = append(lines, fmt.Sprintf("On %s, tasks use %s.", strings.Join(names, ", "), text))
	}
	slices.Sort(lines)
	return lines
}

// describeUplinks says which failures the attached nodes survive.
func (r *run) describeUplinks(view *client.Cluster) (lines []string) {
	for _, g := range r.state.Usable() {
		attached := r.state.Where(func(h *host) bool {
			return h.Uplink.Gateway == g.NodeName && h.MemberIn(view).Status == "alive"
		})
		if len(attached) > 0 {
			lines = append(lines, fmt.Sprintf("Attached to node %s, because their ports are closed: %s. They run tasks, "+
				"but have no vote and no copy of the data. The cluster survives the loss of any of them, and they depend "+
				"on node %[1]s.", g.NodeName, strings.Join(plan.Destinations(attached), ", ")))
		}
	}
	return lines
}

// describeOthers names the members whose machines a command has not looked at.
func (r *run) describeOthers(command string) (lines []string) {
	others, newest := map[string]bool{}, &r.state.Settings
	for _, h := range r.state.Usable() {
		if !h.IsOld() && h.Settings.Revision > newest.Revision {
			newest = h.Settings
		}
		for _, m := range cmp.Or(h.View, &client.Cluster{}).Nodes {
			others[m.Name] = others[m.Name] || !m.Temporary && m.Role != "none"
		}
	}
	for name, e := range newest.Hosts {
		others[name] = others[name] || !e.LeftOut || r.DeleteData && e.Dir != ""
	}
	if r.Name != "default" {
		command += " --name " + r.Name
	}
	for _, name := range slices.Sorted(maps.Keys(others)) {
		if e, dir := newest.Hosts[name], ""; others[name] && r.state.HostOf(name) == nil {
			if base := path.Dir(e.Dir); e.Dir != "" && path.Base(base) != ".pytasks" {
				dir = " --dir '" + strings.ReplaceAll(base, "'", `'\''`) + "'"
			}
			if remembered.CheckSSH(e.SSH) != nil {
				e.SSH = "USER@HOST"
			}
			why := ". If `up` has made that node, "
			if e.LeftOut {
				why = ", because `down` has left it out; "
			}
			lines = append(lines, fmt.Sprintf("The machine of node %s was not checked%sinclude it with: pytasks %s%s %s",
				name, why, command, dir, e.SSH))
		}
	}
	return lines
}

// Missing returns a problem for each node that Up has started, but that a view lacks. The cluster forgets an attached
// node when it is gone. known can be nil.
func Missing(known *remembered.Cluster, view *client.Cluster) (problems []wire.HealthProblem) {
	var p places
	if known == nil || view.Leader == "" || json.Unmarshal(known.Up, &p) != nil {
		return nil
	}
	for _, ssh := range slices.Sorted(maps.Keys(p.Names)) {
		name := p.Names[ssh]
		isShown := func(m client.Member) bool { return m.Name == name && (!m.Temporary || m.Status == "alive") }
		if name != "" && !slices.ContainsFunc(view.Nodes, isShown) {
			problems = append(problems, wire.HealthProblem{
				Severity: "warning", Node: name, Message: fmt.Sprintf("Node %s on %s is not connected.", name, ssh),
				Fix: "To bring it back: pytasks up",
			})
		}
	}
	return problems
}
