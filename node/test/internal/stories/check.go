package stories

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"pytasks/node/test/history"
)

// Check returns the promises that the cluster has broken, according to a record and the journals of all
// nodes. The package documentation lists the rules.
func Check(r *Record, journal []history.Entry) (violations []string) {
	runs := indexJournal(journal)
	for _, s := range r.Stories {
		found := slices.Concat(
			checkEnded(s), checkResults(s), checkSteps(s), checkReruns(s, runs), checkHits(s),
			checkRate(s, runs, r.ClocksSet), checkQuiet(s), checkAccess(s), checkDeleted(s),
		)
		slices.Sort(found)
		for _, text := range slices.Compact(found) { // a task is in the lists of several runs
			violations = append(violations, fmt.Sprintf("%v: %s", s, text))
		}
	}
	return slices.Concat(violations, checkSources(r), checkRunning(r, runs), checkWebhooks(r), checkLoad(r))
}

// journalIndex has the entries of the journals by the input of their task.
type journalIndex map[int][]history.Entry

func indexJournal(journal []history.Entry) journalIndex {
	index := journalIndex{}
	for _, e := range journal {
		index[e.N] = append(index[e.N], e)
	}
	return index
}

// tasks returns the tasks that a story has seen, each as it was seen last, sorted by id.
func (s *Story) tasks() []Task {
	byID := map[string]Task{}
	for _, run := range s.Runs {
		for _, t := range run.Tasks {
			byID[t.ID] = t
		}
	}
	return slices.SortedFunc(maps.Values(byID), func(a, b Task) int { return strings.Compare(a.ID, b.ID) })
}

// checkEnded finds work that never ended, for example because another user held it, and unexpected answers.
func checkEnded(s *Story) []string {
	if s.Stuck != "" {
		return []string{s.Stuck}
	}
	return nil
}

// checkQuiet finds requests of the quiet user that were refused, and results of that user that are lost.
func checkQuiet(s *Story) (bad []string) {
	if !s.Quiet {
		return nil
	}
	if s.QueueFull > 0 {
		bad = append(bad, fmt.Sprintf("was told %d times that the queue is full", s.QueueFull))
	}
	for i, run := range s.Runs {
		switch {
		case run.Refused != "":
			bad = append(bad, fmt.Sprintf("%s was refused with %s", run.Request, run.Refused))
		case run.Workflow != nil && run.Workflow.Status == Gone:
			bad = append(bad, "its workflow was deleted")
		case run.Workflow == nil && len(run.Tasks) != (i+1)*len(s.Inputs):
			bad = append(bad, fmt.Sprintf("the cluster has %d of its %d tasks", len(run.Tasks), (i+1)*len(s.Inputs)))
		}
	}
	if s.Later == nil {
		return bad
	}
	for _, t := range s.tasks() {
		if !slices.ContainsFunc(*s.Later, func(later Task) bool { return later.ID == t.ID }) {
			return append(bad, fmt.Sprintf("its result %s was deleted", t.ID))
		}
	}
	return bad
}

// checkAccess finds users who could read or change the work of others.
func checkAccess(s *Story) (bad []string) {
	for _, text := range s.Foreign {
		bad = append(bad, "had access to work "+text)
	}
	for _, t := range s.tasks() {
		if t.Owner != s.User {
			bad = append(bad, fmt.Sprintf("its task %s belongs to %q", t.ID, t.Owner))
		}
	}
	return bad
}

// checkDeleted finds what is left of deleted tasks and workflows.
func checkDeleted(s *Story) []string {
	if len(s.Remains) > 0 {
		return []string{fmt.Sprintf("%d records remain after the deletion, such as %s", len(s.Remains), s.Remains[0])}
	}
	return nil
}

// checkLoad finds runs that prove nothing, because no work succeeded or there were no events.
func checkLoad(r *Record) (bad []string) {
	if r.count()["tasks "+success] == 0 {
		bad = append(bad, "no task succeeded, so the run proves nothing")
	}
	if !slices.ContainsFunc(r.Webhooks, func(h *Webhook) bool { return len(h.Taken) > 0 }) {
		bad = append(bad, "no webhook got an event, so the run proves nothing")
	}
	if len(r.KeptEvents) == 0 {
		bad = append(bad, "the cluster has kept no event, so the run proves nothing about webhooks")
	}
	return bad
}

// count returns how often things happened.
func (r *Record) count() map[string]int {
	counts := map[string]int{"kept events": len(r.KeptEvents)}
	for _, s := range r.Stories {
		counts["stories: "+s.Name]++
		for _, t := range s.tasks() {
			if counts["tasks "+t.Status]++; t.Cached {
				counts["tasks from the cache"]++
			}
		}
		for _, run := range s.Runs {
			if run.Refused != "" {
				counts["reruns refused"]++
			} else if run.Workflow != nil {
				counts["workflows "+run.Workflow.Status]++
			}
		}
	}
	for _, h := range r.Webhooks {
		counts["webhook "+h.Name+" accepted"], counts["webhook "+h.Name+" dropped"] = h.Accepted, h.Dropped
	}
	return counts
}

// String summarizes the record for people.
func (r *Record) String() string {
	var b strings.Builder
	counts := r.count()
	for _, what := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(&b, "%6d %s\n", counts[what], what)
	}
	return b.String()
}
