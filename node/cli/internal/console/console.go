// Package console has what all commands share: the streams, the client, flags, tables and exit codes. Packages commands
// and programs have the commands.
package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/client"
	"pytasks/node/internal/options"
	"pytasks/node/internal/remembered"
	"pytasks/taskpacks/textfile"
)

// Console is one run of the command line.
type Console struct {
	In     io.Reader
	Out    io.Writer
	Err    io.Writer
	Getenv func(string) string

	JSON  bool   // --json
	Addr  string // --addr
	CA    string // --ca
	token string // --token

	Refresh time.Duration  // how often live output is updated; 0 means watchInterval
	API     *client.Client // set by the first call of Client
}

// New returns the console of this process.
func New() Console { return Console{In: os.Stdin, Out: os.Stdout, Err: os.Stderr, Getenv: getenv} }

// getenv is os.Getenv without the carriage return that a file of variables from Windows leaves at the
// end of each value. It stays if a path with that name exists: a node may have made its data directory there.
func getenv(name string) string {
	value := os.Getenv(name)
	trimmed, found := strings.CutSuffix(value, "\r")
	if found {
		if _, err := os.Lstat(value); err == nil {
			return value
		}
	}
	return trimmed
}

// ClientFlags adds the flags that all commands for a running cluster have.
func (c *Console) ClientFlags(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().StringVar(&c.Addr, "addr", "",
		"node URLs, separated by commas; uses the first that responds; replaces a remembered cluster [$PYTASKS_ADDR] "+
			"(default "+client.DefaultAddr+")")
	cmd.Flags().StringVar(&c.token, "token", "",
		"API token, or @FILE to read it from a file [$PYTASKS_TOKEN] (default: this machine's key or token)")
	cmd.Flags().StringVar(&c.CA, "ca", "", "CA certificate file for https URLs [$PYTASKS_CA] (default: the system's)")
	c.JSONFlag(cmd)
	return cmd
}

// JSONFlag adds --json.
func (c *Console) JSONFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.JSON, "json", false, "print JSON")
}

// Addrs returns the addresses from --addr or the environment. None means the current cluster.
func (c *Console) Addrs() []string {
	text := textfile.Trim(cmp.Or(c.Addr, c.Getenv("PYTASKS_ADDR")))
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' })
}

// Client returns the client for the nodes of --addr. Every call returns the same one.
func (c *Console) Client() (api *client.Client, err error) {
	if c.API == nil {
		if c.API, err = c.ClientFor(c.Addrs()); err != nil {
			return nil, err
		}
		c.announce(c.API)
		var once sync.Once // --watch sends many requests
		c.API.OnStale = func(addr string) {
			once.Do(func() {
				fmt.Fprintf(c.Err, "warning: %s cannot reach a majority of the cluster; this output may be out of date\n", addr)
			})
		}
	}
	return c.API, nil
}

// RunFunc is the RunE of a command.
type RunFunc = func(cmd *cobra.Command, args []string) error

// WithClient returns the RunE of a command that calls the nodes of --addr.
func (c *Console) WithClient(run func(ctx context.Context, api *client.Client, args []string) error) RunFunc {
	return func(cmd *cobra.Command, args []string) error {
		api, err := c.Client()
		if err != nil {
			return err
		}
		return run(cmd.Context(), api, args)
	}
}

// ClientFor returns a client for the nodes at these addresses.
func (c *Console) ClientFor(addrs []string) (*client.Client, error) {
	if c.API != nil && c.API.Remembered() != nil && len(addrs) == 1 { // a node that the cluster has named
		return c.API.Node(addrs[0])
	}
	token, err := c.ReadToken()
	if err != nil {
		return nil, err
	}
	api, err := client.New(client.Options{
		Addrs: addrs, CA: cmp.Or(c.CA, c.Getenv("PYTASKS_CA")),
		Token: token, TokenDir: client.LocalTokenDir(c.Getenv), DataDir: c.DataDir(""),
		Getenv: c.Getenv,
	})
	if err != nil {
		return nil, &UsageError{err}
	}
	return api, nil
}

// ReadToken returns the token from --token or the environment, or "".
func (c *Console) ReadToken() (string, error) {
	token := cmp.Or(c.token, c.Getenv("PYTASKS_TOKEN"))
	if file, ok := strings.CutPrefix(token, "@"); ok {
		text, err := textfile.Read(file)
		if err != nil {
			return "", &UsageError{fmt.Errorf("--token: %w", err)}
		}
		if token = string(text); textfile.Trim(token) == "" {
			c.Warn("the token file " + file + " is empty")
		}
	}
	return textfile.Trim(token), nil
}

// DataDir returns the data directory from the flag, the environment, or else the default one.
func (c *Console) DataDir(flag string) string {
	if dir := cmp.Or(flag, c.Getenv("PYTASKS_DATA_DIR")); dir != "" {
		return dir
	}
	return options.DefaultDataDir(os.Geteuid(), c.Getenv)
}

// announce says which cluster a command uses, unless that is the default address or one that the user has typed.
func (c *Console) announce(api *client.Client) {
	api.OnClearText = c.Warn
	if cluster := api.Remembered(); cluster != nil {
		fmt.Fprintf(c.Err, "Using the cluster %s.\n", cluster.Name)
	} else if _, dev, _ := remembered.Choose(c.Getenv, client.LocalTokenDir(c.Getenv)); dev != "" && len(c.Addrs()) == 0 {
		fmt.Fprintf(c.Err, "Using `pytasks dev` while it runs; for the cluster %s, set %s=%[1]s.\n",
			c.Store().CurrentName(), remembered.Variable)
	}
}

// PageHint returns where to see a page of the dashboard. A browser does not trust a remembered cluster, and may not
// reach it.
func (c *Console) PageHint(link string) string {
	if _, page, ok := strings.Cut(link, "/#"); ok && c.API != nil && c.API.Remembered() != nil {
		return "`pytasks dashboard " + page + "`"
	}
	return link
}

// Store returns the clusters that this machine remembers.
func (c *Console) Store() remembered.Store { return remembered.StoreOf(c.Getenv) }

// QueryOf returns the parameters of a request for the flags that have a value.
func QueryOf(flags map[string]string) url.Values {
	query := url.Values{}
	for name, value := range flags {
		if value != "" {
			query.Set(name, value)
		}
	}
	return query
}

// IsNotFound reports whether a request has failed with the status 404.
func IsNotFound(err error) bool {
	refused, ok := errors.AsType[*client.APIError](err)
	return ok && refused.Status == http.StatusNotFound
}

// IsDenied reports whether a request has failed because of its token. Repeating it cannot help.
func IsDenied(err error) bool {
	refused, ok := errors.AsType[*client.APIError](err)
	return ok && (refused.Status == http.StatusUnauthorized || refused.Status == http.StatusForbidden)
}
