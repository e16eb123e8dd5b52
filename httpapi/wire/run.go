package wire

import "time"

// Limits of runs.
const (
	MaxRunName    = 128       // characters
	MaxCalls      = 1_000_000 // of one task
	MaxResumeKeys = 1000      // of one task
	ResumeKeyLen  = 22        // characters: 16 bytes in base64url without padding
)

// The statuses of a run.
const (
	RunRunning   = "RUNNING"
	RunSuccess   = "SUCCESS"
	RunFailure   = "FAILURE"
	RunCancelled = "CANCELLED"
	RunStopped   = "STOPPED" // its program has gone before it had all results
)

// RunWaiting selects the runs with Run.Waiting in a list. Their status is RunRunning.
const RunWaiting = "WAITING"

// Run is the tasks of one user that have the same option run.
type Run struct {
	Name      string    `json:"name"`
	Owner     string    `json:"owner" optional:"true"`
	Status    string    `json:"status" enum:"RUNNING,SUCCESS,FAILURE,CANCELLED,STOPPED" doc:"STOPPED means that its program has gone before it had all results. More tasks can make any run RUNNING again, unless it was cancelled with POST /runs/{name}/cancel."`
	Types     []string  `json:"types" doc:"The first three task types of its calls."`
	Starts    int       `json:"starts,omitempty" doc:"How often a program has started it in order to resume it. All other fields are about the latest start."`
	Program   string    `json:"program,omitempty" doc:"The id of the task of its latest submitted program."`
	Command   string    `json:"command,omitempty" doc:"The first 1,000 characters of the submitted program's command, if that has made the latest start."`
	Commit    string    `json:"commit,omitempty" doc:"The git commit of a named run or a submitted program, with -dirty if the tree had changes."`
	Waiting   bool      `json:"waiting,omitempty" doc:"The status is RUNNING, but its submitted program has yet to start, or to start again."`
	Calls     RunCounts `json:"calls"`
	Subtasks  RunCounts `json:"subtasks" doc:"The tasks that are not calls of the program, such as those that its calls submit."`
	StartedAt time.Time `json:"started_at"`
	Seconds   float64   `json:"seconds" doc:"How long it has been running, or how long it took."`
	Left      float64   `json:"seconds_left,omitempty" doc:"An estimate. Absent unless it runs, and the total is known."`
	Pending   string    `json:"pending_reason,omitempty" doc:"Why nothing runs although calls wait. Lists have it only for stopped runs and submitted programs."`
	Usage     Usage     `json:"usage" doc:"The sums of its finished tasks; the peaks are the highest."`

	KeptUntil    time.Time `json:"kept_until,omitzero" doc:"Until when a named run and its results stay. Once it is fetched, or below cluster level 6, they stay only if there is room. Each change of the run moves it. Absent for other runs, and below cluster level 5."`
	Fetched      bool      `json:"fetched,omitempty" doc:"Its user has all results, so they may be deleted before kept_until when room is short."`
	DeletedEarly int       `json:"deleted_early,omitempty" doc:"How many tasks of a named run were deleted before kept_until, to make room."`
}

// RunCounts are the numbers of a run. The tasks of an Executor contain many calls, and each of these counts.
type RunCounts struct {
	Total     int `json:"total,omitempty" doc:"Absent while the run is RUNNING, unless its program has stated it."`
	Done      int `json:"done" doc:"Those that have succeeded."`
	Reused    int `json:"reused,omitempty" doc:"How many of done are results from an earlier start."`
	Failed    int `json:"failed"`
	Cancelled int `json:"cancelled"`
	Running   int `json:"running"`
	Waiting   int `json:"waiting" doc:"In the cluster, or still in the program."`
	Unsent    int `json:"unsent,omitempty" doc:"How many of waiting are still in the program."`
}

// Usage is what tasks have used.
type Usage struct {
	Phases     Phases  `json:"phases"`
	CPU        float64 `json:"cpu_seconds,omitempty" doc:"User and system time, with child processes. Absent for Go and WASM tasks."`
	PeakMemory int64   `json:"peak_memory,omitempty" doc:"The resident memory of the largest process, in bytes. Absent for Go and WASM tasks."`

	GPU       float64 `json:"gpu_seconds,omitempty" doc:"The time on a worker, multiplied by the option gpu."`
	GPUBusy   float64 `json:"gpu_busy_seconds,omitempty" doc:"The part of gpu_seconds in which the cards computed, for whichever process. Sampled with nvidia-smi."`
	GPUMemory int64   `json:"peak_gpu_memory,omitempty" doc:"The most memory in use on one of the cards, by all processes, in bytes. Sampled with nvidia-smi."`
}

// Phases divide the time from a task's submission to its end. All are in seconds.
type Phases struct {
	Waiting     float64 `json:"waiting" doc:"For its turn and a free worker. It includes delays and earlier attempts."`
	Environment float64 `json:"environment" doc:"While its node fetched the pack and installed the dependencies."`
	Importing   float64 `json:"importing" doc:"Starting a worker, and importing modules."`
	Transfer    float64 `json:"transfer" doc:"Fetching and reading the arguments, and writing and storing the result."`
	Computing   float64 `json:"computing"`
}

// RunList is the answer to GET /runs.
type RunList struct {
	Items []Run `json:"items" doc:"Those that are RUNNING, then the others; each newest first."`
	More  bool  `json:"more,omitempty" doc:"There are more than limit."`
}

// RunReport is the body of PUT /runs/:name. It has what only the program knows. Each report replaces the last one.
type RunReport struct {
	Start     bool    `json:"start,omitempty" doc:"The program starts, or starts again: the counts begin at 0, and the run is no longer cancelled."`
	Commit    string  `json:"commit,omitempty" doc:"With start: see the run. The first 100 characters count. Ignored below cluster level 6."`
	Total     int     `json:"total,omitempty" doc:"How many calls it has, including those that it has not sent; 0 if it does not know."`
	Reused    int     `json:"reused,omitempty" doc:"How many results it has taken from earlier starts."`
	Failed    int     `json:"failed,omitempty" doc:"How many calls have failed without a task."`
	Dropped   int     `json:"dropped,omitempty" doc:"How many calls it will never send."`
	Seconds   float64 `json:"seconds,omitempty" doc:"How long ago it began the run."`
	Preparing float64 `json:"preparing_seconds,omitempty" doc:"How long it has waited until the cluster had its code and packages."`
	Uploading float64 `json:"uploading_seconds,omitempty" doc:"How long it has uploaded arguments."`

	Correction *RunCorrection `json:"correction,omitempty" doc:"Needs cluster level 5."`
	Parallel   int            `json:"parallel,omitempty" doc:"How many tasks it would have in the cluster at once if the nodes had room; 0 if it holds none back for that reason. Its unsent calls then count for fleets and in pytasks_resource_demand, for 15 s. Ignored below cluster level 6."`
	Active     bool           `json:"active,omitempty" doc:"It has yet to see its calls end, so more may follow. Repeat it every few seconds: after 30 s without a report that repeats it or takes it back, a run without unfinished tasks is STOPPED. Ignored below cluster level 6."`
	Fetched    bool           `json:"fetched,omitempty" doc:"The user has all results of this named run. Without other fields, the last report stays. Ignored while the run has unfinished tasks, and below cluster level 5. A new start or task takes it back."`
	Program    string         `json:"program,omitempty" doc:"With fetched: the id of the submitted program whose output and files the user has. Other programs and later starts stay unfetched. Ignored below cluster level 6."`
}

// RunCorrection is what to add to the counts of the calls, after the program has taken some out of their tasks.
type RunCorrection struct {
	Done      int64 `json:"done,omitempty"`
	Failed    int64 `json:"failed,omitempty"`
	Cancelled int64 `json:"cancelled,omitempty"`
	Running   int64 `json:"running,omitempty"`
}

// ResumableTasks is the answer to GET /runs/:name/resume.
type ResumableTasks struct {
	Items      []ResumableTask `json:"items" doc:"Newest first."`
	NextCursor string          `json:"next_cursor,omitempty" doc:"The ?cursor= of the next page; absent on the last page."`

	Outdated  int               `json:"outdated,omitempty" doc:"How many tasks this page leaves out because their pack or variables have changed."`
	Libraries map[string]string `json:"libraries,omitempty" doc:"On the first page, the versions of this node's Python packages."`

	HasSubtasks bool `json:"has_subtasks,omitempty" doc:"Some tasks have submitted others, whose reads are not known."`
}

// ResumableTask is a task that has results for a program that starts again, or may get some.
type ResumableTask struct {
	ID      string   `json:"id"`
	Type    string   `json:"type"`
	Release string   `json:"release" optional:"true"`
	Status  Status   `json:"status"`
	Keys    []string `json:"keys" doc:"Its option resume_keys."`

	AnyRelease bool  `json:"any_release,omitempty" doc:"Its caller could send code, so other versions of the script can trust its keys."`
	FinishedMs int64 `json:"finished_ms,omitempty" doc:"When it finished, in Unix milliseconds."`

	Outside string `json:"outside,omitempty" doc:"What its worker has read on the node's disks: nothing, closed if the node shares none, or the name of a record for GET /task/{id}/outside. It is missing if that is not known."`
}

// OutsideCheck is the answer to GET /task/:id/outside.
type OutsideCheck struct {
	Changed string `json:"changed,omitempty" doc:"A file that is different now, or another reason not to use the result."`
	Prior   string `json:"prior,omitempty" doc:"What the worker had read before, which counts, too. It is like outside in a ResumableTask."`
}

// Timeline is the answer to GET /runs/:name/timeline. Its times are in seconds from the run's started_at.
type Timeline struct {
	Bottleneck *Bottleneck `json:"bottleneck,omitempty" doc:"Absent until a task has finished, and if the records of the tasks prove no cause."`
	Notes      []string    `json:"notes" doc:"Sentences about resources that the run reserves but does not use."`
	Seconds    float64     `json:"seconds" doc:"As in the run."`
	From       float64     `json:"from"`
	To         float64     `json:"to"`
	Workers    []WorkerRow `json:"workers"`
	More       bool        `json:"more,omitempty" doc:"The oldest tasks are missing, because reading all would take too long, or because they were deleted."`
}

// Bottleneck says what has cost a run most of its time.
type Bottleneck struct {
	Cause string `json:"cause" doc:"environment, importing, transfer, straggler, retries, inputs, cpus, limited, short_calls, program or computing."`
	Text  string `json:"text" doc:"The cause, and what would help."`
	Task  string `json:"task,omitempty" doc:"The id of the straggler, or of the task with the longest attempt that failed or was lost."`
}

// WorkerRow is one worker of a node, with the attempts that it has run.
type WorkerRow struct {
	Node   string `json:"node"`
	Worker int    `json:"worker" doc:"From 1. An attempt that began while its worker's last result was copied has a row after those of the workers."`
	Spans  []Span `json:"spans" doc:"In the order of time."`
}

// Span is one attempt, or several neighbours that are too short to be shown apart.
type Span struct {
	Start   float64 `json:"start"`
	End     float64 `json:"end"`
	Task    string  `json:"task" doc:"The id of its task, or of the longest of them."`
	Type    string  `json:"type" doc:"Of that task."`
	Tasks   int     `json:"tasks"`
	Calls   int     `json:"calls"`
	Failed  int     `json:"failed,omitempty" doc:"How many of its attempts have failed or were lost."`
	Running bool    `json:"running,omitempty" doc:"The task has not ended, or has not reported its phases, which are all 0."`
	Phases  Phases  `json:"phases" doc:"They add up to its length. waiting and environment count only while the worker was free."`
}

// RunCancellation is the answer to POST /runs/:name/cancel.
type RunCancellation struct {
	Cancelled int `json:"cancelled" doc:"How many tasks."`
}

// UsageList is the answer to GET /usage.
type UsageList struct {
	Users []UserUsage `json:"users"`
}

// UserUsage is what all tasks of a user have used, whether they belong to a run or not.
type UserUsage struct {
	Owner string    `json:"owner" optional:"true"`
	Since time.Time `json:"since"`
	Tasks int       `json:"tasks"`
	Usage Usage     `json:"usage" doc:"The sums; the peaks are the highest."`
}
