package httpapi

import "pytasks/httpapi/wire"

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
