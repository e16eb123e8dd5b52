package workflows

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"time"

	"pytasks/fsm"
	"pytasks/fsm/refs"
	"pytasks/fsm/results"
)

const (
	// maxNewParts and maxNewBytes limit how many parts one command creates, and the size of their
	// arguments. Other log entries wait while the command is replicated and applied.
	maxNewParts = 1000
	maxNewBytes = 256 << 10
	// maxNewBlobs limits the arguments of these parts that are stored as blobs, in bytes.
	maxNewBlobs = 16 << 20
	// maxInline is the largest size of the arguments of a part in the log, in bytes. Larger ones
	// become blobs.
	maxInline = 64 << 10
	// maxInput limits what a step reads, in bytes: each result, the list of items, and the
	// arguments of each part. No result is larger. Most steps need less than smallInput, see start.
	maxInput, smallInput = 64 << 20, 1 << 20
)

// isGrowing reports whether a step has started, but has not created all of its parts.
func (d *Driver) isGrowing(step *fsm.Step) bool {
	key := fsm.Key(step.Task)
	if _, status, ok := d.cfg.State.CurrentAttempt(key); !ok || status != fsm.Status_STARTED {
		return false
	}
	t, err := d.cfg.State.TaskByKey(key)
	return err == nil && t.GetParts().GetCreated() < t.GetParts().GetTotal()
}

// createParts creates as many parts of a step as there is room for. It reads the items again each
// time: they may take a lot of memory, and the parts may run for hours.
func (d *Driver) createParts(ctx context.Context, limit int, w *fsm.Workflow, step *fsm.Step, t *fsm.Task) error {
	if d.roomFor(t) == 0 {
		return nil
	}
	p, err := d.readParts(ctx, limit, w, step, t)
	if err != nil {
		return err
	}
	for {
		room := d.roomFor(p.step)
		if room == 0 {
			return nil
		}
		run, err := p.next(ctx, room)
		if err != nil {
			return err
		}
		outs, err := d.cfg.Do(ctx, []*fsm.Command{{Kind: &fsm.Command_StepRun{StepRun: run}}})
		if err != nil || outs[0].Code != fsm.Code_OK || run.Until == run.Total { // if not OK, the step was cancelled
			return err
		}
		if p.step, err = d.cfg.State.TaskByKey(fsm.Key(t.Key)); err != nil || p.step.GetParts() == nil {
			return err
		}
	}
}

// roomFor returns how many more parts a step may have now. If there is no room, the driver looks at
// the step again once there is.
func (d *Driver) roomFor(step *fsm.Task) int {
	key := stepOf(step)
	d.mu.Lock()
	d.growing[key] = step // before counting, so that no change is missed
	d.mu.Unlock()
	unfinished, _ := d.cfg.State.PartCounts(step)
	room := max(0, d.cfg.MaxAheadOf(step)-unfinished)
	if room > 0 {
		d.mu.Lock()
		delete(d.growing, key)
		d.mu.Unlock()
	}
	return room
}

// observeParts looks at steps that wait for room again, once the number of their unfinished parts
// has fallen to half of what is allowed. mu is held.
func (d *Driver) observeParts(changes []fsm.Change) {
	if len(d.growing) == 0 {
		return
	}
	for _, c := range changes {
		if c.New.Step.GetPart() == 0 || !c.New.Status.Final() {
			continue
		}
		step := d.growing[stepOf(c.New)]
		if step == nil {
			continue
		}
		if unfinished, _ := d.cfg.State.PartCounts(step); 2*unfinished <= d.cfg.MaxAheadOf(step) {
			d.look(fsm.Key(step.Step.Workflow))
		}
	}
}

// LookForRoom makes the driver look at all steps that wait for room for more parts. Call it now and
// then: the queue may have been full because of other tasks.
func (d *Driver) LookForRoom() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, step := range d.growing {
		if _, _, isUnfinished := d.cfg.State.CurrentAttempt(fsm.Key(step.Key)); isUnfinished {
			d.look(key.workflow)
		} else {
			delete(d.growing, key)
		}
	}
}

// newParts creates the parts of a step that do not have a task yet.
type newParts struct {
	*Driver
	limit    int // see startWithin
	reader   *results.Reader
	record   *fsm.Step
	step     *fsm.Task
	args     *refs.Template
	items    [][]byte
	files    []*fsm.File // that the arguments of parts may refer to
	firstKey fsm.Key
	copies   map[uint32]fsm.Key // by part: the earlier part whose result it gets, see readEarlier
}

// readParts reads the items of a step. Before the first part, it checks all items, so that a step
// with an invalid one fails before it has done anything.
func (d *Driver) readParts(
	ctx context.Context, limit int, w *fsm.Workflow, step *fsm.Step, t *fsm.Task,
) (*newParts, error) {
	p := &newParts{Driver: d, limit: limit, record: step, step: t, firstKey: fsm.NewKeyRange(time.Now())}
	p.reader = d.within(limit)
	p.reader.Found = new(results.Found)
	if first := t.Parts.GetFirstKey(); first != nil {
		p.firstKey = fsm.Key(first)
	}
	if err := p.readItems(ctx, w, step); err != nil {
		return nil, err
	}
	args, err := d.loadArgs(ctx, t)
	if err != nil {
		return nil, err
	}
	if p.args, err = refs.Parse(args); err != nil {
		return nil, results.Wrong("%v", err)
	}
	p.args.Tagged = t.Tagged
	for i := range p.items {
		if t.Parts.GetCreated() > 0 || !p.args.HasItem() {
			break
		}
		if _, err := p.argsOf(i); err != nil {
			return nil, err
		}
	}
	return p, p.readEarlier()
}

func (p *newParts) readItems(ctx context.Context, w *fsm.Workflow, step *fsm.Step) error {
	each, err := refs.ParseEach(step.Each)
	if err != nil {
		return results.Wrong("%v", err)
	}
	list, err := p.reader.Fill(ctx, w, each, p.limit)
	switch {
	case errors.Is(err, results.ErrTooLarge) && p.limit == maxInput:
		return results.Wrong(`the list for "each" has more than %d MiB`, maxInput>>20)
	case err != nil:
		return err
	case list.Missing && string(list.JSON) == "null": // the step before it was allowed to fail, or skipped
		return nil
	}
	if p.items, err = refs.ItemsIn(list.JSON, fsm.MaxParts+1, p.step.Tagged); err != nil {
		return results.Wrong(`"each" needs a list: %v`, err)
	}
	if len(p.items) > fsm.MaxParts {
		return results.Wrong(
			`the list for "each" has more than %d items; let each part do more of the work`, fsm.MaxParts)
	}
	p.files = slices.Concat(p.step.Files, list.Files)
	return nil
}

// argsOf returns the arguments of a part, from 0.
func (p *newParts) argsOf(i int) ([]byte, error) {
	args, err := p.args.FillArgs(p.items[i], p.limit)
	switch {
	case errors.Is(err, refs.ErrTooLarge) && p.limit < maxInput:
		return nil, results.ErrTooLarge
	case err != nil:
		return nil, results.Wrong("the item at index %d: %v", i, err)
	}
	return args, nil
}

// next returns the command that creates the next parts, at most room. It leaves out parts that have
// succeeded in an earlier run of the step.
func (p *newParts) next(ctx context.Context, room int) (*fsm.StepRun, error) {
	created := p.step.Parts.GetCreated()
	run := &fsm.StepRun{
		Key: p.step.Key, FirstKey: p.firstKey[:], Total: uint32(len(p.items)), From: created, Until: created,
	}
	inline, blobs := 0, 0
	for run.Until < run.Total && len(run.NewParts) < min(room, maxNewParts) &&
		inline < maxNewBytes && blobs < maxNewBlobs {
		i := run.Until
		run.Until++
		if done, err := p.isDone(i); err != nil {
			return nil, err
		} else if done {
			continue
		}
		args, err := p.argsOf(int(i))
		if err != nil {
			return nil, err
		}
		part := &fsm.NewPart{Part: i, Args: args, Files: results.FilesIn(args, p.files)}
		if len(args) > maxInline {
			if part.ArgsBlob, err = p.cfg.Blobs.Store(ctx, args); err != nil {
				return nil, fmt.Errorf("store the arguments of part %d: %w", i, err)
			}
			part.Args = nil
		}
		copied, read, err := p.avoidRun(ctx, part, args)
		if err != nil {
			return nil, err
		}
		inline, blobs = inline+len(part.Args)+copied, blobs+max(read, int(part.ArgsBlob.GetSize()))
		run.NewParts = append(run.NewParts, part)
	}
	return run, nil
}

// isDone reports whether a part has succeeded in an earlier run of the step.
func (p *newParts) isDone(i uint32) (bool, error) {
	if p.step.Parts.GetEarlier() == nil {
		return false, nil
	}
	t, err := p.cfg.State.Part(p.step, i)
	return t.GetStatus() == fsm.Status_SUCCESS, err
}

// The rest of this file decides which steps and parts need not run: the cache may have their results, or an
// earlier run of the workflow.

// cacheFor returns the Cache of a task of a step, nil if it must run in any case. It replaces the
// references in args, so that the task shares results with equal calls outside of workflows. size is
// how many bytes that took.
func (d *Driver) cacheFor(
	ctx context.Context, r *results.Reader, step *fsm.Step, t *fsm.Task, args []byte,
) (c *fsm.Cache, size int, err error) {
	filled, err := r.Args(ctx, t, args, int(r.MaxBlob))
	switch {
	case errors.As(err, new(*results.InputError)), errors.Is(err, results.ErrTooLarge) && r.MaxBlob == maxInput:
		return nil, 0, nil // the node that runs the task reports that
	case err != nil:
		return nil, 0, err
	}
	return step.Cache.ForArgs(filled.JSON), len(filled.JSON), nil
}

// runCached returns the command that runs a step without parts, unless the cache has its result.
func (d *Driver) runCached(ctx context.Context, limit int, step *fsm.Step, t *fsm.Task) (*fsm.Command, error) {
	if t.ArgsBlob.GetSize() > int64(limit) && limit < maxInput {
		return nil, results.ErrTooLarge
	}
	args, err := d.loadArgs(ctx, t)
	if err != nil {
		return nil, err
	}
	c := runStep(step)
	if c.GetStepRun().Cache, _, err = d.cacheFor(ctx, d.within(limit), step, t, args); err != nil {
		return nil, err
	}
	return c, nil
}

// loadArgs returns the arguments of a step as its author wrote them.
func (d *Driver) loadArgs(ctx context.Context, t *fsm.Task) ([]byte, error) {
	if t.ArgsBlob == nil {
		return t.Args, nil
	}
	args, err := d.cfg.Blobs.Load(ctx, t.ArgsBlob)
	if err != nil {
		return nil, fmt.Errorf("read the arguments: %w", err)
	}
	return args, nil
}

// readEarlier finds the parts that succeeded in earlier runs with the same arguments. Before the first
// part, it also checks that retention has left all of them: the API did, but a purge may have come in
// between. From then on they stay, because the workflow is unfinished.
func (p *newParts) readEarlier() error {
	if earlier := p.step.Parts.GetEarlier(); earlier != nil && p.step.Parts.Created == 0 {
		if err := p.eachSucceeded(earlier, nil); err != nil {
			return err
		}
	}
	if len(p.record.Reuse) == 0 {
		return nil
	}
	// An item may be in the list several times, and each of its parts counts only once.
	succeeded := map[[sha256.Size]byte][]fsm.Key{}
	for _, run := range p.record.Reuse {
		seen := map[[sha256.Size]byte]int{}
		err := p.eachSucceeded(run, func(part *fsm.Task) {
			args := sha256.Sum256(part.Args)
			if part.ArgsBlob != nil {
				args = [sha256.Size]byte(part.ArgsBlob.Digest)
			}
			if seen[args]++; seen[args] > len(succeeded[args]) {
				succeeded[args] = append(succeeded[args], fsm.Key(part.Key))
			}
		})
		if err != nil {
			return err
		}
	}
	p.copies = map[uint32]fsm.Key{}
	for i := range p.items {
		text, err := p.argsOf(i)
		if err != nil {
			return err
		}
		if args := sha256.Sum256(text); len(succeeded[args]) > 0 {
			p.copies[uint32(i)], succeeded[args] = succeeded[args][0], succeeded[args][1:]
		}
	}
	return nil
}

func (p *newParts) eachSucceeded(run []byte, visit func(*fsm.Task)) error {
	err := results.EachSucceeded(p.cfg.State, fsm.Key(run), visit)
	if errors.Is(err, results.ErrPartsGone) {
		return results.Wrong("%v", err)
	}
	return err
}

// avoidRun says where a new part may get its result without running. It returns how many bytes of results
// the log entry copies for that, and how many the driver had to read.
func (p *newParts) avoidRun(ctx context.Context, part *fsm.NewPart, args []byte) (copied, read int, err error) {
	if key, ok := p.copies[part.Part]; ok {
		from, err := p.cfg.State.TaskByKey(key)
		part.CopyOf = key[:]
		return len(from.GetResult()), 0, err
	}
	if p.record.Cache != nil {
		part.Cache, read, err = p.cacheFor(ctx, p.reader, p.record, p.step, args)
	}
	return 0, read, err
}
