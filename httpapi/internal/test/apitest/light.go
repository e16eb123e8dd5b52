package apitest

import (
	"cmp"
	"context"
	"io"
	"iter"
	"net/http"
	"os"
	"slices"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/rest"
)

// newAPI returns the API. If LIGHT_NODES is set, it is that of a light node, in front of a second API with the
// same fakes.
func newAPI(o httpapi.Options) http.Handler {
	if os.Getenv("LIGHT_NODES") != "" {
		voter := o
		voter.Registry, voter.LocalToken, voter.Anonymous = prometheus.NewRegistry(), "", ""
		voter.Upstream = upstream{}
		o.Upstream, o.Node = upstream{httpapi.ForLightNodes(httpapi.New(voter))}, "n1"
		o.OnStop = func(f func()) func() bool { return context.AfterFunc(context.Background(), f) }
	}
	return httpapi.New(o)
}

// Tunnel returns the handler for the requests that the invited node with this id passes on to s.
func (s *Setup) Tunnel(id string, state rest.Attempts) http.Handler {
	passed := httpapi.ForLightNodes(s.Raw)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		passed.ServeHTTP(w, r.WithContext(httpapi.FromInvitedNode(r.Context(), id, state)))
	})
}

// Through returns an Upstream that calls a handler. For nil, it is that of a node with the log.
func Through(voter http.Handler) httpapi.Upstream { return upstream{voter} }

// upstream calls a handler without a network, so that it also works in virtual time.
type upstream struct{ voter http.Handler }

func (u upstream) IsLight() bool { return u.voter != nil }

func (upstream) Applied() uint64 { return 0 }

func (upstream) Nodes() iter.Seq[string] { return slices.Values([]string{"voter"}) }

func (u upstream) RoundTrip(r *http.Request) (*http.Response, error) {
	from, to := io.Pipe()
	ctx, cancel := context.WithCancel(r.Context())
	w := &pipedAnswer{header: http.Header{}, to: to, began: make(chan struct{}), ended: make(chan struct{})}
	go func() {
		defer close(w.ended)
		defer func() {
			if recover() != nil { // the router passes on only http.ErrAbortHandler
				to.CloseWithError(io.ErrUnexpectedEOF)
			}
			w.WriteHeader(http.StatusOK)
			to.CloseWithError(ctx.Err())
		}()
		u.voter.ServeHTTP(w, r.WithContext(ctx))
	}()
	<-w.began
	w.answer.Body = answerBody{from, func() { cancel(); from.Close(); <-w.ended }}
	return &w.answer, nil
}

type answerBody struct {
	io.Reader
	close func()
}

func (b answerBody) Close() error {
	b.close()
	return nil
}

// pipedAnswer is an http.ResponseWriter whose answer can be read while it is written.
type pipedAnswer struct {
	header       http.Header
	to           io.Writer
	answer       http.Response
	began, ended chan struct{}
}

func (w *pipedAnswer) Header() http.Header { return w.header }

func (w *pipedAnswer) WriteHeader(status int) {
	select {
	case <-w.began:
	default:
		length, _ := strconv.ParseInt(cmp.Or(w.header.Get("Content-Length"), "-1"), 10, 64)
		w.answer = http.Response{StatusCode: status, Header: w.header.Clone(), ContentLength: length}
		close(w.began)
	}
}

func (w *pipedAnswer) Write(b []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	return w.to.Write(b)
}
