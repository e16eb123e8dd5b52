package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"time"

	"pytasks/httpapi/wire"
)

// UnreachableError means that no node responded.
type UnreachableError struct {
	Addrs []string
	Err   error // from the last address
}

// Error names the addresses and suggests what to do.
func (e *UnreachableError) Error() string {
	hint := "is a node running there? Start one with `pytasks dev`, make a cluster with `pytasks up`, " +
		"or pass the address of a node with --addr or PYTASKS_ADDR"
	if named, ok := errors.AsType[*clusterError](e.Err); ok {
		return fmt.Sprintf("cannot reach the cluster %s (%v): %s", named.name, named, named.advice)
	}
	if advice := connectionAdvice(e.Err); advice != "" {
		hint = advice
	} else if proxy, ok := errors.AsType[*proxyHint](e.Err); ok {
		hint += ". " + proxy.advice()
	}
	if len(e.Addrs) == 1 {
		return fmt.Sprintf("cannot reach %s (%v): %s", e.Addrs[0], e.Err, hint)
	}
	return fmt.Sprintf("cannot reach any of %s (last error: %v): %s", strings.Join(e.Addrs, ", "), e.Err, hint)
}

// Unwrap returns the error from the last address.
func (e *UnreachableError) Unwrap() error { return e.Err }

// APIError means that a node refused a request.
type APIError struct {
	Addr    string   // base URL of the node
	Status  int      // HTTP status
	Code    string   // for programs; empty if the response has none
	Message string   // for people
	Faults  []string // everything that is wrong with the request, if the response lists it

	isAboutSteps bool // the faults are those of the steps of a workflow
	retryAfter   time.Duration
	body         string
}

// Error returns the message, or the list of faults.
func (e *APIError) Error() string {
	text := strings.TrimSpace(e.Message)
	switch {
	case len(e.Faults) > 1 && e.isAboutSteps:
		text = "the workflow has mistakes:\n  " + strings.Join(e.Faults, "\n  ")
	case len(e.Faults) > 0:
		text = strings.Join(e.Faults, "; ")
	case e.Code == wire.CodeNoPath, e.Code == wire.CodeMethod: // a node of this client's release has the path
		text = fmt.Sprintf("%s cannot do this, probably because it runs an older release; "+
			"use --addr to ask an upgraded node", e.Addr)
	}
	if e.Code == wire.CodeNoPath && strings.Count(e.Addr, "/") > 2 {
		text += ", or check the path in that address"
	}
	if text == "" || e.Code == "" && e.Status == http.StatusProxyAuthRequired {
		return e.explainForeign()
	}
	return text
}

// fromProxy reports whether a proxy got no response from a node. Nodes never send these statuses.
func (e *APIError) fromProxy() bool {
	return e.Status == http.StatusBadGateway || e.Status == http.StatusGatewayTimeout
}

// readAPIError turns a response with an error status into an error. The body can be anything,
// because the response may come from a proxy.
func readAPIError(base string, resp *http.Response, body []byte) *APIError {
	e := &APIError{Addr: base, Status: resp.StatusCode, retryAfter: retryAfter(resp.Header), body: string(body)}
	var fields struct {
		Message string          `json:"message"`
		Code    string          `json:"code"`
		Detail  string          `json:"detail"`
		Errors  json.RawMessage `json:"errors"`
	}
	if json.Unmarshal(body, &fields) != nil {
		return e
	}
	e.Message, e.Code = fields.Message, fields.Code
	var faults []struct {
		Message string `json:"message"`
		Got     string `json:"got"`  // the type that was sent instead, and its position in the value
		Step    string `json:"step"` // of a workflow; "" if the fault is not about a step
	}
	if json.Unmarshal(fields.Errors, &faults) == nil {
		for _, f := range faults {
			text := strings.TrimRight(f.Message, ". ")
			if f.Got != "" {
				text += " (got " + f.Got + ")"
			}
			if f.Step != "" {
				text = "step " + f.Step + ": " + text
				e.isAboutSteps = true
			}
			e.Faults = append(e.Faults, text)
		}
	}
	switch {
	case strings.Contains(fields.Detail, "\n"): // a traceback
		e.Message += "\n" + fields.Detail
	case strings.HasSuffix(e.Message, "."):
		e.Message = strings.TrimSpace(e.Message + " " + fields.Detail)
	case fields.Detail != "":
		e.Message += ": " + fields.Detail
	}
	return e
}

// retryAfter returns the pause from the Retry-After header, but at least 0.1 s and at most 2 s.
func retryAfter(h http.Header) time.Duration {
	seconds, err := strconv.Atoi(h.Get("Retry-After"))
	if err != nil {
		return defaultRetryAfter
	}
	return min(max(time.Duration(seconds)*time.Second, 100*time.Millisecond), 2*time.Second)
}

// sendError returns why a request failed, without the URL, which callers add themselves.
func sendError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if wrapped, ok := errors.AsType[*url.Error](err); ok {
		return wrapped.Err
	}
	return err
}

// neverSent reports whether a request failed before there was a connection, so that the node cannot
// have received it.
func neverSent(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && (op.Op == "dial" || op.Op == "proxyconnect")
}

// isRefusal reports whether a node has refused a request because of its token.
func isRefusal(err error) bool {
	refused, ok := errors.AsType[*APIError](err)
	return ok && (refused.Status == http.StatusUnauthorized || refused.Status == http.StatusForbidden)
}

// This section says what to do if TLS or a proxy is between the client and a node, and fails.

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
	case strings.Contains(err.Error(), "remote error: tls:"):
		return "it has no certificate yet, or is an invited node; try again, or use another node"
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
