package rest

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// Route is one operation of the API: how to serve it, and how to describe it in the OpenAPI
// document. Routes for GET also answer HEAD. httprouter does not allow a fixed path segment next to
// a parameter for the same method.
type Route struct {
	Method  string
	Pattern string // in the syntax of httprouter
	Needs   Permission
	// Handle returns an error, the result of Call.Raw or Call.JSON, or a value that is sent as JSON with the
	// status 200. It returns nil if it has written the answer itself. An error after the answer has begun
	// closes the connection.
	Handle func(*Call) (any, error)
	// Reads means that the route changes nothing, although its method is not GET.
	Reads bool
	// Cancels means that the route only cancels, which needs less than other changes: see Call.checkChange.
	Cancels bool
	// Revokes means that the route revokes an API key. Any key may do that to itself.
	Revokes bool
	// SendsScripts means that a submitted program may use the route, although it needs the scope packs:write.
	SendsScripts bool
	// CatchUp makes the node catch up with the leader before it answers, which writes a log entry.
	// Routes that show nodes, packs, users or keys need it, so that a change made through one node
	// is visible on all others at once. Clients that poll can avoid the wait with
	// ?consistency=stale.
	CatchUp bool
	// FollowsLog means that the route sends events from a position in the log; see Call.awaitStart.
	FollowsLog bool
	// NoLog means that a light node calls Handle itself, because that needs no tasks, or calls Call.PassOn when
	// it does. Requests for other routes go to a node that holds the log.
	NoLog bool

	ID           string           // the name of the function in generated clients
	Summary      string           // one line
	Doc          string           // more details, in CommonMark; may be empty
	Params       []openapi.Param  // in the query and in headers; those in the path come from the pattern
	Body         any              // any value of the JSON body's type; nil means no body
	OtherBodies  []string         // content types that the body can have instead of JSON
	OptionalBody bool             // requests without a body are valid, too
	Answer       any              // any value of the type of the JSON answer with status 200, or a MediaType
	Or202        bool             // the status is 202 if the task did not finish within ?wait=
	Streams      bool             // the answer can also be a stream of events
	OrLines      bool             // the answer can also be JSON lines
	OtherAnswers []openapi.Answer // neither the normal answer nor errors, such as 304
	Errors       []string         // error codes, except for those that every route can return
}

// reads reports whether the route changes nothing.
func (rt *Route) reads() bool { return rt.Method == http.MethodGet || rt.Reads }

// MediaType is the type of an answer that is not a JSON value.
type MediaType string

const (
	PlainText MediaType = "text/plain"
	HTML      MediaType = "text/html"
	JSONLines MediaType = "application/x-ndjson"
	AnyFile   MediaType = "*/*"
)

// OpenAPIPath converts a pattern of the router to the syntax of OpenAPI: /task/:id becomes
// /task/{id}.
func OpenAPIPath(pattern string) string {
	parts := strings.Split(pattern, "/")
	for i, part := range parts {
		if name := strings.TrimLeft(part, ":*"); name != part {
			parts[i] = "{" + name + "}"
		}
	}
	return strings.Join(parts, "/")
}

// Error codes that several routes share.
var (
	ReadErrors  = []string{"no_leader", wire.CodeTimeout}
	WriteErrors = []string{"no_leader", wire.CodeUnknown}
	BodyErrors  = []string{wire.CodeBadRequest, wire.CodeTooLarge}
)

// Codes joins error codes and lists of error codes.
func Codes(lists ...any) (all []string) {
	for _, l := range lists {
		switch v := l.(type) {
		case string:
			all = append(all, v)
		case []string:
			all = append(all, v...)
		}
	}
	return all
}

// AllErrors returns all error codes that a route can return, sorted.
func (rt *Route) AllErrors() []string {
	all := slices.Concat(rt.Errors, []string{wire.CodeInternal, wire.CodeTooMany})
	if rt.Needs != Public {
		all = append(all, wire.CodeToken, "no_keys", wire.CodeForbidden, wire.CodeTimeout, wire.CodeBadRequest)
	}
	if !allowsClearText(rt.Method, rt.Pattern) {
		all = append(all, wire.CodeTLSRequired)
	}
	if !rt.NoLog && rt.reads() {
		all = append(all, ReadErrors...)
	} else if !rt.NoLog {
		all = append(all, WriteErrors...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// StringSchema is the schema of any text.
var StringSchema = openapi.Object{{Name: "type", Value: "string"}}

// InQuery returns a query parameter with a JSON Schema.
func InQuery(name, doc, schema string) openapi.Param {
	return openapi.Param{Name: name, In: openapi.InQuery, Doc: doc, Schema: openapi.MustParse(schema)}
}

// Text returns a query parameter that is any text.
func Text(name, doc string) openapi.Param { return InQuery(name, doc, `{"type":"string"}`) }

// Flag returns a query parameter for Call.QueryFlag.
func Flag(name, doc string) openapi.Param {
	return InQuery(name, doc, `{"type":"boolean","default":false}`)
}

// Repeatable returns a query parameter that can occur several times.
func Repeatable(name, doc string) openapi.Param {
	return openapi.Param{Name: name, In: openapi.InQuery, Doc: doc, Schema: StringSchema, Many: true}
}

// StatusParam returns the query parameter status, which can occur several times.
func StatusParam(doc string) openapi.Param {
	schema := openapi.MustParse(wire.Status("").JSONSchema())
	return openapi.Param{Name: "status", In: openapi.InQuery, Doc: doc, Schema: schema, Many: true}
}

// LimitParam returns the parameter for the length of a page.
func LimitParam(most, normal int) openapi.Param {
	return InQuery("limit", "", fmt.Sprintf(`{"type":"integer","minimum":1,"maximum":%d,"default":%d}`, most, normal))
}

// Shared returns a parameter that several operations have. The document defines it once.
func Shared(p openapi.Param) openapi.Param {
	p.Shared = p.Name
	return p
}

// OptionParams returns the query parameters that are options of a task.
func OptionParams() (params []openapi.Param) {
	for _, o := range wire.OptionsIn(wire.InQuery) {
		p := InQuery(o.Param(), o.TextDescription(), o.QuerySchema())
		p.Many, p.Shared = o.Repeats(), p.Name
		if p.Name == "after" { // the routes of events share another parameter with this name
			p.Shared = "after_tasks"
		}
		params = append(params, p)
	}
	return params
}

// The parameters of the routes.
var (
	WaitParam = Shared(Text("wait",
		"Wait up to this time for the result: seconds, or with a unit (`10s`). "+
			"The status is 202 if the task is not finished by then."))
	ConsistencyParam = InQuery("consistency",
		"`stale` returns the data of this node, which may lack even its own last writes. "+
			"`linearizable` includes every change that was confirmed before the request.",
		`{"type":"string","enum":["default","stale","linearizable"]}`)
	CursorParam = Text("cursor", "The `next_cursor` of the previous page.")
)
