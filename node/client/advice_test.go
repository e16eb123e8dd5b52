package client

import (
	"crypto/x509"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/node/client/clienttest"
)

func wantAdvice(t *testing.T, c *Client, want string) {
	t.Helper()
	c.RetryFor = 0
	_, err := c.Types(t.Context())
	if err == nil || !strings.Contains(err.Error(), want) ||
		strings.Contains(err.Error(), "upgrade") || strings.Contains(err.Error(), "is a node running") {
		t.Errorf("%s: got %v, want %q and no other advice", c.Addrs, err, want)
	}
}

func TestAdviceForTLS(t *testing.T) {
	secure := httptest.NewUnstartedServer(http.NotFoundHandler())
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer secure.Close()
	_, plain := clienttest.New(t)

	wantAdvice(t, clientWith(t, secure.URL, nil), "--ca")
	wantAdvice(t, clientWith(t, strings.Replace(secure.URL, "https", "http", 1), nil), "uses HTTPS")
	wantAdvice(t, clientWith(t, strings.Replace(plain, "http", "https", 1), nil), "does not use HTTPS")

	misnamed := clientWith(t, secure.URL, nil)
	config := secure.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	config.ServerName, config.RootCAs = "node.invalid", x509.NewCertPool()
	config.RootCAs.AddCert(secure.Certificate())
	misnamed.http.Transport.(*http.Transport).TLSClientConfig = config
	wantAdvice(t, misnamed, "a name that its certificate has")
}

func TestAdviceForProxies(t *testing.T) {
	for status, want := range map[int]string{
		200: "web page", 302: "web page", 403: "refused the request, not a node", 404: "not from a pytasks node",
		407: "wants a login", 413: "too large for a proxy", 502: "no answer from a node",
	} {
		proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Type", "text/html")
			if r.URL.Path != "/login" {
				w.Header().Set("Location", "/login")
				w.WriteHeader(status)
			}
			io.WriteString(w, "<html>Sign in</html>")
		}))
		wantAdvice(t, clientWith(t, proxy.URL, nil), want)
		if status == http.StatusProxyAuthRequired {
			wantAdvice(t, clientWith(t, "https://node.invalid", map[string]string{"PYTASKS_PROXY": proxy.URL}), want)
		}
		proxy.Close()
	}
	wantAdvice(t, clientWith(t, remoteNode, map[string]string{"PYTASKS_PROXY": clienttest.DeadAddr(t)}),
		"check PYTASKS_PROXY")
}
