package httpapi

import (
	"encoding/json"
	"net/http"

	"pytasks/fsm"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/accounts"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/feed"
	"pytasks/httpapi/internal/flows"
	"pytasks/httpapi/internal/nodes"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/schedules"
	"pytasks/httpapi/internal/tasks"
	"pytasks/taskpacks/forms"

	"pytasks/httpapi/wire"
)

// The interfaces that a node implements, and the types in their methods. Each is described in the package that
// uses it: for example, go doc pytasks/httpapi/internal/tasks.Tasks.
type (
	Tasks           = tasks.Tasks
	TaskReceiver    = tasks.TaskReceiver
	LogResumer      = tasks.LogResumer
	OpenTasks       = tasks.OpenTasks
	Mailboxes       = tasks.Mailboxes
	MailboxVisit    = tasks.MailboxVisit
	Files           = tasks.Files
	Folders         = tasks.Folders
	FileSizeChecker = tasks.FileSizeChecker
	Limits          = tasks.Limits
	Catalog         = admit.Catalog
	State           = admit.State
	Workflows       = flows.Workflows
	Schedules       = schedules.Schedules
	Events          = feed.Events
	EventFollower   = feed.EventFollower
	TaskWatcher     = feed.TaskWatcher
	Webhooks        = feed.Webhooks
	Packs           = packs.Packs
	PackSource      = packs.PackSource
	PackError       = packs.PackError
	Env             = packs.Env
	Cluster         = nodes.Cluster
	Snapshots       = nodes.Snapshots
	Stats           = nodes.Stats
	Users           = accounts.Users
	Keys            = accounts.Keys
	Secrets         = accounts.Secrets
	SecretError     = accounts.SecretError
	Audit           = accounts.Audit
	Consistency     = rest.Consistency
	Anonymous       = access.Anonymous
	Planner         = admit.Planner
	PlannerOptions  = admit.PlannerOptions
)

// The JSON types in the interfaces that a node implements. Package wire describes them.
type (
	TypeLimitView   = wire.TypeLimit
	ScheduleView    = wire.Schedule
	ScheduleRunView = wire.ScheduleRun
	WebhookView     = wire.Webhook
	PackView        = wire.Pack
	PackTask        = wire.PackTask
	PackNode        = wire.PackNode
	PackRelease     = wire.PackRelease
	EnvView         = wire.Env
	ClusterStatus   = wire.ClusterStatus
	Upgrade         = wire.Upgrade
	NodeStatus      = wire.NodeStatus
	Resources       = wire.Resources
	Isolation       = wire.Isolation
	Check           = wire.Check
	Health          = wire.Health
	HealthProblem   = wire.HealthProblem
	RotationView    = wire.Rotation
	StatsView       = wire.Stats
	StatsPoint      = wire.StatsPoint
	StatsTotals     = wire.StatsTotals
	StatsType       = wire.StatsType
	StatsFinished   = wire.StatsFinished
	StatsTimes      = wire.StatsTimes
	KeyView         = wire.Key
)

// The values of Consistency and Anonymous, the states of a PackNode, and the names of a Check.
const (
	Default      = rest.Default
	Stale        = rest.Stale
	Linearizable = rest.Linearizable

	AnonymousNone   = access.AnonymousNone
	AnonymousSubmit = access.AnonymousSubmit
	AnonymousRead   = access.AnonymousRead

	PackReady      = wire.PackReady
	PackPreparing  = wire.PackPreparing
	PackFailed     = wire.PackFailed
	PackIneligible = wire.PackIneligible

	CheckNode       = nodes.CheckNode
	CheckLeader     = nodes.CheckLeader
	CheckRegistered = nodes.CheckRegistered
	CheckLogin      = nodes.CheckLogin
	CheckVote       = nodes.CheckVote
	CheckLog        = nodes.CheckLog
)

// StaleHeader marks answers that may be out of date.
const StaleHeader = wire.StaleHeader

// The errors of Tasks.Items and LogResumer.LogAfter.
var (
	ErrNoItems     = tasks.ErrNoItems
	ErrLogPosition = tasks.ErrLogPosition
)

// NewPlanner returns a planner.
func NewPlanner(o PlannerOptions) *Planner { return admit.NewPlanner(o) }

// IsLocal reports whether a request comes from a program on this machine, and not through a proxy.
func IsLocal(r *http.Request) bool { return rest.IsLocal(r) }

// ResourcesOf returns amounts as the API shows them.
func ResourcesOf(a fsm.Amounts) Resources { return nodes.ResourcesOf(a) }

// LimitObject converts a limit that is written as text, such as customer-42=3,10/m, to JSON. It
// does not check the values.
func LimitObject(text string) json.RawMessage { return wire.LimitObject(text) }

// PortableWorkflow rewrites the options of a workflow's steps in the spellings that every release reads.
func PortableWorkflow(definition []byte) []byte { return wire.PortableWorkflow(definition) }

// PortableRate rewrites a rate in the spelling that every release reads. It does not change an invalid one.
func PortableRate(text string) string { return forms.PortableRate(text) }
