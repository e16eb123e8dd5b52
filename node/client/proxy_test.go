package client

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"pytasks/node/client/clienttest"
)

const remoteNode = "http://node.invalid:8080"

// clientWith returns a client with these variables, which can connect only to this machine.
func clientWith(t *testing.T, addr string, env map[string]string) *Client {
	t.Helper()
	c, err := New(Options{Addrs: []string{addr}, Getenv: func(name string) string { return env[name] }})
	if err != nil {
		t.Fatal(err)
	}
	c.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if !strings.HasPrefix(addr, "127.0.0.1:") {
			return nil, &net.OpError{Op: "dial", Net: network, Err: errors.New("no route")}
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	t.Cleanup(c.http.CloseIdleConnections)
	return c
}

func TestProxy(t *testing.T) {
	var seen atomic.Value
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		seen.Store(r.Method + " " + r.RequestURI + " " + r.Header.Get("Proxy-Authorization"))
		if r.Method == http.MethodConnect {
			w.WriteHeader(http.StatusForbidden)
		}
		io.WriteString(w, "{}")
	}))
	defer proxy.Close()
	_, local := clienttest.New(t)
	withLogin := "ann:s3cret@" + proxy.Listener.Addr().String()
	for _, tt := range []struct{ addr, variable, value, wantSeen, wantErr string }{
		{remoteNode, "PYTASKS_PROXY", withLogin, "GET " + remoteNode + "/tasks Basic YW5uOnMzY3JldA==", ""},
		{"https://node.invalid", "PYTASKS_PROXY", proxy.URL, "CONNECT node.invalid:443 ", "through the proxy 127.0.0.1:"},
		{local, "PYTASKS_PROXY", proxy.URL, "", ""},
		{remoteNode, "PYTASKS_PROXY", strings.Replace(clienttest.DeadAddr(t), "//", "//ann:s3cret@", 1), "", "in PYTASKS_PROXY"},
		{remoteNode, "http_proxy", proxy.URL, "", `set PYTASKS_PROXY="$http_proxy"`},
	} {
		seen.Store("")
		_, err := clientWith(t, tt.addr, map[string]string{tt.variable: tt.value}).Types(t.Context())
		if seen.Load() != tt.wantSeen || (err == nil) != (tt.wantErr == "") ||
			err != nil && (!strings.Contains(err.Error(), tt.wantErr) || strings.Contains(err.Error(), "s3cret")) {
			t.Errorf("%+v: the proxy saw %q, and the error is %v", tt, seen.Load(), err)
		}
	}

	_, err := clientWith(t, clienttest.DeadAddr(t), map[string]string{"HTTPS_PROXY": proxy.URL}).Types(t.Context())
	if err == nil || strings.Contains(err.Error(), "PROXY") {
		t.Errorf("a node on this machine is down: got %v, want no word about proxies", err)
	}
	for _, bad := range []string{"socks5://ann:s3cret@host", "http://", "http://ann:s3cret@host:port", "host/proxy.pac"} {
		_, err := New(Options{Getenv: func(string) string { return bad }})
		if err == nil || !strings.Contains(err.Error(), "PYTASKS_PROXY") || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s: got %v, want an error without the password", bad, err)
		}
	}
}
