package rest

import (
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"pytasks/httpapi/wire"

	"pytasks/httpapi/internal/problem"
)

// This file finds out where a request comes from: which machine, which proxy and which web page.

// clientIP returns the IP address that a request came from.
func clientIP(r *http.Request) string {
	host, _, err := net.SplitHostPort(r.RemoteAddr)
	if err != nil {
		return r.RemoteAddr
	}
	return host
}

// IsLocal reports whether a request comes directly from a program on this machine. Requests through
// a proxy, or from another site's page in a browser, are not local.
func IsLocal(r *http.Request) bool {
	ip := net.ParseIP(clientIP(r))
	origin := r.Header.Get("Origin")
	return ip != nil && ip.IsLoopback() && !forwarded(r) &&
		(origin == "" || sameHost(origin, r.Host)) && isIPOrLocalhost(r.Host)
}

// forwarded reports whether a proxy sent the request, so that the client may be on another machine.
func forwarded(r *http.Request) bool {
	for _, name := range [...]string{"Forwarded", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-Ip", "Via"} {
		if r.Header.Get(name) != "" {
			return true
		}
	}
	return r.ProtoMajor == 1 && r.ProtoMinor == 0 // nginx's default towards the servers behind it
}

// resolveProxies replaces the address of a trusted proxy with that of its client, for the audit log
// and the limits on logins and requests.
func (a *Server) resolveProxies(next http.Handler) http.Handler {
	if len(a.TrustedProxies) == 0 {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if ip := a.clientBehind(clientIP(r), r.Header.Values("X-Forwarded-For")); ip != "" {
			r.RemoteAddr = net.JoinHostPort(ip, "0")
		}
		next.ServeHTTP(w, r)
	})
}

// clientBehind returns the address of the client behind addr, or "" if addr is not a trusted proxy.
// Each proxy appends the address of its own client to X-Forwarded-For. So clientBehind reads the
// list backwards, up to the first address that is not a trusted proxy. Everything before that could
// be forged.
func (a *Server) clientBehind(addr string, forwardedFor []string) (client string) {
	trusted := func(ip netip.Addr) bool {
		return slices.ContainsFunc(a.TrustedProxies, func(p netip.Prefix) bool { return p.Contains(ip) })
	}
	ip, ok := parseIP(addr)
	hops := strings.Split(strings.Join(forwardedFor, ","), ",")
	for ok && trusted(ip) && len(hops) > 0 {
		last := len(hops) - 1
		if ip, ok = parseIP(strings.TrimSpace(hops[last])); ok {
			client = ip.String()
		}
		hops = hops[:last]
	}
	return client
}

// parseIP parses an IP address. Some proxies write it with a port.
func parseIP(text string) (netip.Addr, bool) {
	if withPort, err := netip.ParseAddrPort(text); err == nil {
		return withPort.Addr().Unmap().WithZone(""), true
	}
	ip, err := netip.ParseAddr(strings.Trim(text, "[]"))
	return ip.Unmap().WithZone(""), err == nil
}

// refuseCrossSite refuses a request without a token that may come from another site's page in a
// user's browser. Such a page can point its own domain at a node's address (DNS rebinding). Its
// Origin then matches Host, but Host is still the site's domain.
func (c *Call) refuseCrossSite() *problem.Problem {
	origin := c.Request.Header.Get("Origin")
	switch {
	case c.Entrance != nil && !c.Entrance.isInvited(): // that node has checked it
	case !c.anonymous().Submits: // the caller needs a token anyway, and the answer says so
	case origin != "" && c.Server.cors.allows(origin): // under any Host
	case origin != "" && !sameHost(origin, c.Request.Host):
		return problem.Forbidden("Pages from " + origin + " may not use this node. Start the nodes with --cors-origin " +
			origin + " to allow them.")
	case !c.Server.isOwnHost(c.Request.Host):
		return problem.Forbidden("Requests without a token must be sent to an IP address of this node, not to the name " +
			c.Request.Host + ". If this is the nodes' name, start them with --cors-origin http://" + c.Request.Host + ".")
	}
	return nil
}

// isOwnHost reports whether a Host header is a name of this node, and cannot be another site's
// domain.
func (a *Server) isOwnHost(hostport string) bool {
	host := hostName(hostport)
	return isIPOrLocalhost(hostport) || !a.LoopbackOnly && isPrivateName(host) || a.cors.allowsHost(host)
}

// isPrivateName reports whether a host name cannot be registered on the Internet, because it is a
// single word or in a reserved domain.
func isPrivateName(host string) bool {
	dot := strings.LastIndexByte(host, '.')
	return dot < 0 || slices.Contains([]string{"internal", "local", "localhost", "svc"}, strings.ToLower(host[dot+1:]))
}

func sameHost(origin, host string) bool {
	u, err := url.Parse(origin)
	return err == nil && u.Host == host
}

func isIPOrLocalhost(hostport string) bool {
	host := hostName(hostport)
	return host == "localhost" || net.ParseIP(host) != nil
}

// hostName returns a Host header without its port.
func hostName(hostport string) string {
	host := hostport
	if h, _, err := net.SplitHostPort(hostport); err == nil {
		host = h
	}
	return strings.Trim(host, "[]")
}

// cors allows web pages of other origins to use the API. It compares origins exactly, and never
// allows credentials.
type cors struct {
	any     bool
	origins []string
}

func newCORS(origins []string) *cors {
	c := &cors{any: slices.Contains(origins, "*")}
	for _, o := range origins {
		if o = strings.TrimSpace(o); o != "" {
			c.origins = append(c.origins, o)
		}
	}
	return c
}

// wrap sets the CORS headers on every answer of next, including errors.
func (c *cors) wrap(next http.Handler) http.Handler {
	if len(c.origins) == 0 {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		if c.setOrigin(h, r.Header.Get("Origin")) && r.Method == http.MethodOptions {
			allowPreflight(h, r)
		}
		next.ServeHTTP(w, r)
	})
}

// setOrigin sets the headers for a request from origin, or "" if it has none, and reports whether
// origin is allowed.
func (c *cors) setOrigin(h http.Header, origin string) bool {
	switch {
	case origin == "" && c.any:
		h["Access-Control-Allow-Origin"] = []string{"*"}
	case origin == "" && len(c.origins) == 1:
		h["Access-Control-Allow-Origin"] = c.origins
	default:
		h["Vary"] = []string{"Origin"}
		if !c.allows(origin) {
			return false
		}
		h["Access-Control-Allow-Origin"] = []string{origin}
	}
	h["Access-Control-Expose-Headers"] = []string{"Location, Retry-After, " + wire.StaleHeader + ", " + wire.ValuesHeader}
	return true
}

// allows reports whether pages of an origin may use the API.
func (c *cors) allows(origin string) bool { return c.any || slices.Contains(c.origins, origin) }

// allowsHost reports whether host belongs to an origin whose pages may use the API.
func (c *cors) allowsHost(host string) bool {
	return c.any || slices.ContainsFunc(c.origins, func(origin string) bool {
		u, err := url.Parse(origin)
		return err == nil && strings.EqualFold(u.Hostname(), host)
	})
}

// allowPreflight answers the request that a browser sends to ask whether a page's request is
// allowed. It allows all methods and headers.
func allowPreflight(h http.Header, r *http.Request) {
	if r.Header.Get("Access-Control-Request-Method") == "" {
		return
	}
	h["Access-Control-Allow-Methods"] = []string{"DELETE, GET, HEAD, OPTIONS, POST, PUT"}
	var names []string
	for _, name := range strings.Split(r.Header.Get("Access-Control-Request-Headers"), ",") {
		if name = strings.TrimSpace(name); name != "" {
			names = append(names, name)
		}
	}
	if names != nil {
		slices.Sort(names)
		h["Access-Control-Allow-Headers"] = []string{strings.Join(names, ", ")}
	}
}
