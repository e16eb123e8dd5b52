package stories

import (
	"encoding/json"
	"fmt"
	"os"
	"time"
)

// Record is everything that the users and the receiver of the webhooks have seen in one run.
type Record struct {
	Stories  []*Story
	Webhooks []*Webhook
	// KeptEvents are the events for the webhooks that the cluster still had after the last story.
	KeptEvents []Event
	// ClocksSet is when the test first set a node's clock; zero means never. From then on, the cluster's time
	// may jump forward, so a rate may allow a start sooner than the journals suggest.
	ClocksSet time.Time
}

// Save writes the record to a file, as JSON.
func (r *Record) Save(path string) error {
	text, err := json.MarshalIndent(r, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o600)
}

// Story is one thing that a user did from start to end, such as running a workflow and deleting it.
type Story struct {
	Name string // what the user did
	User string
	Tag  string    // of its tasks; no other story has it
	Sent time.Time // before its first request
	// Quiet means that the user has few tasks at any time. So the cluster must accept and keep them,
	// whatever other users do.
	Quiet bool `json:",omitempty"`

	Inputs    []int  `json:",omitempty"` // the argument n of each task, or of each part of the first step
	Failing   []int  `json:",omitempty"` // inputs that may fail in the first run
	Cache     bool   `json:",omitempty"` // its tasks have the option cache
	Limit     *Limit `json:",omitempty"` // of its tasks, or of the parts of the first step
	Flood     bool   `json:",omitempty"` // its tasks have the tag floodTag, and the user does not delete them
	Cancelled bool   `json:",omitempty"` // the user has asked to cancel it

	Runs []Run `json:",omitempty"`
	// Later is the list of its tasks some time after the last run. It is nil if the user did not look.
	Later *[]Task `json:",omitempty"`
	// Deleted means that the user has asked to delete everything. Remains is what could still be read.
	Deleted bool     `json:",omitempty"`
	Remains []string `json:",omitempty"`
	// Foreign describes each task, workflow or event that the user could read or change without the right.
	Foreign []string `json:",omitempty"`
	// QueueFull is how often the cluster refused a request because its queue was full.
	QueueFull int `json:",omitempty"`
	// Stuck says why the story did not reach its end: an unexpected answer, or work that never finished.
	Stuck string `json:",omitempty"`
}

func (s *Story) String() string { return fmt.Sprintf("%s (%s, by %s)", s.Tag, s.Name, s.User) }

// Limit is the option limit of tasks.
type Limit struct {
	Key     string
	Running int           `json:",omitempty"` // 0 means any number
	Starts  int           `json:",omitempty"` // in each Period; 0 means any number
	Period  time.Duration `json:",omitempty"`
}

// Request is how a user started a run.
type Request string

// The requests that start runs.
const (
	Submit      Request = "submit"       // tasks or a workflow
	Repeat      Request = "repeat"       // equal tasks, or an equal workflow
	RerunFailed Request = "rerun failed" // the failed steps and parts
	RerunSecond Request = "rerun second" // the second step and the steps after it
)

// Run is a request and what had come of it once its work had ended.
type Run struct {
	Request Request
	// Refused is the error code with which a rerun was refused, or "".
	Refused string `json:",omitempty"`
	// PartsGone means that parts which had succeeded were already deleted when the user asked for a rerun.
	PartsGone bool `json:",omitempty"`
	// Workflow is nil for tasks without a workflow, and after a refusal.
	Workflow *Workflow `json:",omitempty"`
	// Tasks are all tasks of the story that the cluster had, also those of earlier runs.
	Tasks []Task
}

// Workflow is a workflow as the API shows it.
type Workflow struct {
	ID     string
	Status string // Gone if the cluster does not have it
	Steps  []Step
}

// Step is a step of a workflow as the API shows it.
type Step struct {
	Name   string
	Status string  // UNKNOWN if its task was deleted
	Result Results `json:",omitempty"`
}

// The steps of each workflow.
const (
	firstStep  = "first"  // work, for each input
	secondStep = "second" // work, for each value of the first step
	sumStep    = "sum"    // adds up the values of the second step
	alarmStep  = "alarm"  // work, only if a step before it has failed
)

// The statuses of tasks, steps and workflows.
const (
	success = "SUCCESS"
	failure = "FAILURE"
	revoked = "REVOKED"
	skipped = "SKIPPED"
	unknown = "UNKNOWN"
	// Gone is the status of a workflow that the cluster does not have.
	Gone = "GONE"
)

func isFinal(status string) bool { return status == success || status == failure || status == revoked }

// Task is a task as a list shows it.
type Task struct {
	ID       string
	Owner    string
	Status   string
	Reason   string `json:",omitempty"`
	Workflow string `json:",omitempty"`
	Step     string `json:",omitempty"` // "" if its workflow was deleted before it
	Part     *int   `json:",omitempty"`
	N        int    `json:",omitempty"` // its argument; 0 if that is a reference, or it has none
	Cached   bool   `json:",omitempty"`
	Result   Result `json:",omitzero"`
}

// hasParts reports whether t stands for a step with parts. Such a task runs no code.
func (t Task) hasParts() bool { return t.Part == nil && (t.Step == firstStep || t.Step == secondStep) }

// Event is an event as the API shows it.
type Event struct {
	ID       string
	Task     string   `json:",omitempty"`
	Workflow string   `json:",omitempty"`
	Owner    string   `json:",omitempty"`
	Tags     []string `json:",omitempty"`
}

// Webhook is what the receiver of a webhook got, and what the cluster says about it in the end.
type Webhook struct {
	Name string
	// Offered has each event that was sent to the receiver, and Taken the ids of those that it accepted.
	Offered map[string]Event
	Taken   map[string]bool
	// Picky means that the webhook is only for tasks with the tag floodTag, and that its receiver never
	// accepts events with the tag refusedTag.
	Picky bool
	Counts
}

// Counts say what the cluster has done with the events of a webhook.
type Counts struct{ Accepted, Retrying, Queued, Dropped int }

func (c Counts) total() int { return c.Accepted + c.Retrying + c.Queued + c.Dropped }
