package client

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync/atomic"

	"pytasks/httpapi/wire"
)

// Relay returns a handler that passes the requests of a browser on to a remembered cluster. It must listen at host, a
// loopback address. Like a node, it exchanges code once for a token. That token works only at the relay, which replaces
// it with the client's key. So the browser never has the key, and other users of this machine cannot use it.
func (c *Client) Relay(host, code string) http.Handler {
	session, isUsed := rand.Text(), new(atomic.Bool)
	has := func(r *http.Request, token string) bool {
		return subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) == 1
	}
	answer := func(w http.ResponseWriter, status int, body any) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_ = json.NewEncoder(w).Encode(body) // the browser may be gone
	}
	refuse := func(w http.ResponseWriter, status int, code, message string) {
		answer(w, status, map[string]string{"code": code, "message": message})
	}
	proxy := &httputil.ReverseProxy{
		Transport: c.http.Transport, FlushInterval: -1, ErrorLog: log.New(io.Discard, "", 0),
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "https", strings.TrimPrefix(c.Addrs[c.preferred.Load()], "https://")
			if has(r.In, session) {
				r.Out.Header.Set("Authorization", "Bearer "+c.credentials.token)
			}
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			if r.Context().Err() == nil {
				c.isSettled.Store(false) // the page tries again, and gets another node
			}
			refuse(w, http.StatusBadGateway, wire.CodeUnknown, c.unreachable(err).Error())
		},
	}
	const spent = "This link was already used. Run `pytasks dashboard` to get a new one."
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch isLogin := r.Method == http.MethodPost && r.URL.Path == "/token"; {
		case r.Host != host: // DNS rebinding
			refuse(w, http.StatusForbidden, wire.CodeForbidden, "Use the address http://"+host+".")
		case isLogin && has(r, session), isLogin && has(r, code) && !isUsed.Swap(true):
			answer(w, http.StatusOK, wire.Token{Token: session, Exp: "infinity"})
		case isLogin && has(r, code):
			refuse(w, http.StatusUnauthorized, wire.CodeCredentials, spent)
		case has(r, code) && isUsed.Load(): // for AwaitLogin
			refuse(w, http.StatusNotFound, wire.CodeNotFound, spent)
		case has(r, code):
			answer(w, http.StatusOK, wire.Code{Code: code})
		default:
			if err := c.settle(r.Context()); err != nil {
				refuse(w, http.StatusBadGateway, wire.CodeUnknown, err.Error())
				return
			}
			proxy.ServeHTTP(w, r)
		}
	})
}
