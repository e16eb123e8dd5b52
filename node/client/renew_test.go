package client

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

const tokenLifetime = time.Minute

// expiringNode is a node in virtual time that ends requests when their token expires. Its only task prints a
// line each second, and finishes after several lifetimes of a token.
type expiringNode struct {
	began    time.Time
	renews   bool
	instant  bool // it answers waits at once
	requests atomic.Int32
}

const taskSeconds = 200

func (n *expiringNode) token() string {
	token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.RegisteredClaims{
		IssuedAt: jwt.NewNumericDate(time.Now()), ExpiresAt: jwt.NewNumericDate(time.Now().Add(tokenLifetime)),
	}).SignedString([]byte("key"))
	return token
}

func linesUpTo(n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintln(&text, "line", i)
	}
	return text.String()
}

func (n *expiringNode) RoundTrip(r *http.Request) (*http.Response, error) {
	n.requests.Add(1)
	_, expiry, _ := lifetimeOf(strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer "))
	answer := func(status int, body io.Reader) (*http.Response, error) {
		return &http.Response{StatusCode: status, Body: io.NopCloser(body), Request: r}, nil
	}
	end := n.began.Add(taskSeconds * time.Second)
	if wait, err := time.ParseDuration(r.URL.Query().Get("wait")); err == nil && !n.instant {
		time.Sleep(min(wait+tokenLifetime/8, time.Until(expiry), time.Until(end)))
	}
	// slowly sends a text from a byte on, a line each second, until the token expires.
	slowly := func(from int) io.Reader {
		return readerFunc(func(p []byte) (int, error) {
			for {
				text := linesUpTo(min(int(time.Since(n.began).Seconds()), taskSeconds))
				switch {
				case !time.Now().Before(expiry):
					return 0, io.ErrUnexpectedEOF
				case from < len(text):
					size := copy(p, text[from:])
					from += size
					return size, nil
				case !time.Now().Before(end):
					return 0, io.EOF
				}
				time.Sleep(time.Second)
			}
		})
	}
	from := 0
	switch _, noRange := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &from); {
	case !time.Now().Before(expiry):
		return answer(401, strings.NewReader(`{"code":"token_expired","message":"It has expired."}`))
	case r.URL.Path == "/token" && !n.renews:
		return answer(403, strings.NewReader(`{"code":"forbidden"}`))
	case r.URL.Path == "/token":
		return answer(200, strings.NewReader(`{"token":"`+n.token()+`"}`))
	case noRange == nil:
		return answer(206, slowly(from))
	case r.URL.Path == "/file" || r.URL.Query().Has("follow"):
		return answer(200, slowly(0))
	case strings.HasSuffix(r.URL.Path, "/logs"):
		return answer(200, strings.NewReader(linesUpTo(int(time.Since(n.began).Seconds()))))
	case time.Now().Before(end):
		return answer(202, strings.NewReader(`{"status":"STARTED"}`))
	}
	return answer(200, strings.NewReader(`{"status":"SUCCESS","result":`+fmt.Sprintf("%q", linesUpTo(taskSeconds))+`}`))
}

func (n *expiringNode) client(t *testing.T) *Client {
	n.began = time.Now()
	c, err := New(Options{Token: n.token(), Getenv: func(string) string { return "" }})
	if err != nil {
		t.Fatal(err)
	}
	c.http = &http.Client{Transport: n}
	return c
}

// TestOutlastsToken checks that long requests continue with a renewed token, and say why they end without one.
func TestOutlastsToken(t *testing.T) {
	for name, read := range map[string]func(context.Context, *Client) (string, error){
		"wait": func(ctx context.Context, c *Client) (string, error) {
			if _, err := c.Await(ctx, "a"); err != nil {
				return "", err
			}
			return linesUpTo(taskSeconds), nil
		},
		"log": func(ctx context.Context, c *Client) (string, error) {
			var log strings.Builder
			err := c.Log(ctx, "a", true, &log)
			return log.String(), err
		},
		"download": func(ctx context.Context, c *Client) (string, error) {
			path, err := c.Download(ctx, File{URL: "/file"}, t.TempDir())
			text, _ := os.ReadFile(path)
			return string(text), err
		},
	} {
		for _, renews := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				got, err := read(t.Context(), (&expiringNode{renews: renews}).client(t))
				if renews && (err != nil || got != linesUpTo(taskSeconds)) {
					t.Errorf("%s: got %v and %q, want each line once", name, err, got)
				}
				if !renews && (err == nil || !strings.Contains(err.Error(), "It has expired.")) {
					t.Errorf("%s without renewal: got %v, want the node's reason", name, err)
				}
			})
		}
	}
}

// TestAwaitPauses checks that a client does not flood a node that answers waits at once.
func TestAwaitPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &expiringNode{renews: true, instant: true}
		if _, err := n.client(t).Await(t.Context(), "a"); err != nil || n.requests.Load() > 5*taskSeconds {
			t.Errorf("got %v after %d requests in %d s", err, n.requests.Load(), taskSeconds)
		}
	})
}

// TestLogMovedOn checks that a log continues at the right place if the node has left out its middle since.
func TestLogMovedOn(t *testing.T) {
	all := linesUpTo(1000)
	seen, shortened := all[:5000], all[:100]+"[omitted]\n"+all[3000:]
	var got bytes.Buffer
	log := &logCopy{w: &got}
	if err := log.copy(io.MultiReader(strings.NewReader(seen), iotest.ErrReader(io.ErrUnexpectedEOF))); err == nil {
		t.Fatal("the first response did not break off")
	}
	log.repeated = len(shortened) - 50
	if err := log.copy(strings.NewReader(shortened)); err != nil || got.String() != all {
		t.Errorf("got %v and %d bytes, want the %d of the log", err, got.Len(), len(all))
	}
}

// TestLargeBodyAsksFirst checks that a body which the node refuses is not sent, and that the error has the limit.
func TestLargeBodyAsksFirst(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusRequestEntityTooLarge)
		fmt.Fprint(w, `{"message":"The limit is 5 bytes."}`)
	}))
	defer node.Close()
	c, _ := New(Options{Addrs: []string{node.URL}})
	c.http.Transport.(*http.Transport).ExpectContinueTimeout *= 100 // in case the machine is busy
	var sent atomic.Int64
	_, err := c.InstallArchive(t.Context(), make([]byte, 2*largeBody), "", nil, func(n int) { sent.Store(int64(n)) })
	if err == nil || err.Error() != "The limit is 5 bytes." || sent.Load() != 0 {
		t.Errorf("got %v after %d bytes, want the limit after none", err, sent.Load())
	}
}

// TestMessagesHaveNoSecrets checks errors and links for tokens, and for passwords in addresses.
func TestMessagesHaveNoSecrets(t *testing.T) {
	var password string
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, password, _ = r.BasicAuth()
		w.WriteHeader(http.StatusBadGateway)
	}))
	defer node.Close()
	withLogin := strings.Replace(node.URL, "//", "//ann:s3cret@", 1)
	for _, o := range []Options{
		{Token: "s3cret\ns3cret"},
		{Addrs: []string{"ftp://ann:s3cret@host"}},
		{Addrs: []string{"http://ann:s3cret/x@host"}},
		{Addrs: []string{"http://host?token=s3cret"}},
		{Addrs: []string{withLogin}},
	} {
		c, err := New(o)
		page := ""
		if err == nil {
			c.RetryFor = 0
			page = c.TaskPage("a")
			_, err = c.Task(t.Context(), "a", 0)
		}
		if err == nil || strings.Contains(err.Error()+page, "s3cret") {
			t.Errorf("%+v: got %v and the link %q, want an error without the secret", o, err, page)
		}
	}
	if password != "s3cret" {
		t.Errorf("a proxy got the password %q, want the one in the address", password)
	}
}
