package workflows

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"

	"pytasks/fsm"
	"pytasks/fsm/results"
)

// This file decides which steps and parts need not run: the cache may have their results, or an
// earlier run of the workflow.

// cacheFor returns the Cache of a task of a step, nil if it must run in any case. It replaces the
// references in args, so that the task shares results with equal calls outside of workflows. size is
// how many bytes that took.
func (d *Driver) cacheFor(
	ctx context.Context, r *results.Reader, step *fsm.Step, t *fsm.Task, args []byte,
) (c *fsm.Cache, size int, err error) {
	filled, err := r.Args(ctx, t, args, int(r.MaxBlob))
	var wrong *results.InputError
	switch {
	case errors.As(err, &wrong), errors.Is(err, results.ErrTooLarge) && r.MaxBlob == maxInput:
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
