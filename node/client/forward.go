package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"sync/atomic"

	"pytasks/httpapi/wire"
)

// Forward sends the request of another program to the cluster as one of this client, and writes the response to w. The
// caller must check that the program may do that. The request must be safe to repeat. Its body must fit into memory,
// unless it is chunked. Then the program must repeat the request if a node fails after the body has begun.
func (c *Client) Forward(w http.ResponseWriter, in *http.Request) {
	r := request{
		method: in.Method, path: in.URL.EscapedPath(), query: in.URL.Query(), contentType: in.Header.Get("Content-Type"),
		idempotent: true,
	}
	_, _ = fmt.Sscanf(in.Header.Get("Range"), "bytes=%d-", &r.from) // most requests have none
	var err error
	if in.ContentLength < 0 {
		r.stream = &singleUse{body: in.Body}
	} else if r.body, err = io.ReadAll(in.Body); err != nil {
		return
	}
	var resp *http.Response
	var final error
	tries, stop := context.WithCancel(in.Context())
	defer stop()
	err = c.tryNodes(tries, r, func(base string) (err error) {
		defer c.keepRenewing(tries, base)()
		if resp, err = c.open(tries, base, r); err != nil && r.stream != nil && r.stream.hasBegun.Load() {
			final = err
			stop()
		}
		return err
	})
	err = cmp.Or(final, err)
	if err != nil {
		refused, _ := errors.AsType[*APIError](err)
		refused = cmp.Or(refused, &APIError{Status: http.StatusBadGateway, Code: wire.CodeUnknown})
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(max(refused.Status, http.StatusBadRequest)) // a web page in place of the API has the status 200
		_ = json.NewEncoder(w).Encode(map[string]string{"code": refused.Code, "message": err.Error()})
		return
	}
	defer resp.Body.Close()
	maps.Copy(w.Header(), resp.Header)
	w.Header().Del("Pytasks-Holder") // the program must not ask that node directly
	w.WriteHeader(resp.StatusCode)
	if _, err := io.Copy(w, resp.Body); err != nil {
		panic(http.ErrAbortHandler) // closes the connection, so that the response does not look complete
	}
}

// singleUse is a body that can be sent only once.
type singleUse struct {
	body     io.Reader
	hasBegun atomic.Bool
}

func (s *singleUse) Read(p []byte) (int, error) {
	s.hasBegun.Store(true)
	return s.body.Read(p)
}
