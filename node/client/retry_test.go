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

// roundTripper plays the nodes and their proxy in virtual time. It returns the status and the body. A body with the
// status 200 has JSON lines.
type roundTripper func(r *http.Request) (int, io.Reader)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) {
	status, body := f(r)
	resp := &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(body), Request: r}
	if status == http.StatusOK && r.Header.Get("Accept") == typeLines {
		resp.Header.Set("Content-Type", typeLines)
	}
	return resp, nil
}

func (f roundTripper) client(t *testing.T) *Client {
	c := newTestClient(t)
	c.http = &http.Client{Transport: f}
	return c
}

func text(s string) io.Reader { return strings.NewReader(s) }

// TestAwaitBehindProxy: after a proxy has ended one wait, the client asks for shorter ones.
func TestAwaitBehindProxy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const readTimeout = 12 * time.Second
		end, timeouts := time.Now().Add(5*time.Minute), 0
		c := roundTripper(func(r *http.Request) (int, io.Reader) {
			wait, _ := time.ParseDuration(r.URL.Query().Get("wait"))
			switch time.Sleep(min(wait, readTimeout)); {
			case wait > readTimeout:
				timeouts++
				return http.StatusGatewayTimeout, text("<html>")
			case time.Now().Before(end):
				return http.StatusAccepted, text(`{"status":"STARTED"}`)
			}
			return http.StatusOK, text(`{"status":"SUCCESS"}`)
		}).client(t)
		if _, err := c.Await(t.Context(), "a"); err != nil || timeouts != 1 {
			t.Errorf("got %v after %d timeouts, want the task after one", err, timeouts)
		}
	})
}

// TestBadGateway: reads are repeated for RetryFor. A write without a key is not, because it may have been done.
func TestBadGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		failures := 3
		c := roundTripper(func(*http.Request) (int, io.Reader) {
			if failures--; failures >= 0 {
				return http.StatusBadGateway, text("<html>")
			}
			return http.StatusOK, text("{}")
		}).client(t)
		if _, err := c.Types(t.Context()); err != nil {
			t.Errorf("read: got %v, want the fourth response", err)
		}
		failures = 1
		if _, err := c.Submit(t.Context(), &Submission{}, ""); err == nil || !strings.Contains(err.Error(), "may have carried out") {
			t.Errorf("write: got %v, want an unknown outcome", err)
		}
		failures = 1000
		if _, err := c.InstallFrom(t.Context(), PackSource{}); err == nil || failures < 950 {
			t.Errorf("all nodes are down: got %v after %d requests, want an error after RetryFor", err, 1000-failures)
		}
	})
}

// TestInstallBehindProxy: a proxy ends each request after 30 s, in several ways, and the client still gets the outcome.
func TestInstallBehindProxy(t *testing.T) {
	for last, want := range map[string]string{
		`{"name":"p"}`: "", `{"status":422,"code":"bad_pack","message":"no such requirement"}`: "no such requirement",
	} {
		synctest.Test(t, func(t *testing.T) {
			requests := 0
			c := roundTripper(func(*http.Request) (int, io.Reader) {
				time.Sleep(30 * time.Second)
				switch requests++; requests {
				case 1:
					return http.StatusGatewayTimeout, text("")
				case 2:
					return http.StatusOK, iotest.ErrReader(io.ErrUnexpectedEOF)
				case 3:
					return http.StatusOK, text("\n\n")
				}
				return http.StatusOK, text("\n\n" + last + "\n")
			}).client(t)
			p, err := c.InstallArchive(t.Context(), []byte("PK"), "application/zip", nil, nil)
			refused, _ := errors.AsType[*APIError](err)
			if want == "" && (err != nil || p.Name != "p") || want != "" && (refused == nil || refused.Status != 422 || refused.Message != want) {
				t.Errorf("got %v, %v; want %s", p, err, last)
			}
		})
	}
}

// TestFollowLogResumes ends the connection in every way, and wants each byte once.
func TestFollowLogResumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refusals := 2
		c := roundTripper(func(r *http.Request) (int, io.Reader) {
			switch r.URL.Query().Get("after") {
			case "": // in the middle of a line
				return 200, io.MultiReader(text("\n"+`{"after":"1","text":"one "}`+"\n"+`{"after":"2","te`), iotest.ErrReader(io.ErrUnexpectedEOF))
			case "1": // properly, but without the last line
				return 200, text(`{"after":"2","base64":"/w=="}` + "\n")
			case "2": // in silence
				return 200, io.MultiReader(text(`{"after":"3","text":" three"}`+"\n"), readerFunc(func([]byte) (int, error) {
					<-r.Context().Done()
					return 0, r.Context().Err()
				}))
			}
			if refusals--; refusals >= 0 {
				return http.StatusBadGateway, text("")
			}
			return 200, text(`{"after":"4","text":" four"}` + "\n" + `{"end":true}` + "\n")
		}).client(t)
		var got strings.Builder
		if err := c.Log(t.Context(), "a", true, &got); err != nil || got.String() != "one \xff three four" {
			t.Errorf("got %q, %v", got.String(), err)
		}

		c = roundTripper(func(*http.Request) (int, io.Reader) { return 200, text("") }).client(t)
		if err := c.Log(t.Context(), "a", true, &got); err == nil {
			t.Error("got no error for a log that never arrives")
		}
	})
}

// TestLongInstall: the node decides how long an install may take, as long as it shows that it is alive.
func TestLongInstall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := roundTripper(func(r *http.Request) (int, io.Reader) {
			body, w := io.Pipe()
			go func() {
				for range 120 {
					time.Sleep(time.Minute)
					io.WriteString(w, "\n")
				}
				io.WriteString(w, `{"name":"shop"}`)
				w.CloseWithError(r.Context().Err())
			}()
			return http.StatusOK, body
		}).client(t)
		if p, err := c.InstallFrom(t.Context(), PackSource{}); err != nil || p.Name != "shop" {
			t.Errorf("got %v, %v, want the pack after two hours", p, err)
		}
	})
}
