package stories

import (
	"fmt"
	"maps"
	"slices"
)

// checkWebhooks finds kept events that a webhook did not get, and counts that do not add up.
func checkWebhooks(r *Record) (bad []string) {
	events, floods := r.countedEvents(), 0
	for _, s := range r.Stories {
		if s.Flood {
			floods += len(s.Inputs)
		}
	}
	for _, h := range r.Webhooks {
		var missing []string
		for _, e := range r.KeptEvents {
			if h.wants(e) && !h.Taken[e.ID] {
				missing = append(missing, e.ID)
			}
		}
		if len(missing) > 0 {
			bad = append(bad, fmt.Sprintf("webhook %s did not get %d of %d kept events, such as %s",
				h.Name, len(missing), len(r.KeptEvents), missing[0]))
		}
		if h.Accepted > len(h.Taken) {
			bad = append(bad, fmt.Sprintf("webhook %s counts %d accepted events, but its receiver accepted %d",
				h.Name, h.Accepted, len(h.Taken)))
		}
		switch {
		case h.Picky && h.total() != floods:
			bad = append(bad, fmt.Sprintf("webhook %s counts %+v, want %d events in all", h.Name, h.Counts, floods))
		case !h.Picky && h.total() < events:
			bad = append(bad, fmt.Sprintf("webhook %s counts %+v, want at least %d events in all", h.Name, h.Counts, events))
		}
		if unsettled := h.Retrying + h.Queued; !h.Picky && unsettled > 0 {
			bad = append(bad, fmt.Sprintf("webhook %s accepts everything, but %d events still wait", h.Name, unsettled))
		}
	}
	return bad
}

// countedEvents returns how many events a webhook for all tasks must account for: those that are kept or were sent to
// any webhook. It leaves out the events of what users have deleted, because no webhook has to get these.
func (r *Record) countedEvents() (count int) {
	deleted := map[string]bool{} // tags and ids of workflows
	for _, s := range r.Stories {
		deleted[s.Tag] = s.Deleted
	}
	events := map[string]Event{}
	for _, e := range r.KeptEvents {
		events[e.ID] = e
	}
	for _, h := range r.Webhooks {
		maps.Copy(events, h.Offered)
	}
	isDeleted := func(e Event) bool { return slices.ContainsFunc(e.Tags, func(tag string) bool { return deleted[tag] }) }
	for _, e := range events {
		if e.Workflow != "" && isDeleted(e) { // the event of a workflow has no tags, but those of its tasks have
			deleted[e.Workflow] = true
		}
	}
	for _, e := range events {
		if !isDeleted(e) && !deleted[e.Workflow] {
			count++
		}
	}
	return count
}
