package commands

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
)

// healthTimeout is how long `node health` waits for a response.
const healthTimeout = 5 * time.Second

func (c *CLI) nodeHealthCommand() *cobra.Command {
	var addr string
	var ready bool
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Check the node on this machine, for container health checks",
		Long: `Check the node on this machine. Use this for the health check of a container, where
there is no curl. The command prints the response from /livez, or from /readyz with --ready.

The exit code is 0 if the node is healthy, 1 if it is not, and 3 if it does not respond.`,
		Example: `  pytasks node health
  pytasks node health --ready`,
		Args: console.Exactly(),
	}
	cmd.Flags().StringVar(&addr, "addr", "", "node URL [$PYTASKS_HTTP] (default "+client.DefaultAddr+")")
	cmd.Flags().BoolVar(&ready, "ready", false, "also check that there is a leader and enough disk space")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		addr = cmp.Or(addr, ownURL(c.Getenv))
		base, err := client.BaseURL(addr)
		if err != nil {
			return &console.UsageError{Err: fmt.Errorf("--addr: %w", err)}
		}
		path := "/livez"
		if ready {
			path = "/readyz"
		}
		return c.health(cmd.Context(), base, path)
	}
	return cmd
}

// ownURL returns the URL of a node that was started with the same environment variables.
func ownURL(getenv func(string) string) string {
	listen := getenv("PYTASKS_HTTP")
	if listen == "" {
		return client.DefaultAddr
	}
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return listen // client.BaseURL returns the error
	}
	if ip := net.ParseIP(host); host == "" || ip != nil && ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	scheme := "http://"
	if getenv("PYTASKS_HTTP_TLS_CERT") != "" {
		scheme = "https://"
	}
	return scheme + net.JoinHostPort(host, port)
}

// health sends one request and prints the response. Any status except 200 is an error.
func (c *CLI) health(ctx context.Context, base, path string) error {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, nil)
	if err != nil {
		return &console.UsageError{Err: fmt.Errorf("--addr: %w", err)}
	}
	base = client.Redact(base) // for messages
	// The certificate is for the node's public name, not for 127.0.0.1. The request contains
	// nothing secret.
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return &client.UnreachableError{Addrs: []string{base}, Err: errors.Unwrap(err)} // without the URL
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if err != nil {
		return &client.UnreachableError{Addrs: []string{base}, Err: err}
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s%s returned %s: %s", base, path, resp.Status, strings.TrimSpace(string(text)))
	}
	_, err = fmt.Fprintln(c.Out, strings.TrimSpace(string(text)))
	return err
}
