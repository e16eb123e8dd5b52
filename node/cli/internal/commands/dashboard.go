package commands

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"html"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
)

// browserTimeout is how long to wait for the browser before the command prints the link.
const browserTimeout = 5 * time.Second

func (c *CLI) dashboardCommand() *cobra.Command {
	var show bool
	cmd := &cobra.Command{
		Use:   "dashboard [TASK_ID | PAGE]",
		Short: "Open the dashboard in a browser",
		Long: `Open the dashboard in a browser, and sign in with the permissions of the command line.
To open the page of a task, add its id. To open another page, add the part of its address after #.

With --print, or without a display, print the link instead. It works once, within a minute. If the node
is on another machine, forward its port first: ssh -L 8080:127.0.0.1:8080 HOST

For a remembered cluster, the command serves the dashboard on this machine until you press Ctrl-C.`,
		Example: `  pytasks dashboard
  pytasks dashboard 01a282cb
  pytasks dashboard 'tasks?status=FAILURE'
  pytasks dashboard --addr https://pytasks.example.com --token @token.txt`,
		Args: cobra.MaximumNArgs(1),
	}
	cmd.Flags().BoolVar(&show, "print", false, "print the link instead of opening a browser")
	return c.clientCommand(cmd, CompleteIDs, func(ctx context.Context, api *client.Client, args []string) error {
		page, err := findPage(ctx, api, args)
		if err != nil {
			return err
		}
		if api.Remembered() != nil {
			return c.serveDashboard(ctx, api, page, show || c.JSON || !c.hasDisplay())
		}
		base, code, err := api.LoginCode(ctx, time.Minute)
		link := base + "/"
		if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Code == wire.CodeTokenMissing {
			code = "" // the page asks for a password if it needs one
			if page != "" {
				link += "#" + page
			}
		} else if err != nil {
			return err
		} else {
			link += "#login=" + code
			if page != "" {
				link += "&to=" + page
			}
		}
		if show || c.JSON || !c.hasDisplay() {
			return c.PrintEither(map[string]string{"url": link}, "%s\n", link)
		}
		if code == "" {
			return c.browse(link)
		}
		return c.signIn(ctx, api, base, code, link)
	})
}

// serveDashboard shows the dashboard of a remembered cluster through a relay, until ctx ends.
func (c *CLI) serveDashboard(ctx context.Context, api *client.Client, page string, show bool) error {
	if _, _, err := api.APIKeys(ctx); err != nil { // fail here, and not in the browser: any valid key may ask this
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	base, code := "http://"+listener.Addr().String(), rand.Text()
	server := &http.Server{Handler: api.Relay(listener.Addr().String(), code), ReadHeaderTimeout: time.Minute}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { server.Close() })()
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	link := base + "/#login=" + code
	if page != "" {
		link += "&to=" + page
	}
	if show {
		err = c.PrintEither(map[string]string{"url": link}, "%s\n", link)
	} else if api, err = client.New(client.Options{Addrs: []string{base}}); err == nil {
		err = c.signIn(ctx, api, base, code, link)
	}
	if err == nil {
		fmt.Fprintln(c.Err, "The dashboard works until you press Ctrl-C.")
		err = <-served
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// dashboardPage matches the pages that `pytasks dashboard` can open. Everything else is a task id.
var dashboardPage = regexp.MustCompile(`^(overview|runs?|tasks|workflows?|schedules|packs|nodes|access)([/?]|$)`)

// findPage returns the part of a page's address after #. It is empty if there are no args.
func findPage(ctx context.Context, api *client.Client, args []string) (string, error) {
	if len(args) == 0 {
		return "", nil
	}
	if dashboardPage.MatchString(args[0]) {
		return args[0], nil
	}
	id, err := FindTask(ctx, api, strings.TrimPrefix(args[0], "task/"))
	if err != nil {
		return "", err
	}
	if _, err := api.Task(ctx, id, 0); console.IsNotFound(err) {
		return "", err
	}
	return "task/" + url.PathEscape(id), nil
}

// signIn opens a link with a login code, and waits until the page has used the code.
func (c *CLI) signIn(ctx context.Context, api *client.Client, base, code, link string) (err error) {
	target := link
	if runtime.GOOS != "windows" { // there, arguments are private, and an editor may open a file of HTML
		if target, err = hideLink(link); err != nil {
			return fmt.Errorf("open the dashboard: %w; use --print", err)
		}
		defer os.Remove(target)
	}
	if err := c.browse(target); err != nil {
		return err
	}
	fmt.Fprintf(c.Err, "Opening %s in your browser.\n", base)
	early, cancel := context.WithTimeout(ctx, browserTimeout)
	defer cancel()
	if err := api.AwaitLogin(early, base, code); err == nil || early.Err() == nil || ctx.Err() != nil {
		return err
	}
	fmt.Fprintf(c.Err, "If nothing opens, copy this link into your browser:\n%s\n", link)
	return api.AwaitLogin(ctx, base, code)
}

// hideLink writes a private file that leads to a link, because other users and tasks on this machine can see the
// arguments of the browser.
func hideLink(link string) (path string, err error) {
	// Browsers in a sandbox (Snap, Flatpak) cannot read hidden files or the folder for temporary
	// ones.
	home, err := os.UserHomeDir()
	if err != nil {
		return "", err
	}
	file, err := os.CreateTemp(home, "pytasks-dashboard-*.html") // only its owner can read it
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(file, `<!doctype html><meta charset="utf-8"><title>pytasks</title>
<meta http-equiv="refresh" content="0; url=%[1]s"><a href="%[1]s">Open the dashboard</a>
`, html.EscapeString(link))
	if err = errors.Join(err, file.Close()); err != nil {
		os.Remove(file.Name())
	}
	return file.Name(), err
}

// hasDisplay reports whether a browser can open a window.
func (c *CLI) hasDisplay() bool {
	return runtime.GOOS != "linux" || c.Getenv("DISPLAY") != "" || c.Getenv("WAYLAND_DISPLAY") != ""
}

// browse opens a file or a URL in the browser. It does not wait for it.
func (c *CLI) browse(target string) error {
	if err := openInBrowser(c.browser, target); err != nil {
		return fmt.Errorf("open a browser: %w; use --print", err)
	}
	return nil
}
