// Package nodes shows the cluster and changes its nodes.
package nodes

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/feed"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves the cluster: its nodes, health, statistics and snapshots.
type API struct {
	Cluster   Cluster
	Snapshots Snapshots
	Stats     Stats
	Tasks     interface{ Counts() fsm.Counts }
	Schedules interface{ Schedules() []*fsm.Schedule }
	Webhooks  feed.Webhooks
	Pools     func(context.Context) []wire.HealthProblem // may be nil
	Registry  *prometheus.Registry
}

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	metrics := promhttp.HandlerFor(a.Registry, promhttp.HandlerOpts{MaxRequestsInFlight: maxScrapes})
	return append([]rest.Route{
		{
			Method: "GET", Pattern: "/ping", Needs: rest.Public, NoLog: true, Handle: ping,
			ID: "ping", Summary: "Check that this process answers", Answer: wire.Ping{},
		},
		{
			Method: "GET", Pattern: "/cluster", Needs: auth.TasksRead, Handle: a.cluster, CatchUp: true,
			ID: "getCluster", Summary: "Get the state and the health of the cluster as this node sees it",
			Answer: wire.Cluster{},
		},
		{
			Method: "GET", Pattern: "/stats", Needs: auth.TasksRead, Handle: a.stats,
			ID: "getStats", Summary: "Get how many tasks were submitted and finished in the last hour, and how long they took",
			Doc: "Each node counts by itself, so this works without a leader. A node that has just started does not count " +
				"tasks that were deleted before.",
			Params: []openapi.Param{stepParam}, Answer: wire.Stats{},
		},
		{
			Method: "POST", Pattern: "/cluster/stepdown", Needs: auth.NodesWrite, Handle: a.stepDown,
			ID: "stepDown", Summary: "Transfer leadership to another node", Answer: wire.Leader{},
			Errors: rest.Codes(rest.WriteErrors, "no_successor"),
		},
		{
			Method: "GET", Pattern: "/snapshot", Needs: auth.Admin, Handle: a.snapshot,
			ID: "getSnapshot", Summary: "Download a snapshot of the whole cluster", Answer: rest.AnyFile,
			Errors: rest.Codes(rest.ReadErrors, wire.CodeBusy, wire.CodeDiskFull),
		},
		{
			Method: "GET", Pattern: "/nodes", Needs: auth.TasksRead, Handle: a.nodes, CatchUp: true,
			ID: "listNodes", Summary: "List the nodes of the cluster", Answer: wire.NodeList{},
		},
		{
			Method: "POST", Pattern: "/nodes/:name/drain", Needs: auth.NodesWrite, Handle: a.drainNode,
			ID: "drainNode", Summary: "Stop giving tasks to a node until it is resumed",
			Params: drainParams, Answer: wire.Done{},
			Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, "last_node", "no_successor"),
		},
		{
			Method: "DELETE", Pattern: "/nodes/:name/drain", Needs: auth.NodesWrite, Handle: a.resumeNode,
			ID: "resumeNode", Summary: "Give tasks to a drained node again",
			Answer: wire.Done{}, Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound),
		},
		{
			Method: "POST", Pattern: "/nodes/:name/labels", Needs: auth.NodesWrite, Handle: a.labelNode,
			ID: "labelNode", Summary: "Change the labels of a node",
			Params: []openapi.Param{forgetParam}, Body: wire.LabelChange{}, Answer: wire.Done{},
			Errors: rest.Codes(rest.WriteErrors, rest.BodyErrors, wire.CodeInvalid, wire.CodeNotFound),
		},
		{
			Method: "DELETE", Pattern: "/nodes/:name", Needs: auth.NodesWrite, Handle: a.removeNode,
			ID: "removeNode", Summary: "Remove a node that will not come back; ?force=true also removes a running node",
			Doc:    "An invited node needs no force. It loses its credential, and the invitation that it came with is revoked.",
			Params: []openapi.Param{evictParam}, Answer: wire.RemovedNode{},
			Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, "unsafe", "copying", "node_alive"),
		},
		{
			Method: "GET", Pattern: "/livez", Needs: rest.Public, NoLog: true, Handle: livez,
			ID: "livez", Summary: "Liveness check: this process is running", Answer: rest.PlainText,
		},
		{
			Method: "GET", Pattern: "/readyz", Needs: rest.Public, NoLog: true, Handle: a.readyz,
			ID: "readyz", Summary: "Readiness check: this node can handle requests",
			Answer: rest.PlainText, OtherAnswers: notReady,
		},
		{
			Method: "GET", Pattern: "/metrics", Needs: auth.MetricsRead, NoLog: true,
			Handle: func(c *rest.Call) (any, error) {
				metrics.ServeHTTP(c, c.Request)
				return nil, nil
			},
			ID: "metrics", Summary: "Get metrics for Prometheus, which may use HTTP Basic instead of a token",
			Params: metricsParams, Answer: rest.PlainText, Errors: rest.Codes(rest.ReadErrors, wire.CodeCredentials),
		},
	}, a.invitationRoutes()...)
}

// maxScrapes is how many requests for /metrics are served at once.
const maxScrapes = 4

// Answers that are neither a success nor a wire.Error.
var notReady = []openapi.Answer{{
	Status: 503, Doc: "A check failed.",
	Content: []openapi.Content{{Type: string(rest.PlainText), Schema: rest.StringSchema}},
}}

// The parameters of the routes.
var (
	drainParams = []openapi.Param{
		rest.Text("timeout", "How long running tasks may take to finish: seconds, or with a unit (`10s`). "+
			"The default is the node's --drain-timeout."),
		rest.Flag("force", "Drain the node even if no other node takes tasks."),
	}
	evictParam = rest.Flag("force",
		"Remove the node even if it is running. It stops, and its data directory cannot be used again.")
	metricsParams = []openapi.Param{rest.Repeatable("name[]", "Only metrics with this name.")}
	forgetParam   = rest.Flag("forget", "First restore the labels that the node was started with.")
	stepParam     = rest.Text("step",
		"How much time each point covers, such as `30s` or `10m`: a multiple of 10 s that "+
			"divides an hour evenly. The default is a minute.")
)
