package rest

import (
	"net"
	"net/http"
	"strings"

	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/wire"
)

// AuthorityPath is the route that returns the certificate of the cluster's authority.
const AuthorityPath = "/authority"

// isProbe reports whether a path is a health check, which is about this process and needs no token.
func isProbe(path string) bool { return path == "/ping" || path == "/livez" || path == "/readyz" }

// allowsClearText reports whether a route works without TLS in spite of Options.RequireTLS.
func allowsClearText(method, path string) bool {
	return (method == http.MethodGet || method == http.MethodHead) && (isProbe(path) || path == AuthorityPath)
}

// requireTLS refuses requests that have crossed a network in clear text. It must see the address of the
// connection, and not that of a proxy's client: a token from a trusted proxy can be read like any other.
func (a *Server) requireTLS(next http.Handler) http.Handler {
	if !a.RequireTLS {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A forged header can only get its sender refused, so it need not come from a trusted proxy.
		first, _, _ := strings.Cut(r.Header.Get("X-Forwarded-Proto"), ",")
		isSafe := (r.TLS != nil || isSameMachine(r)) && !strings.EqualFold(strings.TrimSpace(first), "http")
		if isSafe || allowsClearText(r.Method, r.URL.Path) {
			next.ServeHTTP(w, r)
			return
		}
		p := problem.New(wire.CodeTLSRequired,
			"This node accepts only HTTPS from other machines (--require-tls). Use https:// in its address.")
		p.Detail = "Others may have read a token or password in this request. " +
			"GET /authority returns the certificate of the cluster's own authority."
		(&Call{Server: a, Writer: w, Request: r}).Refuse(p)
	})
}

// isSameMachine reports whether the connection of a request begins on this machine. A program that connects
// to one of its machine's addresses has that address itself.
func isSameMachine(r *http.Request) bool {
	from, ok := parseIP(r.RemoteAddr)
	own, known := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	if !ok || !known || from.IsLoopback() {
		return from.IsLoopback()
	}
	to, _ := parseIP(own.String())
	return from == to
}
