package client

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"strings"
)

// This file says what to do if TLS or a proxy is between the client and a node, and fails.

const proxyLogin = "the proxy wants a login: set PYTASKS_PROXY to http://USER:PASSWORD@HOST:PORT"

// wantsHTTPS matches what the HTTPS servers of Go, nginx and Apache answer to plain HTTP.
var wantsHTTPS = regexp.MustCompile(`HTTP request (to an|was sent to) HTTPS|plain HTTP to an SSL`)

// connectionAdvice returns the remedy for an error of TLS or of a proxy, or "".
func connectionAdvice(err error) string {
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case errors.Is(err, http.ErrSchemeMismatch):
		return "it does not use HTTPS: write its address with http://"
	case errors.As(err, new(x509.HostnameError)):
		return "use a name that its certificate has in --addr, or add this name to the certificate"
	case isInvalid && invalid.Reason == x509.Expired:
		return "renew its certificate, or correct the clock of this machine"
	case errors.As(err, new(*tls.CertificateVerificationError)), errors.As(err, new(x509.UnknownAuthorityError)):
		return "pass the CA certificate of the cluster with --ca"
	case !errors.As(err, new(*proxyError)):
		return ""
	case strings.Contains(err.Error(), http.StatusText(http.StatusProxyAuthRequired)): // the answer to CONNECT
		return proxyLogin
	}
	return "check PYTASKS_PROXY, and that the proxy allows this address"
}

// isWebPage reports whether a request has got a page, such as a proxy's login, in place of its
// answer. Only a user's file can be HTML.
func isWebPage(r request, resp *http.Response) bool {
	return resp.StatusCode < http.StatusMultipleChoices && !strings.Contains(r.path, "/files/") &&
		strings.HasPrefix(resp.Header.Get("Content-Type"), "text/html")
}

// explainForeign returns the message for a response that is not from a node.
func (e *APIError) explainForeign() string {
	advice := "that response is not from a pytasks node; check the port and path in --addr, and your proxy's routes"
	switch {
	case wantsHTTPS.MatchString(e.body):
		return fmt.Sprintf("%s uses HTTPS: write --addr https://%s", e.Addr, strings.TrimPrefix(e.Addr, "http://"))
	case e.Status == http.StatusProxyAuthRequired:
		return proxyLogin
	case e.Status < http.StatusBadRequest:
		advice = "it shows a web page, such as a login, instead of the API; " +
			"set --addr to a node, or to a proxy that passes requests on without a login of its own"
	case isRefusal(e):
		advice = "a proxy or firewall has refused the request, not a node; " +
			"let it pass this request, with its header Authorization"
	case e.Status == http.StatusRequestEntityTooLarge:
		advice = "the request is too large for a proxy; raise its limit, such as client_max_body_size"
	case e.Status == http.StatusTooManyRequests:
		advice = "a proxy limits the rate of requests; raise its limit"
	case e.fromProxy(), e.Status == http.StatusServiceUnavailable:
		advice = "the proxy gets no answer from a node; check that the nodes run, and that it has their addresses"
	}
	return fmt.Sprintf("%s returned %d %s: %s", e.Addr, e.Status, http.StatusText(e.Status), advice)
}
