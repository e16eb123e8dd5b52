package commands

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/internal/local"
)

func (c *CLI) debugCommand() *cobra.Command {
	return Group("debug", "Collect information for a bug report", c.debugBundleCommand())
}

// bundlePart is an API path. A bundle contains the response from each node.
type bundlePart struct{ file, path string }

// bundleParts returns the parts of a bundle. Profiles are optional. A heap profile shows where
// memory was allocated, not its contents.
func bundleParts(profiles bool) []bundlePart {
	parts := []bundlePart{
		{"cluster.json", "/cluster"}, {"nodes.json", "/nodes"}, {"readyz.txt", "/readyz"}, {"metrics.txt", "/metrics"},
	}
	if profiles {
		parts = append(parts,
			bundlePart{"goroutines.txt", "/debug/pprof/goroutine?debug=1"}, bundlePart{"heap.pb.gz", "/debug/pprof/heap"})
	}
	return parts
}

func (c *CLI) debugBundleCommand() *cobra.Command {
	profiles := false
	cmd := &cobra.Command{
		Use:   "bundle [FILE.tar.gz]",
		Short: "Collect information about all nodes in one file",
		Long: `Collect information for a bug report: the status, metrics, version and clock of
every node that can be reached.

The file contains names and addresses of nodes, and names of tasks and packs. It contains no
secrets, tokens, users, arguments, results or logs.`,
		Example: `  pytasks debug bundle
  pytasks debug bundle report.tar.gz --pprof`,
		Args: cobra.MaximumNArgs(1),
	}
	cmd.Flags().BoolVar(&profiles, "pprof", false,
		"add goroutine and heap profiles; only for nodes on this machine that were started with --pprof")
	return c.clientCommand(cmd, nil, func(ctx context.Context, api *client.Client, args []string) error {
		name := "pytasks-debug-" + time.Now().UTC().Format("20060102-150405")
		file := name + ".tar.gz"
		if len(args) > 0 {
			file = args[0]
			name = strings.TrimSuffix(strings.TrimSuffix(strings.TrimSuffix(filepath.Base(file), ".gz"), ".tar"), ".tgz")
		}
		b := &bundle{dir: name, parts: bundleParts(profiles)}
		if err := b.collect(ctx, c, api); err != nil {
			return err
		}
		return c.writeBundle(file, b)
	})
}

// bundle is the information that was collected.
type bundle struct {
	dir   string // top folder in the archive
	parts []bundlePart
	about strings.Builder // about.txt, which lists all requests and their errors
	files []bundleFile
}

type bundleFile struct {
	name string
	body []byte
}

func (b *bundle) add(name string, body []byte) { b.files = append(b.files, bundleFile{name, body}) }

// collect sends requests to the nodes in --addr, and to all nodes that they know. If none responds,
// the error is a *client.UnreachableError.
func (b *bundle) collect(ctx context.Context, c *CLI, api *client.Client) error {
	fmt.Fprintf(&b.about, "created    %s\nclient     %s %s %s/%s\n",
		time.Now().UTC().Format(time.RFC3339), c.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
	bar := c.ProgressBar("contacting the nodes")
	defer bar.Close()
	waiting, seen, reached := append([]string{}, api.Addrs...), map[string]bool{}, map[string]bool{}
	var last error
	for done := 0; len(waiting) > 0; done++ {
		base := waiting[0]
		waiting = waiting[1:]
		if seen[base] {
			continue
		}
		seen[base] = true
		bar.Update(float64(done)/float64(done+len(waiting)+1), "contacting "+redacted(base))
		fmt.Fprintf(&b.about, "\nnode at    %s\n", redacted(base))
		node, err := c.ClientFor([]string{withLogin(base, c.Addrs())})
		if err != nil {
			fmt.Fprintf(&b.about, "  %v\n", err)
			continue
		}
		ping, err := node.Fetch(ctx, base, "/ping")
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			last = err
			fmt.Fprintf(&b.about, "  not reached: %v\n", err)
			continue
		}
		if !ping.Clock.IsZero() {
			fmt.Fprintf(&b.about, "  clock    %s, here %s\n",
				ping.Clock.UTC().Format(time.RFC3339), time.Now().UTC().Format(time.RFC3339))
		}
		view, err := b.addNode(ctx, node, base, reached)
		if err != nil {
			return err
		}
		for _, n := range view.Nodes {
			if n.HTTP != "" {
				waiting = append(waiting, n.HTTP)
			}
		}
	}
	if len(reached) == 0 {
		return &client.UnreachableError{Addrs: api.Addrs, Err: last}
	}
	return b.addStatus(ctx, c, api)
}

// addNode adds the responses from one node, unless it was already reached at another address.
func (b *bundle) addNode(
	ctx context.Context, api *client.Client, base string, reached map[string]bool,
) (*client.Cluster, error) {
	view, name := &client.Cluster{}, ""
	for _, part := range b.parts {
		f, err := api.Fetch(ctx, base, part.path)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		if err != nil {
			fmt.Fprintf(&b.about, "  %-8s %v\n", part.file, err)
			continue
		}
		if part.path == "/cluster" && f.Status == http.StatusOK && json.Unmarshal(f.Body, view) == nil {
			name = view.Node
		}
		if name == "" {
			name = hostOf(base)
		}
		if reached[name] && part.path == "/cluster" {
			fmt.Fprintf(&b.about, "  another address of %s\n", name)
			return view, nil
		}
		reached[name] = true
		notReady := part.path == "/readyz" && f.Status == http.StatusServiceUnavailable // the body has the reasons
		if f.Status != http.StatusOK && !notReady {
			fmt.Fprintf(&b.about, "  %s: %d %s\n", part.path, f.Status, http.StatusText(f.Status))
			continue
		}
		fmt.Fprintf(&b.about, "  %-8s %d, %d bytes, %s\n", part.file, f.Status, len(f.Body), f.Took.Round(time.Millisecond))
		b.add("nodes/"+archiveName(name)+"/"+part.file, f.Body)
	}
	return view, nil
}

// addStatus adds the output of `cluster status`.
func (b *bundle) addStatus(ctx context.Context, c *CLI, api *client.Client) error {
	var text bytes.Buffer
	buffered := *c
	buffered.Out, buffered.JSON = &text, false
	err := buffered.clusterStatus(ctx, api)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		fmt.Fprintln(&text, err)
	}
	b.add("status.txt", text.Bytes())
	return nil
}

// hostOf returns the host and port of a URL.
func hostOf(base string) string {
	u, err := url.Parse(base)
	if err != nil {
		return "unknown"
	}
	return u.Host
}

var unsafeInName = regexp.MustCompile(`[^a-zA-Z0-9_.-]`)

// archiveName turns the name of a node into a folder name that is valid on all systems.
func archiveName(name string) string {
	return unsafeInName.ReplaceAllString(strings.TrimLeft(name, "."), "-")
}

// withLogin returns the address from --addr that base stands for, which may have a password for a proxy.
func withLogin(base string, addrs []string) string {
	for _, addr := range addrs {
		if full, err := client.BaseURL(addr); err == nil && redacted(full) == base {
			return full
		}
	}
	return base
}

// redacted removes the user and password from a URL.
func redacted(base string) string {
	u, err := url.Parse(base)
	if err != nil {
		return "unknown"
	}
	u.User = nil
	return u.String()
}

// writeBundle writes the archive and lists its contents. It never overwrites a file.
func (c *CLI) writeBundle(file string, b *bundle) error {
	b.add("about.txt", []byte(b.about.String()))
	f, err := local.CreatePrivate(file)
	if err != nil {
		return fmt.Errorf("write the bundle: %w", err)
	}
	packed := gzip.NewWriter(f)
	archive := tar.NewWriter(packed)
	now := time.Now()
	for _, part := range b.files {
		err = errors.Join(err, archive.WriteHeader(&tar.Header{
			Name: b.dir + "/" + part.name, Mode: 0o600, Size: int64(len(part.body)), ModTime: now,
		}))
		if err == nil {
			_, err = archive.Write(part.body)
		}
	}
	if err := errors.Join(err, archive.Close(), packed.Close(), f.Close()); err != nil {
		os.Remove(file)
		return fmt.Errorf("write the bundle: %w", err)
	}
	if c.JSON {
		names := []string{}
		for _, part := range b.files {
			names = append(names, part.name)
		}
		return c.PrintJSON(map[string]any{"file": file, "files": names})
	}
	table := c.Table()
	for _, part := range b.files {
		table.Row("  "+part.name, thousands(int64(len(part.body)))+" bytes")
	}
	if err := table.Flush(); err != nil {
		return err
	}
	_, err = fmt.Fprintf(c.Out, "Wrote %s to %s. Check them before you share them: "+
		"they contain names of nodes, tasks and packs, and addresses.\n", console.Plural(len(b.files), "file"), file)
	return err
}
