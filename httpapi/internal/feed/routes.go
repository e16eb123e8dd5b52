// Package feed tells callers about changes: with streams of events, and with webhooks.
package feed

import (
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves events and webhooks.
type API struct {
	Events   Events
	Webhooks Webhooks
	Tasks    tasks.TaskReader
	Streams  prometheus.Gauge // open streams of events

	buffers  sync.Pool // of *[]byte, see writeEvents
	progress sync.Map  // of func() []byte, see sharedProgress
}

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: "/task/:id/events", Needs: rest.TokenOrSubmit, Handle: a.taskEvents, FollowsLog: true,
			ID: "getTaskEvents", Summary: "Get the history of a task, then its changes until it is finished",
			Doc:    eventsDoc + " While the task runs, server-sent events of the type `progress` have its latest report.",
			Params: []openapi.Param{lastEventParam, afterParam, eventWaitParam},
			Answer: wire.EventPage{}, Streams: true, OtherAnswers: noMoreEvents,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/task/:id/ticket", Needs: rest.TokenOrSubmit, Handle: a.ticket, Reads: true,
			ID: "createTicket", Summary: "Get a ticket with which a web page can follow this task",
			Doc: "With `?ticket=`, anyone can read the task, its events and its files, at any node. The ticket is valid " +
				"for 24 hours, and ends earlier if your user or API key is revoked.",
			Answer: wire.Ticket{}, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "upgrade_needed"),
		},
		{
			Method: "GET", Pattern: "/events", Needs: rest.TokenOrRead, Handle: a.events, FollowsLog: true,
			ID: "getEvents", Summary: "Follow the changes of tasks and workflows",
			Doc: eventsDoc + " To continue after a break, send the id of your last event to any node. If the events after it " +
				"are no longer kept, you get a 410 with the code `events_gone`.",
			Params: eventParams, Answer: wire.EventPage{}, Streams: true,
			Errors: rest.Codes(rest.ReadErrors, "events_gone", "upgrade_needed"),
		},
		{
			Method: "GET", Pattern: "/webhooks", Needs: auth.Admin, Handle: a.webhooks, CatchUp: true,
			ID: "listWebhooks", Summary: "List the webhooks, and whether they accept their events",
			Answer: wire.WebhookList{},
		},
		{
			Method: "GET", Pattern: "/webhooks/:name", Needs: auth.Admin, Handle: a.webhook, CatchUp: true,
			ID: "getWebhook", Summary: "Get a webhook", Answer: wire.Webhook{}, Errors: rest.Codes(wire.CodeNotFound),
		},
		{
			Method: "PUT", Pattern: "/webhooks/:name", Needs: auth.Admin, Handle: a.putWebhook,
			ID: "setWebhook", Summary: "Send events to a URL, signed as in standardwebhooks.com",
			Doc: "Creates the webhook, or replaces it. Each event is sent again until the webhook answers with a status from " +
				"200 to 299, for up to a day. By default, a webhook gets an event when a task or a workflow finishes.",
			Body: webhookChange{}, Answer: wire.Webhook{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeInvalid, wire.CodeNotFound, "conflict",
				"upgrade_needed"),
		},
		{
			Method: "DELETE", Pattern: "/webhooks/:name", Needs: auth.Admin, Handle: a.removeWebhook,
			ID: "removeWebhook", Summary: "Remove a webhook", Answer: wire.Done{},
			Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/webhooks/:name/test", Needs: auth.Admin, Handle: a.testWebhook,
			ID: "testWebhook", Summary: "Send a message of the type test to a webhook, and get its answer",
			Doc:    "If the webhook was disabled and accepts the message, it gets events again.",
			Answer: wire.WebhookTest{}, Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, "conflict"),
		},
	}
}

// Answers that are neither a success nor a wire.Error.
var noMoreEvents = []openapi.Answer{{
	Status: 204, Doc: "You have all events, and there will be no more. After this answer, browsers do not connect again.",
}}

// eventsDoc describes the three formats in which clients can get events.
const eventsDoc = "The answer is a stream of server-sent events. With `Accept: application/x-ndjson`, it is a " +
	"stream of JSON lines, and with `?wait=`, a JSON object with a list of events. The events look the same in all three."

// The parameters of the routes.
var (
	lastEventParam = rest.Shared(openapi.Param{
		Name: "Last-Event-ID", In: openapi.InHeader, Schema: rest.StringSchema,
		Doc: "The id of your last event. Browsers send it when they connect again.",
	})
	afterParam = rest.Shared(rest.Text("after",
		"The same as Last-Event-ID, for clients that cannot send headers."))
	eventWaitParam = rest.Text("wait",
		"Answer with a JSON object instead of a stream, and wait up to this time for events: "+
			"seconds, or with a unit (`30s`).")
	eventParams = []openapi.Param{
		lastEventParam, afterParam, eventWaitParam,
		rest.Text("since", "Start with the events since this time: RFC 3339, or how long ago it was (`1h`). "+
			"The default is now."),
		rest.StatusParam("Only changes to one of these statuses."),
		rest.Text("type", "Only tasks of this type. `*` stands for any text: `pack.*` means all tasks of a pack."),
		rest.Text("tag", "Only tasks with this tag."),
		rest.Text("owner", "Only tasks and workflows of this user."),
		rest.Text("workflow", "Only the workflow with this id, and its tasks."),
		rest.InQuery("kind", "Only events of tasks, or only those of workflows.",
			`{"type":"string","enum":["task","workflow"]}`),
	}
)
