package history

// Kind is the kind of an operation.
type Kind string

// The kinds of operations.
const (
	Submit Kind = "submit" // POST /task, with ?wait if the operation has a Record
	Batch  Kind = "batch"  // POST /tasks/batch
	Read   Kind = "read"   // GET /task/<id>
	Wait   Kind = "wait"   // GET /task/<id>?wait
	Cancel Kind = "cancel" // POST /task/<id>/cancel
	Delete Kind = "delete" // DELETE /task/<id>
	List   Kind = "list"   // GET /task, all pages
)

// Outcome is what a client knows about an operation that has ended.
type Outcome string

// The outcomes of operations. An Unknown write may take effect now, later or never. A read that is not
// OK proves nothing.
const (
	OK      Outcome = "ok"
	Refused Outcome = "refused" // it has no effect
	Unknown Outcome = "unknown"
)

// The consistency levels of reads.
const (
	Stale        = "stale"
	Default      = "default"
	Linearizable = "linearizable"
)

// Op is one operation of one client.
type Op struct {
	Client  int     `json:"client"`
	Kind    Kind    `json:"kind"`
	Node    string  `json:"node"`   // name of the node that got the request
	Call    int64   `json:"call"`   // ns since the recorder's start
	Return  int64   `json:"return"` // ns since the recorder's start
	Outcome Outcome `json:"outcome"`

	// Chain numbers the ids that a client deletes and uses again, from 1; see reuse.go. It is 0 for all others.
	Chain int `json:"chain,omitempty"`
	// Code is the error code of the response, "io" if there was no complete response, or "" after
	// a success. A read that finds no task is OK, with the code not_found.
	Code string `json:"code,omitempty"`
	// Key is the Idempotency-Key. Payload is a hash of the request's body.
	Key     string `json:"key,omitempty"`
	Payload string `json:"payload,omitempty"`
	// Tasks are the submitted tasks. Reads and cancels have one task with only an id.
	Tasks []Task `json:"tasks,omitempty"`
	// Final is the status in the response to a submit or cancel, if it is a final one.
	Final string `json:"final,omitempty"`
	// Consistency is the requested consistency of a read or list.
	Consistency string `json:"consistency,omitempty"`
	// Record is the task that was read, or nil.
	Record *Record `json:"record,omitempty"`
	// Listed are the tasks of this workload in a list.
	Listed []Listed `json:"listed,omitempty"`
}

// Task is a submitted task.
type Task struct {
	// ID is the id that the client chose, or the one in the response. If the outcome is unknown,
	// it is the id that the task has if this request queued it.
	ID string `json:"id,omitempty"`
	// N numbers the tasks of a workload from 1. A repeated request keeps its numbers.
	N           int    `json:"n,omitempty"`
	Func        string `json:"func,omitempty"`
	Ms          int    `json:"ms,omitempty"`
	Fail        int    `json:"fail,omitempty"` // how many attempts fail at first; -1 means all
	MaxAttempts int    `json:"max_attempts,omitempty"`
	Once        bool   `json:"once,omitempty"`       // it must not run twice, even if its node is lost
	Deadline    int    `json:"deadline,omitempty"`   // in ms after it was submitted; 0 means none
	LostAfter   int    `json:"lost_after,omitempty"` // in seconds; 0 means the default
}

// Record is a task as a node returned it.
type Record struct {
	Status  string `json:"status"`      // Absent if the node does not know the task
	N       int    `json:"n,omitempty"` // from its arguments
	Attempt int    `json:"attempt,omitempty"`
	Node    string `json:"node,omitempty"` // the node that ran it last
	Result  string `json:"result,omitempty"`
	Reason  string `json:"reason,omitempty"`
	Past    []Past `json:"past,omitempty"`
	// Sum is a checksum of the response's body, to compare final records.
	Sum string `json:"sum,omitempty"`
}

// Past is an earlier attempt in a record.
type Past struct {
	Attempt int    `json:"attempt"`
	Node    string `json:"node"`
	Reason  string `json:"reason"`
}

// Listed is a task of this workload in a list.
type Listed struct {
	ID string `json:"id"`
	N  int    `json:"n"`
}

// Absent is the status of a task that a node does not know.
const Absent = "ABSENT"

// Final reports whether the record will never change.
func (r *Record) Final() bool { return final(r.Status) }

func final(status string) bool {
	return status == "SUCCESS" || status == "FAILURE" || status == "REVOKED"
}

// Event is something that the test did to the cluster.
type Event struct {
	At   int64  `json:"at"` // ns since the recorder's start
	Kind string `json:"kind"`
	Node string `json:"node,omitempty"`
}

// Down is the kind of event that says that the process of a node has ended. None of its code runs
// after that, and its next start may know less than this one did. Other kinds are only for people
// who read a history.
const Down = "down"
