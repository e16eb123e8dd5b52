package rest

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/textfile"
)

// Consistency is how fresh the data of an answer must be.
type Consistency string

// The consistencies that callers can choose.
const (
	// Default includes every write that this node has confirmed. If the leader answers, it normally
	// includes those of other nodes, too.
	Default Consistency = "default"
	// Stale always returns this node's data.
	Stale Consistency = "stale"
	// Linearizable includes every change that was confirmed before the request.
	Linearizable Consistency = "linearizable"
)

// maxWait is the longest ?wait=.
const maxWait = 10 * time.Minute

// cacheBuster is the query parameter that browser libraries add to avoid caches. It is ignored.
const cacheBuster = "_"

// readQuery reads the query parameters and refuses unknown ones, because a filter with a typo would
// match everything. Public routes have no parameters, and ignore those that health checks and
// browsers add.
func (c *Call) readQuery(rt *Route) error {
	if c.Request.URL.RawQuery == "" || rt.Needs == Public {
		return nil
	}
	bad := func(format string, args ...any) error { return problem.Newf(wire.CodeBadRequest, format, args...) }
	query, err := url.ParseQuery(c.Request.URL.RawQuery)
	if err != nil {
		return bad("cannot read the query parameters: %v", err)
	}
	delete(query, cacheBuster)
	for name, values := range query {
		i := slices.IndexFunc(rt.Params, func(p openapi.Param) bool {
			return p.In == openapi.InQuery && p.Name == name
		})
		switch {
		case i < 0:
			return bad("unknown query parameter %.80q: %s", name, rt.queryParams())
		case len(values) > 1 && !rt.Params[i].Many:
			return bad("the query parameter %s is given more than once", name)
		}
	}
	c.Query = query
	return nil
}

// queryParams lists the query parameters of a route, for an error message.
func (rt *Route) queryParams() string {
	var names []string
	for _, p := range rt.Params {
		if p.In == openapi.InQuery {
			names = append(names, p.Name)
		}
	}
	name := rt.Method + " " + OpenAPIPath(rt.Pattern)
	if names == nil {
		return name + " takes none"
	}
	return name + " takes " + strings.Join(names, ", ")
}

// readCommon reads the query parameters that many routes have.
func (c *Call) readCommon() error {
	if text := c.Query.Get("wait"); text != "" {
		var ok bool
		if c.Wait, ok = ParseDuration(text); !ok || c.Wait < 0 || c.Wait > maxWait {
			return problem.BadRequest("wait must be a time from 0 to 10m, such as 10s or 1.5 (seconds)")
		}
	}
	c.Consistency = cmp.Or(Consistency(c.Query.Get("consistency")), Default)
	if !slices.Contains([]Consistency{Default, Stale, Linearizable}, c.Consistency) {
		return problem.BadRequest("consistency must be default, stale or linearizable")
	}
	return nil
}

// QueryFlag reads a query parameter that is true or false; it is false if absent.
func (c *Call) QueryFlag(name string) (bool, error) {
	value, err := forms.Bool(cmp.Or(c.Query.Get(name), "false"))
	if err != nil {
		return false, problem.BadRequest(name + " must be true or false")
	}
	return value, nil
}

func ErrNotPast(name string) error {
	return errors.New(name + " must be a time, such as 2030-01-02T15:04:05Z, or how long ago it was, such as 1h. " +
		"A time needs its date, and Z or an offset.")
}

// ParsePast reads a time from a query, or how long ago it was, such as 1h.
func ParsePast(text string, now time.Time) (time.Time, bool) {
	m, err := forms.ParseMoment(admit.RestorePlus(text), nil)
	if m.IsTime {
		return m.Time, err == nil
	}
	return now.Add(-m.Duration), err == nil && m.Duration >= 0
}

// ParseDuration is forms.Duration for callers with a message of their own.
func ParseDuration(text string) (time.Duration, bool) {
	d, err := forms.Duration(text)
	return d, err == nil
}

const (
	// smallBody is the largest body that a node receives in memory, in bytes. It receives larger
	// ones in a file, so that slow clients do not use up the memory.
	smallBody = 64 << 10
	// MaxAdminBody is the largest body of requests that are not about tasks, in bytes. It is less
	// than a large body, so that callers without permissions cannot take the memory that is
	// reserved for large tasks.
	MaxAdminBody = smallBody - 1
)

// ReadObject reads a body that must be a JSON object nested at most depth levels deep. It returns
// the body as it was sent, and the object as UTF-8. For any other body, the error says that field
// is missing, as in the Python implementation. need is the beginning of that message.
func (c *Call) ReadObject(field, need string, depth int) (body, object []byte, err error) {
	body, object, p := c.ReadJSON(field, need, depth)
	if p == nil && object[0] != '{' {
		p = problem.Missing(field, need)
		p.Detail = "The body must be a JSON object."
	}
	if p != nil {
		return nil, nil, p
	}
	return body, object, nil
}

// ReadJSON is ReadObject for any JSON value.
func (c *Call) ReadJSON(field, need string, depth int) (body, value []byte, p *problem.Problem) {
	if body, p = c.readBody(); p != nil {
		return nil, nil, p
	}
	value, err := c.decodeJSON(body, depth)
	if err == nil {
		return body, value, nil
	}
	p = problem.Missing(field, need)
	p.Detail = err.Error()
	var contentType *contentTypeError
	switch {
	case errors.As(err, &contentType):
		p.Text += ". The reason is the content type: " + p.Detail
	case errors.Is(err, errTooDeep):
		p.Field, p.Text = "args", fmt.Sprintf("%s nested at most %d levels deep", admit.NeedArgs, admit.MaxDepth)
	}
	return nil, nil, p
}

// ReadStruct reads a JSON object into v, a pointer to a struct. It refuses unknown fields, and
// fields that occur twice. The body may have up to MaxAdminBody bytes, unless c.BodyLimit is set.
func (c *Call) ReadStruct(v any) error {
	c.BodyLimit = cmp.Or(c.BodyLimit, MaxAdminBody)
	body, p := c.readBody()
	if p != nil {
		return p
	}
	object, err := c.decodeJSON(body, admit.MaxDepth)
	if err == nil {
		err = checkFields(object, fieldNames(v))
	}
	if err == nil {
		err = json.Unmarshal(object, v)
	}
	if err != nil {
		return problem.BadRequest("Cannot read the body: " + err.Error())
	}
	return nil
}

// WithBody returns a handler that reads the body with ReadStruct, and passes it to handle.
func WithBody[T any](handle func(*Call, *T) (any, error)) func(*Call) (any, error) {
	return func(c *Call) (any, error) {
		body := new(T)
		if err := c.ReadStruct(body); err != nil {
			return nil, err
		}
		return handle(c, body)
	}
}

// checkFields checks that object contains only known fields, each of them once.
func checkFields(object []byte, known []string) error {
	if object[0] != '{' {
		return errors.New("it must be a JSON object")
	}
	seen := map[string]bool{}
	for key := range rawjson.Members(object) {
		name := string(key)
		if !slices.Contains(known, name) {
			if meant := problem.Closest(key, known...); meant != "" {
				return errors.New(problem.DidYouMean(key, meant))
			}
			return fmt.Errorf("unknown field %.80q; the fields are %s", name, strings.Join(known, ", "))
		}
		if seen[name] {
			return fmt.Errorf("the field %s occurs twice", name)
		}
		seen[name] = true
	}
	return nil
}

// fieldNames returns the JSON names of a struct's fields.
func fieldNames(v any) (names []string) {
	for _, f := range reflect.VisibleFields(reflect.TypeOf(v).Elem()) {
		if !f.Anonymous {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			names = append(names, name)
		}
	}
	return names
}

// readBody reads the body up to the limit.
func (c *Call) readBody() ([]byte, *problem.Problem) {
	limit, length := c.Server.MaxBody, c.Request.ContentLength
	if c.Entrance != nil {
		limit = min(limit, c.Entrance.MaxBody)
	}
	if c.BodyLimit > 0 {
		limit = min(limit, c.BodyLimit)
	}
	if length > limit {
		return nil, c.bodyTooLarge(limit)
	}
	size := int64(512)
	if length >= 0 {
		size = min(length+1, smallBody) // one extra byte, to read the EOF without growing the buffer
	}
	buf := make([]byte, 0, size)
	for len(buf) < smallBody {
		if len(buf) == cap(buf) {
			buf = append(buf, 0)[:len(buf)]
		}
		n, err := c.Request.Body.Read(buf[len(buf):cap(buf)])
		buf = buf[:len(buf)+n]
		switch {
		case int64(len(buf)) > limit:
			return nil, c.bodyTooLarge(limit)
		case err == io.EOF:
			return buf, nil
		case err != nil:
			return nil, bodyIncomplete
		}
	}
	return c.readLargeBody(buf, limit)
}

var bodyIncomplete = problem.New(wire.CodeBadRequest, "The connection ended before the whole body arrived.")

// readLargeBody receives a body in a file, waits for free memory, and then reads the file. first is
// the part that has been read already.
func (c *Call) readLargeBody(first []byte, limit int64) ([]byte, *problem.Problem) {
	file, err := os.CreateTemp(c.Server.WorkDir, "body-")
	if err != nil {
		return nil, c.cannotStore(err)
	}
	defer file.Close()
	// Without a name, the open file stays usable, and a crash leaves nothing behind.
	if err := os.Remove(file.Name()); err != nil {
		return nil, c.cannotStore(err)
	}
	incoming := &bodyFile{api: c.Server, file: file}
	defer func() { c.Server.bodyFiles.Add(-incoming.size) }()
	rest := &io.LimitedReader{R: c.Request.Body, N: limit + 1 - int64(len(first))}
	size, err := io.Copy(incoming, io.MultiReader(bytes.NewReader(first), rest))
	switch {
	case errors.Is(err, errStoreBody):
		return nil, c.cannotStore(err)
	case err != nil:
		return nil, bodyIncomplete
	case size > limit:
		return nil, c.bodyTooLarge(limit)
	}
	if p := c.ReserveMemory(size); p != nil {
		return nil, p
	}
	body := make([]byte, size)
	if _, err := file.ReadAt(body, 0); err != nil {
		return nil, c.cannotStore(err)
	}
	return body, nil
}

// bodyFile is the file that a large body is received in.
type bodyFile struct {
	api  *Server
	file *os.File
	size int64 // counted in api.bodyFiles
}

// errStoreBody marks errors of writing a bodyFile, to distinguish them from connection errors.
var errStoreBody = errors.New("store a request's body")

func (f *bodyFile) Write(b []byte) (int, error) {
	n := int64(len(b))
	f.size += n
	total := f.api.bodyFiles.Add(n)
	if total > 4*f.api.MaxLargeBodies {
		return 0, errStoreBody
	}
	if f.api.CheckSpace != nil {
		if err := f.api.CheckSpace(total); err != nil {
			return 0, fmt.Errorf("%w: %w", errStoreBody, err)
		}
	}
	written, err := f.file.Write(b)
	if err != nil {
		err = fmt.Errorf("%w: %w", errStoreBody, err)
	}
	return written, err
}

// cannotStore returns the problem for a large body that this node could not store.
func (c *Call) cannotStore(err error) *problem.Problem {
	if err != errStoreBody { // errStoreBody alone means that too many large bodies arrive at once
		c.Server.Logger.Warn("could not receive a large request", "request", c.RequestID(), "err", err)
	}
	p := c.tooManyLarge()
	if errors.Is(err, fsm.ErrDiskFull) {
		p.Code = wire.CodeDiskFull
		p.Message = "This node is short of disk space. Nothing was queued; free some space there, or use another node."
	}
	return p
}

// ReserveMemory waits until size bytes of the memory for large bodies are free, and reserves them
// until ReleaseBody.
func (c *Call) ReserveMemory(size int64) *problem.Problem {
	if c.Server.largeBodies.Acquire(c.Context(), size) != nil {
		return c.tooManyLarge()
	}
	c.Reserved = size
	return nil
}

// ReleaseBody gives back the memory that the body reserved.
func (c *Call) ReleaseBody() {
	if c.Reserved > 0 {
		c.Server.largeBodies.Release(c.Reserved)
		c.Reserved = 0
	}
}

func (c *Call) tooManyLarge() *problem.Problem {
	return problem.New(wire.CodeBusy,
		"This node is handling too many large requests. Nothing was queued; try again, or send smaller parts.")
}

// bodyTooLarge names the option only if that has set the limit. Some routes have a lower one of their own.
func (c *Call) bodyTooLarge(limit int64) *problem.Problem {
	if limit == c.Server.MaxBody && limit != c.BodyLimit {
		return problem.Newf(wire.CodeTooLarge, "The body is too large. The limit is %d bytes (--max-body).", limit)
	}
	return problem.Newf(wire.CodeTooLarge, "The body is too large. The limit is %d bytes.", limit)
}

// errTooDeep means that arrays and objects in a body are nested more deeply than allowed.
var errTooDeep = errors.New("the JSON text is nested too deeply")

// decodeJSON returns the JSON value in a body as UTF-8, without the white space around it. It
// checks that the value is valid and nests at most depth levels.
func (c *Call) decodeJSON(body []byte, depth int) ([]byte, error) {
	if err := checkContentType(c.Request.Header.Get("Content-Type")); err != nil {
		return nil, err
	}
	text, err := textfile.Decode(body)
	if err != nil {
		return nil, fmt.Errorf("the body: %w", err)
	}
	if c.tooDeep(text, depth) {
		return nil, errTooDeep
	}
	if !json.Valid(text) {
		err := json.Unmarshal(text, new(json.RawMessage)) // for the reason
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			err = fmt.Errorf("%w (byte %d)", textfile.ErrorAt(text, syntax.Offset-1, err), syntax.Offset)
		}
		return nil, fmt.Errorf("the body is not valid JSON: %w", err)
	}
	return bytes.TrimSpace(text), nil
}

// contentTypeError means that the Content-Type header does not announce JSON.
type contentTypeError struct{ got string }

func (e *contentTypeError) Error() string {
	if e.got == "" {
		return "the request has no Content-Type header: send application/json"
	}
	return fmt.Sprintf("the Content-Type header is %q: send application/json", e.got)
}

// checkContentType accepts application/json and types that end in +json, in upper or lower case and
// with any parameters.
func checkContentType(header string) error {
	if header == "application/json" {
		return nil
	}
	t, _, err := mime.ParseMediaType(header)
	if err != nil { // an invalid parameter does not matter
		t, _, _ = strings.Cut(header, ";")
		t = strings.ToLower(strings.TrimSpace(t))
	}
	if t == "application/json" || strings.HasSuffix(t, "+json") {
		return nil
	}
	return &contentTypeError{got: header}
}

const (
	// uploadIdleTimeout is how long a client may take to send the next part of a file.
	uploadIdleTimeout = time.Minute
	// maxDiscard is how long a node receives the rest of a refused upload.
	maxDiscard = time.Minute
	// maxUpload is how long an upload may take in total.
	maxUpload = 24 * time.Hour
)

// BeginUpload returns the body of a request that may be very large. The handler may answer before it has
// read all of it.
func (c *Call) BeginUpload() io.Reader {
	c.ExtendDeadline(maxUpload)
	_ = http.NewResponseController(c.Writer).EnableFullDuplex() // without it, the answer only comes later
	c.uploading = true
	return &uploadReader{c}
}

// RefuseUpload returns err, and makes sure that the caller gets it without sending the body first.
func (c *Call) RefuseUpload(err error) error {
	if c.Request.Header.Get("Expect") == "" { // otherwise, the caller waits for the answer, and sends nothing
		c.BeginUpload()
	}
	return err
}

// discardUpload receives the rest of a refused upload, after the answer. Many clients read the
// answer only after they have sent everything. If the node closed the connection earlier, they
// would not see the reason.
func (c *Call) discardUpload() {
	control := http.NewResponseController(c.Writer)
	if control.Flush() == nil && control.SetReadDeadline(time.Now().Add(maxDiscard)) == nil {
		_, _ = io.Copy(io.Discard, c.Request.Body) // the client may hang up
	}
}

// uploadReader reads the body of an upload, and gives the client time to send each part.
type uploadReader struct{ c *Call }

func (u *uploadReader) Read(p []byte) (int, error) {
	err := http.NewResponseController(u.c.Writer).SetReadDeadline(time.Now().Add(uploadIdleTimeout))
	if err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := u.c.Request.Body.Read(p)
	if err != nil && err != io.EOF {
		err = errUploadCut
	}
	return n, err
}

// errUploadCut means that the client stopped sending.
var errUploadCut = (*cutError)(nil)

type cutError struct{}

func (*cutError) Code() string  { return wire.CodeBadRequest }
func (*cutError) Error() string { return bodyIncomplete.Message }
