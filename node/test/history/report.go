package history

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// maxPrinted is how many violations String prints.
const maxPrinted = 20

// Report is the result of the checks.
type Report struct {
	Ops      map[Kind]map[Outcome]int
	Rate     float64       // acknowledged submits and batches per second
	Duration time.Duration // from the recorder's start to the last response
	Tasks    int           // ids of tasks that were acknowledged or may exist
	Acked    int           // ids of acknowledged tasks

	Ends    map[string]int // final statuses of tasks
	Lost    int            // tasks that failed because their nodes were lost too often
	Runs    int            // attempts whose code started
	Reruns  int            // runs after the first one of a task
	Overlap int            // runs that started while another run of the task was active
	Late    int            // runs that started after one with a higher attempt number
	Open    int            // runs without an end in the journal

	Graphs       int // acknowledged graphs; their tasks are not among the others
	FailedGraphs int // those with a step that has not succeeded
	Remakes      int // tasks that have computed a lost value again

	// Violations describe what is wrong, with the ids and operations.
	Violations []string
}

// String formats the report for people.
func (r *Report) String() string {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(r.Ops)) {
		fmt.Fprintf(&b, "%-7s", k)
		for _, o := range []Outcome{OK, Refused, Unknown} {
			fmt.Fprintf(&b, " %6d %s", r.Ops[k][o], o)
		}
		b.WriteByte('\n')
	}
	fmt.Fprintf(&b, "in %s, %.0f writes per second\n", r.Duration.Round(time.Millisecond), r.Rate)
	fmt.Fprintf(&b, "%d tasks, %d acknowledged", r.Tasks, r.Acked)
	for _, s := range slices.Sorted(maps.Keys(r.Ends)) {
		fmt.Fprintf(&b, ", %d %s", r.Ends[s], s)
	}
	fmt.Fprintf(&b, "; %d failed because of lost nodes\n", r.Lost)
	fmt.Fprintf(&b, "%d runs, %d reruns, %d overlapping, %d out of order, %d without an end\n", r.Runs, r.Reruns,
		r.Overlap, r.Late, r.Open)
	if r.Graphs > 0 {
		fmt.Fprintf(&b, "%d graphs, %d failed, %d values computed again\n", r.Graphs, r.FailedGraphs, r.Remakes)
	}
	if len(r.Violations) == 0 {
		b.WriteString("no violations\n")
		return b.String()
	}
	fmt.Fprintf(&b, "%d violations:\n", len(r.Violations))
	for _, v := range r.Violations[:min(maxPrinted, len(r.Violations))] {
		b.WriteString("- " + v + "\n")
	}
	if more := len(r.Violations) - maxPrinted; more > 0 {
		fmt.Fprintf(&b, "- and %d more\n", more)
	}
	return b.String()
}
