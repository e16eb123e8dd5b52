package wire

import (
	"encoding/json"
	"time"
)

// Pack is what the API shows of a pack.
type Pack struct {
	Name        string        `json:"name"`
	Version     string        `json:"version"`
	Kind        string        `json:"kind" doc:"python, command, wasm, or go if the pack is compiled in."`
	Release     string        `json:"release,omitempty" doc:"New tasks run on this release, unless you ask for another one."`
	Script      bool          `json:"script,omitempty" doc:"This release is a script that a client sent."`
	Description string        `json:"description,omitempty"`
	Tasks       []PackTask    `json:"tasks"`
	Nodes       []PackNode    `json:"nodes" doc:"Which nodes have this release."`
	Releases    []PackRelease `json:"releases,omitempty" doc:"Oldest first."`
	Packages    []string      `json:"packages,omitempty" doc:"Python packages of the release, the same on all nodes."`
	Warnings    []string      `json:"warnings,omitempty" doc:"Warnings for the author of the pack. Only in the answer to POST /packs."`
	Application bool          `json:"application,omitempty" doc:"This release is a project that was installed as an application."`

	Environment *Environment      `json:"environment,omitempty" doc:"Set if the packages are those of the machine that has sent the release."`
	Libraries   map[string]string `json:"libraries,omitempty" doc:"For a script that uses the packages of the nodes, their versions on this node. Only in the answer to POST /packs."`
}

// PackTask is one task type of a pack.
type PackTask struct {
	Type        string            `json:"type" doc:"If it ends in .*, it stands for all types that begin with the text before the star."`
	Doc         string            `json:"doc,omitempty"`
	Protected   bool              `json:"require_authorization,omitempty"`
	RunsCode    bool              `json:"runs_code,omitempty" doc:"The args are code, so callers need the scope packs:write."`
	Timeout     float64           `json:"timeout,omitempty" doc:"Time limit of an attempt in seconds."`
	Expires     float64           `json:"expires,omitempty" doc:"How long a task waits for its first attempt before it is revoked, in seconds."`
	Deadline    float64           `json:"deadline,omitempty" doc:"Time limit for all attempts together, in seconds."`
	Cache       any               `json:"cache,omitempty" doc:"Equal calls share one result. true, or how old the result may be, in seconds."`
	Version     string            `json:"version,omitempty" doc:"Set by the author. The cache compares it instead of the code of the function."`
	MaxAttempts int               `json:"max_attempts,omitempty"`
	RetryOn     []string          `json:"retry_on,omitzero" doc:"Failures after which the task is retried. Absent if it is retried after every failure."`
	Secrets     []string          `json:"secrets,omitempty" doc:"Environment variables that the task needs, see POST /env."`
	Schedule    any               `json:"schedule,omitempty" doc:"A schedule that runs the task while the pack is installed, written like the body of POST /schedules."`
	Schema      json.RawMessage   `json:"schema" doc:"JSON Schema 2020-12 of the args."`
	Annotations map[string]string `json:"annotations,omitempty" doc:"The type of each param as Python writes it. The key ** stands for all other arguments."`
	Exact       bool              `json:"exact,omitempty" doc:"Python callers get the exact result, instead of its conversion to JSON."`
	Returns     json.RawMessage   `json:"returns,omitempty" doc:"JSON Schema of the result; absent if it can be any value."`
	Code        string            `json:"code,omitempty" doc:"Changes whenever the code that the task uses changes."`

	Priority    *int   `json:"priority,omitempty" doc:"The default of the option priority."`
	Concurrency int    `json:"concurrency,omitempty" doc:"How many calls share one process."`
	KeepWorkers bool   `json:"keep_workers,omitempty" doc:"Its idle workers stay, also for the next start of a script."`
	Release     string `json:"release,omitempty" doc:"latest, if that is the default of the option release."`
	OnAbort     string `json:"on_abort,omitempty" doc:"The default of the option on_abort."`

	LostAfter float64 `json:"lost_after,omitempty" doc:"The default of the option lost_after, in seconds."`
}

// PackNode is the state of a release on one node.
type PackNode struct {
	Name   string `json:"name"`
	Status string `json:"status" enum:"ready,preparing,failed,ineligible" doc:"An ineligible node can never run it."`
	Error  string `json:"error,omitempty"`

	Warning string `json:"warning,omitempty" doc:"How the packages on this node differ from those that the release has brought."`
}

// PackRelease is one release of an installed pack.
type PackRelease struct {
	Release     string    `json:"release" doc:"The version and the beginning of the archive's SHA-256."`
	Version     string    `json:"version"`
	SHA256      string    `json:"sha256"`
	Size        int64     `json:"size" doc:"Size of the archive in bytes."`
	Current     bool      `json:"current"`
	Script      bool      `json:"script,omitempty" doc:"This release is a script that a client sent. Unused scripts are removed."`
	InstalledAt time.Time `json:"installed_at"`
	Unfinished  int       `json:"unfinished" doc:"Number of unfinished tasks that need this release."`

	InstalledBy string `json:"installed_by,omitempty" doc:"The user who installed or sent it first, if known. Only for callers with the scope packs:write."`
}

// PackList is the answer to GET /packs.
type PackList struct {
	Packs []Pack `json:"packs"`
}

// PackFrom is the JSON body of POST /packs.
type PackFrom struct {
	URL    string `json:"url,omitempty" doc:"URL of an archive."`
	Name   string `json:"name,omitempty" doc:"The name of a pack in an index that the node knows. Together with url, it is the name to give the pack."`
	SHA256 string `json:"sha256,omitempty" doc:"Expected hash of the archive."`
}

// Env is what the API shows of an environment variable: never its value.
type Env struct {
	Name      string    `json:"name"`
	Pack      string    `json:"pack" doc:"The pack whose tasks may have it, or * for all packs."`
	ChangedAt time.Time `json:"changed_at"`
	ChangedBy string    `json:"changed_by,omitempty" doc:"The user who set it."`
}

// EnvList is the answer to GET /env.
type EnvList struct {
	Variables []Env `json:"variables"`
}

// EnvChange is the body of POST /env.
type EnvChange struct {
	Name  string `json:"name" required:"true"`
	Pack  string `json:"pack" required:"true" doc:"The pack whose tasks may have it, or * for all packs."`
	Value string `json:"value" required:"true" doc:"Up to 32 KiB. No request returns it."`
}

// The states of a release on a node.
const (
	PackReady      = "ready"
	PackPreparing  = "preparing"
	PackFailed     = "failed"
	PackIneligible = "ineligible" // the node can never run it
)
