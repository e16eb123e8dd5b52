// Package spread runs a command whose Python programs send their process pools to the cluster. The client's package
// _spread does that in each program.
package spread

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"pytasks/node/cli/internal/foreground"
	"pytasks/taskpacks/python/client"
)

// All is the value of Settings.Workers for the whole cluster.
const All = -1

// Settings apply to all pools of a command.
type Settings struct {
	Options map[string]any `json:"options,omitempty"` // as pytasks.Pool takes them
	Workers int            `json:"workers"`           // the size of each pool, or All; 0 keeps those of the program
	Shared  []string       `json:"shared,omitempty"`  // the folders that the nodes have, too
}

// Variable returns the environment variable that turns spreading on.
func (s Settings) Variable() string {
	text, _ := json.Marshal(s) // its values come from JSON, TOML and flags
	return "_PYTASKS_SPREAD=" + string(text)
}

// Report says where the calls of a command have run.
type Report struct {
	Pools, LocalPools int
	Calls             map[string]int // by node
	Runs              []string       // of the pools, oldest first
	Reused            int            // results of an earlier start of the run
}

// Run runs a program in the foreground, and adds to its Env. Afterwards, its ProcessState is nil if it has not started.
func Run(ctx context.Context, program *exec.Cmd, s Settings) (*Report, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return nil, fmt.Errorf("find a place for the Python client: %w", err)
	}
	dir, err := client.Keep(filepath.Join(cache, "pytasks", "clients"), "client", client.Files()) // with its bytecode
	if err != nil {
		return nil, err
	}
	notes, err := os.CreateTemp("", "pytasks-spread-")
	if err != nil {
		return nil, err
	}
	defer os.Remove(notes.Name())
	defer notes.Close()
	path := filepath.Join(dir, client.SpreadSite)
	if own := os.Getenv("PYTHONPATH"); own != "" {
		path += string(filepath.ListSeparator) + own
	}
	program.Env = append(program.Env, "PYTHONPATH="+path, s.Variable(), "_PYTASKS_SPREAD_REPORT="+notes.Name())
	if err := foreground.Run(ctx, program); program.ProcessState == nil {
		return nil, err
	}
	return read(bufio.NewScanner(notes)), nil
}

// read reads what note in _spread/settings.py has written.
func read(lines *bufio.Scanner) *Report {
	r := &Report{Calls: map[string]int{}}
	for lines.Scan() {
		number, where, _ := strings.Cut(lines.Text(), " ")
		switch calls, _ := strconv.Atoi(number); {
		case where == "":
			r.Reused += calls
		case calls > 0:
			r.Calls[where] += calls
		case where == "pool":
			r.Pools++
		case strings.HasPrefix(where, "run "):
			r.Runs = append(r.Runs, where[len("run "):])
		case where == "local":
			r.LocalPools++
		}
	}
	return r
}
