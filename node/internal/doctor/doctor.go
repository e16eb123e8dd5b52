// Package doctor finds out whether a node with a given configuration can work on this machine.
//
// It does not judge by versions and settings alone. It installs small packs as a node would, and runs
// their tasks in the real sandbox. It leaves a running node alone.
package doctor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"pytasks/node/config"
	"pytasks/node/datadir"
)

// Status is how a check ended.
type Status string

// The values of Status.
const (
	OK      Status = "ok"
	Warning Status = "warning" // the node works, with a restriction
	Problem Status = "problem" // the node does not start, or a kind of task fails
	Skipped Status = "skipped" // an earlier problem prevents the check
)

// Finding is one result of a check.
type Finding struct {
	Check  string `json:"check"`
	Status Status `json:"status"`
	Text   string `json:"text"`
	Remedy string `json:"remedy,omitempty"` // empty if Text says what to do
}

// Config says what to check.
type Config struct {
	Node     config.Config // must be valid
	TokenDir string        // where nodes of this user leave their tokens; may be empty
	Lookup   []string      // host names that tasks must be able to resolve
	Report   func(Finding) // receives each finding as soon as it is known
}

// doctor is one run of the checks.
type doctor struct {
	Config
	log *slog.Logger // discards: what the parts would log is in the findings
}

// Run runs all checks. It returns an error only if ctx ends, or if it cannot remove its files.
func Run(ctx context.Context, cfg Config) (err error) {
	if cfg.Node.Temporary && cfg.Node.DataDir == "" {
		cfg.Node.DataDir = datadir.TemporaryRoot()
	}
	d := &doctor{Config: cfg, log: slog.New(slog.DiscardHandler)}
	d.Report = func(f Finding) {
		if ctx.Err() == nil { // an interrupted check says nothing about the machine
			cfg.Report(f)
		}
	}
	if scratch := d.checkDataDir(); scratch != "" {
		err = errors.Join(d.checkTasks(ctx, scratch), removeScratch(scratch))
	} else {
		d.say("tasks", Skipped, "", "they need the data directory")
	}
	d.checkPorts()
	d.checkJoin(ctx)
	return errors.Join(err, context.Cause(ctx))
}

// say reports a finding.
func (d *doctor) say(check string, status Status, remedy, format string, args ...any) {
	d.Report(Finding{Check: check, Status: status, Text: fmt.Sprintf(format, args...), Remedy: remedy})
}
