package wire

import (
	"strings"
	"time"
)

// StaleHeader marks answers that may be out of date because the node could not reach a majority of
// the cluster.
const StaleHeader = "Pytasks-Stale"

// ValuesHeader with the value ValuesExact says that a request has tags for values that JSON lacks, and asks for
// them in the answer; see package rawjson. The answer has the same header if the cluster supports tags.
const (
	ValuesHeader = "Pytasks-Values"
	ValuesExact  = "exact"
)

// StartHeader names one start of the program that submits tasks, in up to 16 hex digits. The tasks of a script share
// no workers with those of other starts.
const StartHeader = "Pytasks-Start"

// Cluster is the answer to GET /cluster.
type Cluster struct {
	Leader *string `json:"leader" doc:"Null if no leader is known."`
	ClusterStatus
	Tasks  map[string]int `json:"tasks" doc:"Number of tasks by status."`
	Health Health         `json:"health"`
}

// ClusterStatus is the cluster as one node sees it.
type ClusterStatus struct {
	ID      string `json:"id,omitempty" doc:"The cluster's id; absent until the node belongs to a cluster."`
	Node    string `json:"node" doc:"The name of the node that answers."`
	Waiting string `json:"waiting,omitempty" doc:"Why the node belongs to no cluster yet; absent once it does."`
	Leader  string `json:"-"` // the leader's name, or "" if unknown; Cluster shows it

	Term          uint64 `json:"term"`
	CommitIndex   uint64 `json:"commit_index"`
	AppliedIndex  uint64 `json:"applied_index" doc:"The last log entry that this node has applied."`
	LastIndex     uint64 `json:"last_index"`
	SnapshotIndex uint64 `json:"snapshot_index"`

	Level   uint32   `json:"level" doc:"The feature level of the cluster. It rises after all nodes have been upgraded, and never falls."`
	Upgrade *Upgrade `json:"upgrade,omitempty" doc:"Progress towards the next level; absent if no node supports a higher one."`

	Nodes []NodeStatus `json:"nodes"`
}

// Upgrade is the next cluster level. At least one node has a release that supports it.
type Upgrade struct {
	Level      uint32    `json:"level"`
	WaitingFor []string  `json:"waiting_for" doc:"Nodes that run an older release, or have not reported theirs yet."`
	At         time.Time `json:"at" doc:"When the level can rise at the earliest. Until then, you can go back to the previous release."`
}

// FewNodes is the size up to which texts for people name every node of a cluster. Larger ones are summarized.
const FewNodes = 12

// NodeStatus is one node of the cluster.
type NodeStatus struct {
	Name     string  `json:"name"`
	ID       string  `json:"id"`
	Status   string  `json:"status" enum:"alive,failed,left"`
	Role     string  `json:"role" enum:"voter,nonvoter,light,none" doc:"Voters and nonvoters hold the log. A light node runs tasks and answers requests without it."`
	Leader   bool    `json:"leader"`
	Draining bool    `json:"draining" doc:"The node takes no new tasks."`
	Slots    int     `json:"slots" doc:"How many tasks that need one CPU the node runs at once."`
	Running  int     `json:"running" doc:"How many unfinished tasks are assigned to the node."`
	Load     float64 `json:"load" doc:"How busy the machine is with all its programs: the share of its CPUs or its memory in use, 0 to 1."`

	Resources Resources `json:"resources" doc:"What the node has for tasks."`
	Used      Resources `json:"used" doc:"What the unfinished tasks of the node need. That includes short tasks that wait at the node, so it can be more CPUs than the node has."`
	Taken     Resources `json:"taken,omitzero" doc:"The part of its resources that the node leaves to other people right now: GPUs, and with --guest also CPUs and memory."`

	Packs   []string `json:"packs" doc:"Name and version of each pack."`
	Address string   `json:"address" doc:"host:port for other nodes."`
	HTTP    string   `json:"http" doc:"Base URL of the node's API."`
	Version string   `json:"version" doc:"Version of the node's program."`

	Labels map[string]string `json:"labels" doc:"Tasks can require nodes with certain labels."`

	Isolation *Isolation `json:"isolation" doc:"The sandbox in which the node runs tasks. Null while it is unknown."`

	Temporary   bool `json:"temporary,omitempty" doc:"The node was started with --temporary: it never holds the log, and is forgotten when it is gone."`
	Attached    bool `json:"attached,omitempty" doc:"The node is temporary, and uses only one outgoing connection, to a node with the log."`
	Invited     bool `json:"invited,omitempty" doc:"The node is temporary, and has a credential from an invitation instead of the cluster's secret."`
	Unreachable bool `json:"unreachable,omitempty" doc:"Other nodes cannot connect to the node, so it gets no tasks."`

	UntilResumed bool `json:"until_resumed" doc:"The node drains until it is resumed, even after a restart."`
	Drained      bool `json:"drained" doc:"The node drains until it is resumed, and no task runs there any more."`

	Sick []Sickness `json:"sick,omitempty" doc:"What the node fails while other nodes finish it. At most 50 in the whole cluster."`

	StartedAt  *time.Time `json:"started_at" doc:"When the node's process started. Null if the node does not answer."`
	FreeDisk   *int64     `json:"free_disk" doc:"Free space for the node's data, in bytes. Null if the node does not answer."`
	FreeMemory *int64     `json:"free_memory" doc:"Memory of the machine that programs can still use, in bytes. Null if unknown."`
	Checks     []Check    `json:"-"` // nil if the node does not answer; Health explains those that fail
	WhyTaken   []string   `json:"-"` // for each GPU in Taken, unless the node is invited or older; Health shows it

	ClockOffset time.Duration `json:"-"` // how far the node's clock is ahead of the answering node's; 0 if unknown
}

// Sickness is a type of task of which a node gets only probes.
type Sickness struct {
	Type     string `json:"type"`
	Owner    string `json:"owner,omitempty" doc:"The user whose tasks fail. Those of other users are counted apart."`
	Failures int    `json:"failures" doc:"How many of them have failed in a row."`
	Error    Cause  `json:"error" doc:"The beginning of the last error."`
}

// Resources are amounts of what tasks need.
type Resources struct {
	CPU    float64 `json:"cpu" doc:"Number of CPUs."`
	Memory int64   `json:"memory" doc:"In bytes; 0 for a node that does not know how much it has."`
	GPU    int     `json:"gpu" doc:"Number of GPUs, rounded up."`

	GPUExact float64 `json:"gpu_exact,omitempty" doc:"The same without rounding, if that is no whole number."`
}

// Isolation describes the sandbox of a node.
type Isolation struct {
	Layers []string `json:"layers" doc:"What restricts the code of tasks: landlock, seccomp, own users. Empty if nothing does."`
	Gaps   []string `json:"gaps" doc:"What tasks can do although they should not, what the machine lacks for folders, and how to change that."`
}

// Check is one condition for a node to be ready. Nodes send it to each other as JSON.
type Check struct {
	Name   string `json:"name"` // one word, for example CheckLeader
	OK     bool   `json:"ok"`
	Detail string `json:"detail"` // what is wrong; if OK, a warning about what may soon go wrong, or ""
}

// CheckReachable is the name of the Check that other nodes can connect to a node.
const CheckReachable = "reachable"

// NodeList is the answer to GET /nodes.
type NodeList struct {
	Nodes []NodeStatus `json:"nodes"`
}

// Health describes the state of a cluster in plain words. The command line and the dashboard show
// the same sentences.
type Health struct {
	OK       bool            `json:"ok" doc:"True if there are no problems, or only warnings."`
	CanFail  int             `json:"can_fail" doc:"How many more voting nodes can fail now without stopping the cluster."`
	Problems []HealthProblem `json:"problems" doc:"The most important one first. If there is no leader, it says why."`
	Notes    []string        `json:"notes" doc:"Useful facts that are not problems, such as which nodes are drained."`
}

// HealthProblem is something that an operator should fix.
type HealthProblem struct {
	Severity string `json:"severity" enum:"error,warning" doc:"The cluster works in spite of a warning, for example that no more nodes can fail because somebody stopped one."`
	Message  string `json:"message" doc:"What is wrong."`
	Fix      string `json:"fix,omitempty" doc:"What to do about it. It may end with a command. Absent if the message already says it."`
	Node     string `json:"node,omitempty" doc:"The node that has the problem; absent if it concerns several."`
}

// IsWarning reports whether the cluster works in spite of this problem. Older nodes only report
// errors.
func (p *HealthProblem) IsWarning() bool { return p.Severity == "warning" }

// String returns the problem and its fix as text.
func (p *HealthProblem) String() string { return strings.TrimSpace(p.Message + " " + p.Fix) }

// Done is the answer to changes that have nothing else to report.
type Done struct {
	Name   string `json:"name"`
	Status string `json:"status" enum:"removed,changed,draining,resumed,labelled"`
}

// Leader is the answer to POST /cluster/stepdown.
type Leader struct {
	Leader string `json:"leader" doc:"Name of the new leader."`
}

// Ping is the answer to GET /ping.
type Ping struct {
	Status string `json:"status"`
}

// Rotation is the progress of a change of the cluster's secret.
type Rotation struct {
	From     string   `json:"from,omitempty" doc:"The id of the old secret."`
	To       string   `json:"to,omitempty" doc:"The id of the new secret."`
	Phase    uint32   `json:"phase" doc:"0: no change in progress. 1: nodes accept both. 2: they use the new one."`
	WaitsFor []string `json:"waits_for,omitempty" doc:"Names of nodes that are not ready for the next phase."`
}

// SecretChange is the body of POST /cluster/secret.
type SecretChange struct {
	Secret string `json:"secret" required:"true" doc:"Create one with pytasks secret new."`
}

// Stats is the answer to GET /stats.
type Stats struct {
	Step   int          `json:"step" doc:"How many seconds each point covers."`
	Points []StatsPoint `json:"points" doc:"Oldest first. The last one is not complete yet."`
	Total  StatsTotals  `json:"total" doc:"Everything in the last 60 minutes."`
	Types  []StatsType  `json:"types" doc:"Task types that finished tasks in the last hour, most tasks first, at most 50."`
}

// StatsPoint is what happened within one step.
type StatsPoint struct {
	At time.Time `json:"at" doc:"The beginning of the period that the point covers."`
	StatsTotals
}

// StatsTotals counts the tasks of all types.
type StatsTotals struct {
	Submitted int `json:"submitted"`
	StatsFinished
}

// StatsType counts the tasks of one type.
type StatsType struct {
	Type string `json:"type" doc:"The task type. If there are very many, rare ones are counted together as other."`
	StatsFinished
}

// StatsFinished counts finished tasks.
type StatsFinished struct {
	Succeeded int         `json:"succeeded"`
	Failed    int         `json:"failed"`
	Revoked   int         `json:"revoked" doc:"Cancelled tasks."`
	Wait      *StatsTimes `json:"wait" doc:"From when a task was due to the start of its last attempt. Null if no task succeeded or failed."`
	Run       *StatsTimes `json:"run" doc:"From the start of the last attempt to its end. Null if no task succeeded or failed."`
}

// StatsTimes are typical times of several tasks.
type StatsTimes struct {
	Median float64 `json:"median" doc:"In seconds, rounded by up to an eighth."`
	P95    float64 `json:"p95" doc:"95% of the tasks took at most this time."`
}

// LabelChange is the body of POST /nodes/:name/labels.
type LabelChange map[string]*string

// JSONSchema returns its schema.
func (LabelChange) JSONSchema() string {
	return `{"type":"object","description":"The labels to set. null removes a label.",` +
		`"additionalProperties":{"type":["string","null"],"pattern":"^[A-Za-z0-9._/-]{1,63}$"}}`
}
