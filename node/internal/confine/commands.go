package confine

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/node/storage"
)

const (
	// maxCommands limits a call. fsm.Queue sends at most half as many.
	maxCommands = 4096
	// maxReport limits a heartbeat, the description of a node, and a traceback, in bytes.
	maxReport = 1 << 20
	// maxText limits a message for people, and maxWord a name or a version, in bytes.
	maxText, maxWord = 16 << 10, 256
	// longest limits the durations in an outcome, so that sums of them cannot overflow.
	longest = 100 * 365 * 24 * time.Hour
)

// commandCheck checks a command of a node, and may change it. An error of package fsm with one of the codes in
// refusals refuses the command. Any other error fails the call, which the node repeats.
type commandCheck func(g *Guard, ctx context.Context, from string, c *fsm.Command) error

// commands classifies all commands, by their names in fsm.proto. nil means refused. A test fails if one is missing.
var commands = map[protoreflect.Name]commandCheck{
	"node_up": (*Guard).nodeUp, "node_packs": (*Guard).nodePacks, "node_drain": (*Guard).nodeDrain,
	"node_down": (*Guard).nodeDown,
	"begin":     (*Guard).begin, "checkpoint": (*Guard).checkpoint, "requeue": (*Guard).requeue, "finish": (*Guard).finish,

	// The leader's own work.
	"assign": nil, "tick": nil, "purge": nil, "level_raise": nil, "clock_step": nil, "step_run": nil, "step_end": nil,
	"schedule_fire": nil, "webhook_ack": nil, "authority_put": nil,
	// What users do. An invited node passes their requests on to a node that can tell who they are.
	"submit": nil, "cancel": nil, "task_delete": nil, "file_put": nil, "files_delete": nil,
	"workflow_start": nil, "workflow_cancel": nil, "workflow_rerun": nil, "workflow_delete": nil,
	"schedule_put": nil, "schedule_remove": nil, "limit_put": nil, "limit_remove": nil, "node_label": nil,
	"pack_put": nil, "pack_use": nil, "pack_remove": nil, "env_put": nil, "env_remove": nil,
	"webhook_put": nil, "webhook_remove": nil, "user_put": nil, "user_remove": nil,
	"api_key_add": nil, "api_key_revoke": nil, "api_key_use": nil, "signing_keys_put": nil, "secret_rotate": nil,
	"invitation_put": nil, "invitation_remove": nil, "invitation_redeem": nil, "credential_remove": nil,
	"run_report": nil, "run_cancel": nil, "ledger_append": nil, "ledger_remove": nil,
}

// refusals are the codes with which a check can refuse a command.
var refusals = []fsm.Code{fsm.Code_INVALID, fsm.Code_STALE, fsm.Code_NAME_TAKEN}

// do passes on the commands that pass their checks. The others get outcomes of their own, because the node would
// repeat a call that fails, and the results in it would never arrive.
func (g *Guard) do(ctx context.Context, c call) ([]byte, error) {
	if !g.cfg.Cluster.IsLeader() {
		return nil, fsm.ErrNoLeader
	}
	batch, passed, answered := new(fsm.Batch), new(fsm.Batch), new(fsm.Outcomes)
	if err := batch.UnmarshalVT(c.body); err != nil {
		return nil, fmt.Errorf("decode commands: %w", err)
	}
	if len(batch.Commands) > maxCommands {
		return nil, forbidden("too many commands")
	}
	outs := make([]*fsm.Outcome, len(batch.Commands))
	for i, cmd := range batch.Commands {
		err := g.checkCommand(ctx, c.from, cmd)
		refusal := slices.IndexFunc(refusals, func(code fsm.Code) bool { return errors.Is(err, code.Err()) })
		switch {
		case err == nil:
			passed.Commands = append(passed.Commands, cmd)
		case refusal >= 0:
			outs[i] = &fsm.Outcome{Code: refusals[refusal], Message: err.Error()}
		default:
			return nil, err
		}
	}
	if len(passed.Commands) > 0 {
		body, err := passed.MarshalVT()
		if err == nil {
			body, err = c.next(body)
		}
		if err = cmp.Or(err, answered.UnmarshalVT(body)); err != nil {
			return nil, err
		}
	}
	for i := range outs {
		if outs[i] == nil {
			outs[i], answered.Outcomes = answered.Outcomes[0], answered.Outcomes[1:]
		}
	}
	return (&fsm.Outcomes{Outcomes: outs}).MarshalVT()
}

func (g *Guard) checkCommand(ctx context.Context, from string, c *fsm.Command) error {
	m := c.ProtoReflect()
	kind := m.WhichOneof(m.Descriptor().Oneofs().ByName("kind"))
	if kind == nil || commands[kind.Name()] == nil || c.Actor != nil {
		return invalid("send this command")
	}
	// Unknown fields would reach the log, and a later release might act on them.
	_ = protorange.Range(m, func(p protopath.Values) error {
		if part, ok := p.Index(-1).Value.Interface().(protoreflect.Message); ok {
			part.SetUnknown(nil)
		}
		return nil
	})
	return commands[kind.Name()](g, ctx, from, c)
}

func invalid(what string) error { return fsm.ErrInvalid.WithMessage("an invited node may not " + what) }

// This section has what a node says about itself.

// maxPythons limits the versions in the platform of a node.
const maxPythons = 32

var validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

func (g *Guard) nodeUp(_ context.Context, from string, c *fsm.Command) (err error) {
	up := c.GetNodeUp()
	badLabel := func(l *fsm.Label) bool { return !fsm.ValidLabel(l.Key) || !fsm.ValidLabel(l.Value) }
	if up.Id != from {
		return invalid("register another node")
	}
	if up.Packs, err = packList(up.Packs); err != nil {
		return err
	}
	if !validName.MatchString(up.Name) || len(up.Labels) > fsm.MaxLabels || slices.ContainsFunc(up.Labels, badLabel) ||
		up.SizeVT() > maxReport || up.Resources.GetMemory() < 0 || up.Resources.GetMemory() > fsm.UnknownMemory {
		return invalid("register with such a name, labels or resources")
	}
	// Operators name a node by either, so a command for a permanent node must not find this one.
	isConfused := func(id, name string) bool { return id != from && (name == up.Name || id == up.Name || name == from) }
	if slices.ContainsFunc(g.state.Nodes(), func(n *fsm.Node) bool { return isConfused(n.Id, n.Name) }) ||
		slices.ContainsFunc(g.cfg.Cluster.Members(), func(m cluster.Member) bool {
			return !m.Temporary && m.Status == cluster.Alive && isConfused(m.ID, m.Name)
		}) {
		return fsm.ErrNameTaken
	}
	up.Invited, up.Temporary, up.Http, up.Version = true, true, "", plain(up.Version, maxWord)
	if p := up.Platform; p != nil { // every client that sends packages gets it
		p.Name, p.Libc, p.Pythons = plain(p.Name, maxWord), plain(p.Libc, maxWord), p.Pythons[:min(len(p.Pythons), maxPythons)]
		p.Cuda = plain(p.Cuda, maxWord)
		for i := range p.Pythons {
			p.Pythons[i] = plain(p.Pythons[i], maxWord)
		}
	}
	for _, texts := range [][]string{up.Isolation.GetLayers(), up.Isolation.GetGaps()} {
		for i := range texts {
			texts[i] = plain(texts[i], maxText)
		}
	}
	return nil
}

// packList returns what a node has reported about its packs, without their task types. Package packs would take
// their signatures, defaults and protection as the truth for the whole cluster.
func packList(reported []byte) ([]byte, error) {
	var list []struct {
		Name    string `json:"name"`
		Version string `json:"version"`
		Release string `json:"release,omitempty"`
		Status  string `json:"status,omitempty"`
		Error   string `json:"error,omitempty"`
	}
	if err := json.Unmarshal(reported, &list); err != nil {
		return nil, invalid("report packs in this form")
	}
	for i := range list {
		p := &list[i]
		p.Name, p.Version, p.Release = plain(p.Name, maxWord), plain(p.Version, maxWord), plain(p.Release, maxWord)
		p.Status, p.Error = plain(p.Status, maxWord), plain(p.Error, maxText)
	}
	text, err := json.Marshal(list)
	if len(text) > maxReport {
		return nil, invalid("report so many packs")
	}
	return text, err
}

// plain returns a text that is safe to print on an operator's terminal.
func plain(text string, limit int) string {
	return strings.Map(func(r rune) rune {
		if r != '\n' && !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, clip(text, limit))
}

func clip(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

// ownBoot returns fsm.ErrStale unless b is a boot of the calling node. Apply checks that it is the current one.
func (g *Guard) ownBoot(ctx context.Context, from string, b *fsm.NodeBoot) error {
	return g.require(ctx, fsm.ErrStale, func() (bool, error) { return g.state.Node(b.GetNode()).GetId() == from, nil })
}

func (g *Guard) nodePacks(ctx context.Context, from string, c *fsm.Command) (err error) {
	p := c.GetNodePacks()
	p.Packs, err = packList(p.Packs)
	return cmp.Or(g.ownBoot(ctx, from, p.NodeBoot), err)
}

func (g *Guard) nodeDrain(ctx context.Context, from string, c *fsm.Command) error {
	if c.GetNodeDrain().UntilResumed {
		return invalid("change what an operator has set")
	}
	return g.ownBoot(ctx, from, c.GetNodeDrain().NodeBoot)
}

func (g *Guard) nodeDown(ctx context.Context, from string, c *fsm.Command) error {
	down := c.GetNodeDown()
	down.Reason, down.Forget = fsm.ReasonDrain, false
	return g.ownBoot(ctx, from, down.NodeBoot)
}

// heartbeat passes on only what is about the node's own tasks. Its disk could make the cluster refuse or purge
// tasks, and its clock could end the timers of all.
func (g *Guard) heartbeat(ctx context.Context, c call) ([]byte, error) {
	h := new(fsm.Heartbeat)
	if len(c.body) > maxReport || h.UnmarshalVT(c.body) != nil {
		return nil, forbidden("this heartbeat is too large or invalid")
	}
	if err := g.ownBoot(ctx, c.from, h.NodeBoot); err != nil {
		return nil, err
	}
	body, err := (&fsm.Heartbeat{
		NodeBoot: h.NodeBoot, Busy: h.Busy, Queued: h.Queued, Progress: h.Progress, Load: h.Load, Models: h.Models,
		Lending: h.Lending, LendingTypes: h.LendingTypes, Groups: h.Groups, TimeLeftMs: h.TimeLeftMs,
		RoundTripUs: h.RoundTripUs, Taken: h.Taken, Cards: h.Cards[:min(len(h.Cards), fsm.MaxGPUs)],
	}).MarshalVT()
	if err != nil {
		return nil, err
	}
	g.offerPacks(c.from)
	return c.next(body)
}

// This section has what a node says about its attempts.

// ownAttempt returns fsm.ErrStale unless the calling node runs an attempt now.
func (g *Guard) ownAttempt(ctx context.Context, from string, key []byte, attempt uint32) error {
	if len(key) != len(fsm.Key{}) {
		return fsm.ErrStale
	}
	return g.require(ctx, fsm.ErrStale, func() (bool, error) {
		a, status, _ := g.state.CurrentAttempt(fsm.Key(key))
		return status == fsm.Status_STARTED && a.Attempt == attempt && g.state.Node(a.NodeBoot.GetNode()).GetId() == from, nil
	})
}

func (g *Guard) begin(ctx context.Context, from string, c *fsm.Command) error {
	b := c.GetBegin()
	b.LeaseMs = min(b.LeaseMs, fsm.MaxDefaultLease.Milliseconds())
	return g.ownAttempt(ctx, from, b.Key, b.Attempt)
}

func (g *Guard) requeue(ctx context.Context, from string, c *fsm.Command) error {
	r := c.GetRequeue()
	r.Reason = oneOf(r.Reason, fsm.ReasonDrain, fsm.ReasonNotStarted, fsm.ReasonCutOff)
	return g.ownAttempt(ctx, from, r.Key, r.Attempt)
}

// oneOf returns text if it is one of the choices, and otherwise the first choice.
func oneOf(text string, choices ...string) string {
	return choices[max(0, slices.Index(choices, text))]
}

func (g *Guard) checkpoint(ctx context.Context, from string, c *fsm.Command) error {
	p := c.GetCheckpoint()
	if err := g.ownAttempt(ctx, from, p.Key, p.Attempt); err != nil {
		return err
	}
	if p.Saved == nil {
		return invalid("save an empty checkpoint")
	}
	p.Saved.Release = ""
	return g.checkValue(ctx, from, p.Saved.Value, p.Saved.ValueBlob, p.Saved.Files)
}

func (g *Guard) finish(ctx context.Context, from string, c *fsm.Command) error {
	f := c.GetFinish()
	if err := g.ownAttempt(ctx, from, f.Key, f.Attempt); err != nil {
		return err
	}
	f.RunUs, f.Log = min(max(f.RunUs, 1), longest.Microseconds()), f.Log[max(0, len(f.Log)-maxReport):]
	f.RetryInMs, f.RetryAfterMs = 0, min(f.RetryAfterMs, longest.Milliseconds())
	if u := f.Usage; u != nil { // it goes into the sums of the task's owner
		for _, us := range []*int64{&u.QueuedUs, &u.EnvironmentUs, &u.ImportUs, &u.TransferUs, &u.ComputeUs, &u.CpuUs} {
			*us = min(max(*us, 0), longest.Microseconds())
		}
		u.GpuUs = min(max(u.GpuUs, 0), longest.Microseconds())
		u.GpuBusyUs = min(max(u.GpuBusyUs, 0), u.GpuUs)
		u.Memory, u.GpuMemory = min(max(u.Memory, 0), fsm.MaxMemory), min(max(u.GpuMemory, 0), fsm.MaxMemory)
		u.Reads, u.Outside = clip(u.Reads, maxReport), clip(u.Outside, maxReport)
	}
	if e := f.Error; e == nil {
		f.Reason, f.Again = "", nil
	} else {
		f.Reason = oneOf(f.Reason, fsm.ReasonError, fsm.ReasonPanic, fsm.ReasonTimeout, fsm.ReasonDeadline,
			fsm.ReasonCrash, fsm.ReasonMemory, fsm.ReasonInput)
		e.Type, e.Message, e.Traceback = clip(e.Type, maxWord), clip(e.Message, maxText), clip(e.Traceback, maxReport)
		if len(e.Exception) > maxReport || !isJSON([]byte(e.Exception)) {
			e.Exception = ""
		}
	}
	err := g.checkValue(ctx, from, f.Result, f.ResultBlob, f.Files)
	if len(f.Args) > storage.MaxInline || !isJSON(f.Args) {
		f.Args = nil
	}
	if f.Held != nil {
		err = invalid("hold an intermediate value")
	}
	if a := f.Again; a != nil && err == nil {
		a.TimeoutMs, a.Where = min(a.TimeoutMs, longest.Milliseconds()), clip(a.Where, maxText)
		err = g.checkValue(ctx, from, a.Args, a.ArgsBlob, nil)
	}
	if errors.Is(err, fsm.ErrInvalid) {
		c.Kind, err = &fsm.Command_Finish{Finish: storage.NotStored(f, err)}, nil
	}
	return err
}
