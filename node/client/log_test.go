package client

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"
)

// mixedNodes plays nodes of several releases, by host name. A node without a function is down.
type mixedNodes map[string]func(r *http.Request) (status int, contentType string, body io.Reader)

func (m mixedNodes) RoundTrip(r *http.Request) (*http.Response, error) {
	node := m[r.URL.Host]
	if node == nil {
		return nil, errors.New("connection refused")
	}
	status, contentType, body := node(r)
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	header := http.Header{"Content-Type": {contentType}}
	return &http.Response{StatusCode: status, Header: header, Body: io.NopCloser(body), Request: r}, nil
}

func (m mixedNodes) wantLog(t *testing.T, want string, addrs ...string) {
	t.Helper()
	c := newTestClient(t, addrs...)
	c.http = &http.Client{Transport: m}
	var got strings.Builder
	if err := c.Log(t.Context(), "a", true, &got); err != nil || got.String() != want {
		t.Errorf("%s: got %q, %v; want %q", addrs, got.String(), err, want)
	}
}

func cutOff(s string) io.Reader {
	return io.MultiReader(text(s), iotest.ErrReader(io.ErrUnexpectedEOF))
}

// TestFollowLogDuringUpgrade: the node that sends a log stops, and the next one does not know positions.
func TestFollowLogDuringUpgrade(t *testing.T) {
	for last, want := range map[string]string{"new": "one new", "down": "one two three", "proxy": "one two three"} {
		synctest.Test(t, func(t *testing.T) {
			sofar := "one "
			nodes := mixedNodes{
				"new": func(*http.Request) (int, string, io.Reader) {
					return 200, typeLines, text(`{"after":"2","text":"new"}` + "\n" + `{"end":true}` + "\n")
				},
				"proxy": func(*http.Request) (int, string, io.Reader) { return 502, "text/html", text("") },
				"old": func(r *http.Request) (int, string, io.Reader) {
					switch query := r.URL.Query(); {
					case query.Has("after"):
						return 400, "application/json", text(`{"message":"unknown query parameter \"after\""}`)
					case !query.Has("follow"):
						return 200, "text/plain", text(sofar)
					case sofar == "one ":
						sofar = "one two "
						return 200, "text/plain", cutOff(sofar)
					}
					return 200, "text/plain", text("one two three")
				},
			}
			nodes["first"] = func(*http.Request) (int, string, io.Reader) {
				delete(nodes, "first")
				return 200, typeLines, cutOff(`{"after":"1","text":"one "}` + "\n")
			}
			nodes.wantLog(t, want, "first", "old", last)
		})
	}
}

// TestFollowSilentLogAtOldNode: such a node sends no header until the task prints. The last address does not work.
func TestFollowSilentLogAtOldNode(t *testing.T) {
	for _, last := range []string{"down", "proxy"} {
		synctest.Test(t, func(t *testing.T) {
			prints := time.Now().Add(100 * time.Second)
			mixedNodes{
				"proxy": func(*http.Request) (int, string, io.Reader) { return 502, "text/html", text("") },
				"old": func(r *http.Request) (int, string, io.Reader) {
					_ = Pause(r.Context(), time.Until(prints))
					return 200, "text/plain", text("late")
				},
			}.wantLog(t, "late", "old", last)
		})
	}
}
