package client

import "pytasks/httpapi/wire"

// The JSON types of the API. Package wire describes them.
type (
	Task        = wire.Task
	TaskLimit   = wire.Limit
	Progress    = wire.Progress
	Attempt     = wire.PastAttempt
	Submission  = wire.Submission
	Retry       = wire.Retry
	Workflow    = wire.Workflow
	Step        = wire.Step
	Parts       = wire.Parts
	Rerun       = wire.RerunRequest
	Member      = wire.NodeStatus
	User        = wire.User
	PackSource  = wire.PackFrom
	Event       = wire.Event
	Webhook     = wire.WebhookChange
	WebhookTest = wire.WebhookTest
	taskError   = wire.TaskError
)
