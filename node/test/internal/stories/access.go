package stories

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file has the stories in which users ask for what is not theirs.

// publish tells the other users the path of a new task or workflow.
func (p *player) publish(path string) {
	p.load.mu.Lock()
	defer p.load.mu.Unlock()
	p.load.latest[p.user] = path
}

func (p *player) addForeign(format string, args ...any) {
	p.story.Foreign = append(p.story.Foreign, fmt.Sprintf(format, args...))
}

// readOthers tries to read, cancel and delete the newest work of the other users, and looks for it in
// lists and events.
func (p *player) readOthers(ctx context.Context) error {
	p.load.mu.Lock()
	latest := maps.Clone(p.load.latest)
	p.load.mu.Unlock()
	delete(latest, p.user)
	for _, owner := range slices.Sorted(maps.Keys(latest)) {
		path := latest[owner]
		requests := []request{get(path), post(path+"/cancel", nil), remove(path)}
		if strings.HasPrefix(path, "/task/") {
			requests = append(requests, get(path+"/events?wait=1s"), get(path+"/explain"), post(path+"/retry", nil))
		} else {
			requests = append(requests, post(path+"/rerun", object{"from": firstStep}))
		}
		for _, r := range requests {
			a, err := p.ask(ctx, r)
			if err != nil {
				return err
			}
			if a.ok() || a.status == http.StatusConflict { // a conflict tells the status
				p.addForeign("of %s: %v", owner, a.unexpected())
			}
		}
	}
	return p.listOthers(ctx)
}

// listOthers looks for the work of other users in lists and events.
func (p *player) listOthers(ctx context.Context) error {
	type owned struct{ ID, Owner string }
	for _, path := range []string{"/task?limit=20", "/workflows?limit=20", "/events?since=10s&wait=1s"} {
		a, err := p.ask(ctx, get(path))
		if err != nil {
			return err
		}
		if a.status == http.StatusGone {
			continue
		}
		var page struct{ Items, Workflows, Events []owned }
		if err := a.decode(&page); err != nil {
			return err
		}
		for _, o := range slices.Concat(page.Items, page.Workflows, page.Events) {
			if o.Owner != p.user {
				p.addForeign("of %s: GET %s shows %s", o.Owner, path, o.ID)
			}
		}
	}
	return nil
}

// readAfterRemoval follows the events of all users while an administrator removes this user. The stream
// must not show a task that is submitted after that.
func (p *player) readAfterRemoval(ctx context.Context) error {
	streaming, hangUp := context.WithCancel(ctx)
	var reader sync.WaitGroup
	defer reader.Wait()
	defer hangUp()
	stream, err := p.openEvents(streaming, p.filter())
	if err != nil {
		return err
	}
	reader.Go(func() {
		defer stream.Body.Close()
		for lines := bufio.NewScanner(stream.Body); lines.Scan(); {
			var e Event
			data, ok := strings.CutPrefix(lines.Text(), "data: ")
			if ok && json.Unmarshal([]byte(data), &e) == nil && e.Task != "" {
				p.addForeign("of %s: event %s, after the user was removed", e.Owner, e.ID)
			}
		}
	})
	a, err := p.load.newClient(p.cfg.AdminToken).ask(ctx, remove("/users/"+p.user))
	if err != nil {
		return err
	}
	if !a.ok() && a.status != http.StatusNotFound { // an earlier try may have removed the user
		return a.unexpected()
	}
	other := p.load.newPlayer(busyUsers[0])
	other.story = &Story{Tag: p.story.Tag}
	if err := other.submitTasks(ctx, other.newInputs(1), 0, p.story.Tag, nil); err != nil {
		return err
	}
	err = other.waitTasks(ctx, p.filter())
	pause(ctx, 2*time.Second) // for the event to arrive
	return err
}

// openEvents opens a stream of the events that match a filter. The caller closes its body.
func (p *player) openEvents(ctx context.Context, filter string) (*http.Response, error) {
	for {
		resp, err := p.open(ctx, get("/events?"+filter))
		if err == nil {
			if resp.StatusCode == http.StatusOK {
				return resp, nil
			}
			resp.Body.Close()
			err = fmt.Errorf("status %d", resp.StatusCode)
		}
		if !pause(ctx, pollEvery) {
			return nil, fmt.Errorf("no node sends events: %w", err)
		}
	}
}
