package cli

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
	"github.com/spf13/pflag"

	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/doctor"
)

func (c *cli) doctorCommand() *cobra.Command {
	cfg := config.Default()
	var file string
	var names []string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check whether a node can work on this machine",
		Long: `Check whether a node can work on this machine, and print each problem with its remedy.
The checks run small tasks in the real sandbox. The node may be running or stopped.

Run it as the node's user, with the node's options: it takes all flags, variables and files
of pytasks start. The exit status is 0 if the node can work, also if there are warnings.`,
		Example: `  pytasks doctor
  pytasks doctor --config pytasks.yaml --lookup db.example.com`,
		Args: exactly(),
	}
	config.Bind(cmd.Flags(), &cfg)
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = true }) // the help of start has them
	cmd.Flags().StringVar(&file, "config", "", "YAML file with the options of the node [$PYTASKS_CONFIG]")
	cmd.Flags().StringSliceVar(&names, "lookup", nil, "host names that tasks must be able to resolve")
	c.jsonFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var findings []doctor.Finding
		problems := 0
		report := func(f doctor.Finding) {
			if findings = append(findings, f); f.Status == doctor.Problem {
				problems++
			}
			if !c.json {
				c.printFinding(f)
			}
		}
		if err := c.loadNodeConfig(cmd.Flags(), &cfg, cmp.Or(file, c.getenv("PYTASKS_CONFIG"))); err != nil {
			report(doctor.Finding{Check: "options", Status: doctor.Problem, Text: err.Error()})
		} else if err := doctor.Run(cmd.Context(), doctor.Config{
			Node: cfg, TokenDir: client.LocalTokenDir(c.getenv), Lookup: names, Report: report,
		}); err != nil {
			return err
		}
		verdict := "\nA node can work on this machine.\n"
		if problems > 0 {
			verdict = "\n"
		}
		if err := c.printEither(map[string]any{"ok": problems == 0, "findings": findings}, "%s", verdict); err != nil {
			return err
		}
		if problems > 0 {
			return fmt.Errorf("found %s", plural(problems, "problem"))
		}
		return nil
	}
	return cmd
}

// printFinding prints a finding in three columns, and its remedy below.
func (c *cli) printFinding(f doctor.Finding) {
	const statusWidth, checkWidth = 9, 16
	colour := map[doctor.Status]term.Style{
		doctor.OK: term.Green, doctor.Warning: term.Yellow, doctor.Problem: term.Red,
	}[f.Status]
	text := strings.TrimSpace(f.Text + "\n" + f.Remedy)
	indent := "\n" + strings.Repeat(" ", statusWidth+checkWidth)
	fmt.Fprintf(c.out, "%s%-*s%s\n", c.paint(colour, fmt.Sprintf("%-*s", statusWidth, f.Status)), checkWidth, f.Check,
		strings.ReplaceAll(term.PrintableLines(text), "\n", indent))
}

// healthTimeout is how long `node health` waits for a response.
const healthTimeout = 5 * time.Second

func (c *cli) nodeHealthCommand() *cobra.Command {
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
		Args: exactly(),
	}
	cmd.Flags().StringVar(&addr, "addr", "", "node URL [$PYTASKS_HTTP] (default "+client.DefaultAddr+")")
	cmd.Flags().BoolVar(&ready, "ready", false, "also check that there is a leader and enough disk space")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		addr = cmp.Or(addr, ownURL(c.getenv))
		base, err := client.BaseURL(addr)
		if err != nil {
			return &usageError{fmt.Errorf("--addr: %w", err)}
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
func (c *cli) health(ctx context.Context, base, path string) error {
	ctx, cancel := context.WithTimeout(ctx, healthTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+path, nil)
	if err != nil {
		return &usageError{fmt.Errorf("--addr: %w", err)}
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
	_, err = fmt.Fprintln(c.out, strings.TrimSpace(string(text)))
	return err
}
