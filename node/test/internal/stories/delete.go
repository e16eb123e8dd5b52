package stories

import (
	"context"
	"net/http"
	"net/url"
)

// delete deletes workflows, or if there are none, the tasks that match a filter. It records what is left
// of them.
func (p *player) delete(ctx context.Context, filter string, workflows []string) error {
	p.story.Deleted = true
	missing, err := p.deleteWorkflows(ctx, workflows)
	if err != nil {
		return err
	}
	// If a purge was faster, cached results and cancelled parts may have outlived the workflow. They are then
	// deleted like other tasks. No purge takes from the quiet user.
	if len(workflows) == 0 || missing && !p.story.Quiet {
		// A node finds the tasks to delete in its own state, which may be behind.
		for range 2 * len(p.cfg.Nodes) {
			if err := p.changeAll(ctx, "delete", filter); err != nil {
				return err
			}
			if left, err := p.list(ctx, filter); err != nil || len(left) == 0 {
				return err
			}
		}
	}
	return p.findRemains(ctx, filter, workflows)
}

// deleteWorkflows deletes workflows. It waits for those whose tasks have not all ended yet. It reports
// whether one was already gone.
func (p *player) deleteWorkflows(ctx context.Context, ids []string) (missing bool, err error) {
	for len(ids) > 0 {
		a, err := p.ask(ctx, remove("/workflows/"+ids[0]))
		switch {
		case err != nil:
			return false, err
		case a.ok() || a.status == http.StatusNotFound:
			ids, missing = ids[1:], missing || !a.ok()
		case a.status != http.StatusConflict || !pause(ctx, pollEvery):
			return false, a.unexpected()
		}
	}
	return missing, nil
}

// findRemains records the workflows that can still be read, and the tasks that match a filter.
func (p *player) findRemains(ctx context.Context, filter string, workflows []string) error {
	for _, id := range workflows {
		w, err := p.readWorkflow(ctx, id)
		if err != nil {
			return err
		}
		if w.Status != Gone {
			p.story.Remains = append(p.story.Remains, "workflow "+id)
		}
	}
	tasks, err := p.list(ctx, filter)
	for _, t := range tasks {
		p.story.Remains = append(p.story.Remains, "task "+t.ID)
	}
	return err
}

// listedWorkflow is a workflow in a list.
type listedWorkflow struct{ ID, Owner, Status string }

// listWorkflows returns the workflows that the user sees.
func (p *player) listWorkflows(ctx context.Context) (all []listedWorkflow, err error) {
	for cursor := ""; ; {
		var page struct {
			Workflows []listedWorkflow
			Next      string `json:"next_cursor"`
		}
		if err := p.call(ctx, get("/workflows?"+current+cursor), &page); err != nil {
			return nil, err
		}
		if all = append(all, page.Workflows...); page.Next == "" {
			return all, nil
		}
		cursor = "&cursor=" + url.QueryEscape(page.Next)
	}
}

// deleteAll cancels and deletes everything that the user has. It also finds tasks that have outlived their
// workflow, and workflows that have outlived their tasks.
func (p *player) deleteAll(ctx context.Context) error {
	workflows, err := p.listWorkflows(ctx)
	if err != nil {
		return err
	}
	var ids []string
	for _, w := range workflows {
		if w.Owner != p.user {
			continue
		}
		if ids = append(ids, w.ID); isFinal(w.Status) {
			continue
		}
		if _, err := p.ask(ctx, post("/workflows/"+w.ID+"/cancel", nil)); err != nil {
			return err
		}
	}
	mine := "owner=" + p.user
	if err := p.changeAll(ctx, "cancel", mine); err != nil {
		return err
	}
	if _, err := p.deleteWorkflows(ctx, ids); err != nil {
		return err
	}
	if err := p.delete(ctx, mine, nil); err != nil || len(p.story.Remains) > 0 {
		return err
	}
	return p.findRemains(ctx, mine, ids)
}
