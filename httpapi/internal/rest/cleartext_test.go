package rest_test

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
)

func TestRequireTLS(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) {
		o.RequireTLS, o.TrustedProxies = true, []netip.Prefix{netip.MustParsePrefix("10.0.0.9/32")}
	})
	refuses := func(method, url, from string, headers ...string) bool {
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, &net.TCPAddr{IP: net.ParseIP("10.0.0.1"), Port: 8080})
		r := httptest.NewRequestWithContext(ctx, method, url, nil)
		r.RemoteAddr = net.JoinHostPort(from, "5000")
		r.SetBasicAuth("ann", "a password")
		for i := 0; i < len(headers); i += 2 {
			r.Header.Set(headers[i], headers[i+1])
		}
		w := apitest.Serve(s, r)
		return w.Code == http.StatusForbidden && strings.Contains(w.Body.String(), wire.CodeTLSRequired)
	}
	for _, rt := range s.Routes() {
		name := rt.Method + " " + rt.Pattern
		want := name != "GET /ping" && name != "GET /livez" && name != "GET /readyz" && name != "GET /authority"
		if got := refuses(rt.Method, "http://10.0.0.1"+pathOf(rt), "10.0.0.2"); got != want {
			t.Errorf("%s: refused is %v, want %v", name, got, want)
		}
	}
	if got := s.Logins(t, "wrong"); got != 0 {
		t.Errorf("the node has checked %v passwords, want none", got)
	}
	for _, c := range []struct {
		what, scheme, from string
		headers            []string
		want               bool
	}{
		{"TLS", "https", "10.0.0.2", nil, false},
		{"loopback", "http", "::1", nil, false},
		{"the node's own address", "http", "10.0.0.1", nil, false},
		{"a forged address", "http", "10.0.0.2", []string{"X-Forwarded-For", "127.0.0.1", "X-Forwarded-Proto", "https"}, true},
		{"clear text from a proxy", "http", "10.0.0.9", []string{"X-Forwarded-For", "127.0.0.1", "X-Forwarded-Proto", "https"}, true},
		{"TLS from a proxy", "https", "10.0.0.9", []string{"X-Forwarded-Proto", "https"}, false},
		{"TLS to a proxy on this machine", "http", "127.0.0.1", []string{"X-Forwarded-Proto", "https"}, false},
		{"clear text to a proxy", "https", "10.0.0.9", []string{"X-Forwarded-Proto", "HTTP, https"}, true},
	} {
		if got := refuses("GET", c.scheme+"://10.0.0.1/whoami", c.from, c.headers...); got != c.want {
			t.Errorf("%s: refused is %v, want %v", c.what, got, c.want)
		}
	}
}
