package wire

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/ids"
	"pytasks/taskpacks/rawjson"
)

// Event is one change of a task or a workflow, as the API shows it. Its fields have the same names
// as those of tasks.
type Event struct {
	ID       string          `json:"id" doc:"To get the events after this one, send its id as Last-Event-ID to any node."`
	Kind     string          `json:"kind" enum:"task,workflow"`
	Time     time.Time       `json:"time"`
	Task     string          `json:"task,omitempty" doc:"The id of the task."`
	Type     string          `json:"type,omitempty" doc:"The type of the task."`
	Workflow string          `json:"workflow,omitempty" doc:"The id of the workflow, or of the workflow that the task belongs to."`
	Name     string          `json:"name,omitempty" doc:"The name of the workflow. Only in its own events."`
	Step     string          `json:"step,omitempty" doc:"The step of the workflow that the task belongs to."`
	Part     *int            `json:"part,omitempty" doc:"If the step has each: the index of the item that the task runs for, from 0."`
	Status   string          `json:"status" enum:"SCHEDULED,PENDING,STARTED,RETRY,SUCCESS,FAILURE,REVOKED" doc:"The new status."`
	Attempt  uint32          `json:"attempt,omitempty"`
	Node     string          `json:"node,omitempty" doc:"The node of the attempt."`
	Owner    string          `json:"owner,omitempty" doc:"The user to whom the task or the workflow belongs."`
	Tags     []string        `json:"tags,omitempty"`
	Reason   string          `json:"reason,omitempty" doc:"Why the task or the attempt ended without a result."`
	Error    *Failure        `json:"error,omitempty"`
	Result   json.RawMessage `json:"result,omitempty" doc:"The result after SUCCESS, if it has at most 4 KiB. Otherwise, get it with GET /task/{id}."`
	Progress *Progress       `json:"progress,omitempty" doc:"Only in server-sent events of the type progress."`
}

// Ticket is the answer to POST /task/:id/ticket.
type Ticket struct {
	Ticket    string    `json:"ticket" doc:"Send it as ?ticket=. It needs no quoting."`
	ExpiresAt time.Time `json:"expires_at"`
}

// Encode returns the event as JSON on one line.
func (v *Event) Encode() ([]byte, error) { return rawjson.Append(nil, v) }

// Failure is the error of a failed task or attempt.
type Failure struct {
	Type    string `json:"type,omitempty" doc:"Absent if the task was retried."`
	Message string `json:"message"`
}

// The kinds of events.
const (
	KindTask     = "task"
	KindWorkflow = "workflow"
)

// Filter selects events. Fields that are empty match all events.
type Filter struct {
	Kind     string   `json:"kind,omitempty" enum:"task,workflow" doc:"Only events of tasks, or only those of workflows."`
	Status   []string `json:"status,omitempty" doc:"Only changes to one of these."`
	Type     string   `json:"type,omitempty" doc:"Only tasks of this type. * stands for any text."`
	Tag      string   `json:"tag,omitempty" doc:"Only tasks with this tag."`
	Owner    string   `json:"owner,omitempty" doc:"Only tasks and workflows of this user."`
	Workflow string   `json:"workflow,omitempty" doc:"Only this workflow and its tasks."`
}

// Check returns an error if no event can match the filter. It writes the statuses in upper case.
func (f *Filter) Check() error {
	if f.Kind != "" && f.Kind != KindTask && f.Kind != KindWorkflow {
		return fmt.Errorf("kind must be %s or %s", KindTask, KindWorkflow)
	}
	if f.Kind == KindWorkflow && (f.Type != "" || f.Tag != "") {
		return fmt.Errorf("workflows have no type and no tags: leave out kind, or type and tag")
	}
	for i, text := range f.Status {
		f.Status[i] = strings.ToUpper(text)
		if !slices.Contains(statuses, f.Status[i]) {
			return fmt.Errorf("there is no status %.40q; a status is one of %s", text, strings.Join(statuses, ", "))
		}
	}
	return nil
}

// EventItem is an event that many readers share. Nobody may change it.
type EventItem struct {
	Event
	Position ids.EventID
	Key      ids.Key // of the task or the workflow
	JSON     []byte  // of the Event, on one line
}

// Matches reports whether the filter selects an event.
func (f *Filter) Matches(e *EventItem) bool {
	return (f.Kind == "" || f.Kind == e.Kind) &&
		(len(f.Status) == 0 || slices.Contains(f.Status, e.Status)) &&
		(f.Type == "" || forms.MatchesType(e.Type, f.Type)) &&
		(f.Tag == "" || slices.Contains(e.Tags, f.Tag)) &&
		(f.Owner == "" || f.Owner == e.Owner) &&
		(f.Workflow == "" || f.Workflow == e.Workflow)
}

// EventPage is the answer to a request for events with ?wait=.
type EventPage struct {
	Events []Event `json:"events" doc:"Oldest first. Empty if nothing happened."`
	After  string  `json:"after" doc:"Send it as ?after= to get the next events."`
	End    bool    `json:"end,omitempty" doc:"True if the task is finished, so there will be no more events."`
}

// Webhook is what the API shows of a webhook.
type Webhook struct {
	Name string `json:"name"`
	URL  string `json:"url"`
	Filter
	State     string     `json:"state" enum:"ok,failing,disabled" doc:"failing: its last requests have failed. disabled: it has answered 410 or accepted nothing for a day, and gets no more events until a test succeeds; or its user is no administrator any more, and it must be set again."`
	Error     string     `json:"error,omitempty" doc:"The error of the last request that failed."`
	FailingAt *time.Time `json:"failing_since,omitempty"`
	Accepted  uint64     `json:"accepted" doc:"How many events the webhook has accepted."`
	LastAt    *time.Time `json:"last_accepted_at,omitempty"`
	Retrying  int        `json:"retrying" doc:"How many events are sent again, because the webhook has not accepted them yet."`
	Queued    int        `json:"queued" doc:"How many events were not sent yet."`
	Dropped   uint64     `json:"dropped" doc:"How many events were given up, because the webhook did not accept them within a day, or before they were deleted."`
	ChangedAt time.Time  `json:"changed_at"`
	ChangedBy string     `json:"changed_by,omitempty"`
	Secret    string     `json:"secret,omitempty" doc:"The secret that signs the requests to the webhook. Only in the answer to the request that has set it."`
}

// WebhookList is the answer to GET /webhooks.
type WebhookList struct {
	Webhooks []Webhook `json:"webhooks"`
}

// WebhookChange is the body of PUT /webhooks/:name.
type WebhookChange struct {
	URL string `json:"url" required:"true" doc:"Where to send events: http or https."`
	Filter
	Secret    string `json:"secret,omitempty" doc:"Your own secret: whsec_, and 24 to 64 bytes as Base64. By default, a new webhook gets a random one."`
	NewSecret bool   `json:"new_secret,omitempty" doc:"Replace the secret with a random one."`
}

// WebhookTest is the answer to POST /webhooks/:name/test.
type WebhookTest struct {
	Accepted bool    `json:"accepted"`
	Answer   string  `json:"answer,omitempty" doc:"What the webhook answered, such as 200 OK."`
	Error    string  `json:"error,omitempty" doc:"Why the webhook has not accepted the message."`
	Seconds  float64 `json:"seconds" doc:"How long the request took."`
}
