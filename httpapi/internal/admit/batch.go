package admit

import (
	"context"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

const (
	// maxBatch is how many tasks one POST /tasks/batch may contain.
	maxBatch = 10_000
	// maxFaults is how many faults the answer to a batch lists at most.
	maxFaults = 100
)

// NeedTasks begins like the message of the Python implementation, which clients may compare.
const NeedTasks = "You need to inform tasks list"

// NewBatch checks each task in a list from CheckBatch, and returns them with their keys.
func (s *Submitter) NewBatch(
	ctx context.Context, list []byte, count int, now func() time.Time,
) ([]*fsm.NewTask, *problem.Problem) {
	// A batch may be large, so all records and all keys are one allocation each.
	var (
		records = make([]fsm.NewTask, count)
		keys    = make([]fsm.Key, count)
		tasks   = make([]*fsm.NewTask, 0, count)
		refused []batchProblem
	)
	for value := range rawjson.Elements(list) {
		i := len(tasks)
		request := ReadTask(value)
		if p := s.NewTask(ctx, &request, &records[i]); p != nil {
			if p.Err != nil { // no fault of this task: the others would wait for the cluster in vain, too
				refused = []batchProblem{{i, p}}
				break
			}
			if refused = append(refused, batchProblem{i, p}); len(refused) == maxFaults {
				break
			}
		}
		keys[i] = fsm.NewKey(now())
		records[i].Key = keys[i][:]
		tasks = append(tasks, &records[i])
	}
	if refused != nil {
		return nil, refuseBatch(refused)
	}
	return tasks, nil
}

// CheckBatch checks a batch as a whole and returns its list of tasks, and how many these are.
func (s *Submitter) CheckBatch(object []byte) (list []byte, count int, p *problem.Problem) {
	var other Request // fields next to "tasks"
	for name, value := range rawjson.Members(object) {
		if string(name) == "tasks" {
			list = value
		} else {
			other.set(name, value)
		}
	}

	outside := s.checkTopLevel(&other)
	switch {
	case list == nil || list[0] != '[':
		p := problem.Missing("tasks", NeedTasks)
		for _, f := range other.unknown {
			p.HintTypo(f.name, "tasks")
		}
		return nil, 0, p
	case outside != nil:
		return nil, 0, outside
	}
	for range rawjson.Elements(list) {
		count++
	}
	switch {
	case count == 0:
		return nil, 0, problem.Invalid("tasks", NeedTasks+" of at least one task")
	case count > maxBatch:
		return nil, 0, problem.Newf(wire.CodeTooLarge, "The batch has more than %d tasks. Send it in several requests.", maxBatch)
	}
	return list, count, nil
}

// checkTopLevel refuses options next to the list of tasks, because they would have no effect.
func (s *Submitter) checkTopLevel(other *Request) *problem.Problem {
	faults := s.checkUnknown(other)
	for _, name := range TaskFields {
		if jsonbuf.IsSet(*other.field(name)) {
			faults = append(faults, taskpacks.Fault{
				Param: name, Code: "option",
				Message: "the field " + name + ` belongs in each task, not next to "tasks"`,
			})
		}
	}
	if faults == nil {
		return nil
	}
	return &problem.Problem{Code: wire.CodeInvalid, Message: faults[0].Message, Faults: faults}
}

// batchProblem is the reason why one task of a batch is refused.
type batchProblem struct {
	task int // its index
	*problem.Problem
}

// batchFault is one thing that is wrong with a task of a batch.
type batchFault struct {
	Task int `json:"task"` // its index
	taskpacks.Fault
}

// refuseBatch returns a problem with the status and message of the first refused task, and lists the faults
// of all of them.
func refuseBatch(refused []batchProblem) *problem.Problem {
	first := refused[0]
	if first.Err != nil {
		return first.Problem
	}
	message := first.Message
	if first.Field != "" {
		message = first.Message + ": " + first.Text
	}
	var faults []batchFault
	for _, p := range refused {
		for _, f := range p.AsFaults() {
			faults = append(faults, batchFault{p.task, f})
		}
	}
	return &problem.Problem{Message: message, Code: first.Code, PartFaults: faults[:min(len(faults), maxFaults)]}
}
