// Package doctor finds out whether a node with a given configuration can work on this machine.
//
// It does not judge by versions and settings alone. It installs small packs as a node would, and runs
// their tasks in the real sandbox. It leaves a running node alone.
package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/storage"
	"pytasks/taskpacks/process"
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
	if datadir.InUse(d.Node.DataDir) {
		d.askRunningNode(ctx)
	}
	return errors.Join(err, context.Cause(ctx))
}

// say reports a finding.
func (d *doctor) say(check string, status Status, remedy, format string, args ...any) {
	d.Report(Finding{Check: check, Status: status, Text: fmt.Sprintf(format, args...), Remedy: remedy})
}

const dataCheck = "data directory"

// checkDataDir checks that the node can write to its data directory. It returns a new folder on the
// same file system, or "" if there is a problem. It does not create the data directory.
func (d *doctor) checkDataDir() (scratch string) {
	dir, err := filepath.Abs(cmp.Or(d.Node.DataPool, d.Node.DataDir))
	if err != nil {
		d.say(dataCheck, Problem, "Pass an absolute path with --data-dir.", "%v", err)
		return ""
	}
	// The sandbox of root is another one, and it would change the owners of the node's shared folders.
	if owner := nodeUser(dir); os.Geteuid() == 0 && owner != 0 {
		d.say(dataCheck, Problem, asNodeUser, "the node in %s runs as %s, and this check as root", dir, userName(owner))
		return ""
	}
	scratch, err = makeScratch(dir)
	if err != nil {
		remedy := "Choose another folder with --data-dir."
		if errors.Is(err, fs.ErrPermission) {
			remedy = "Give the folder to this user, or choose another one with --data-dir. " + asNodeUser
		}
		d.say(dataCheck, Problem, remedy, "%s cannot write to %s: %v", userName(os.Geteuid()), dir, cause(err))
		return ""
	}
	free, err := storage.FreeSpace(scratch)
	switch notPrivate := d.checkPrivate(dir, scratch); {
	case notPrivate != nil:
		d.say(dataCheck, Problem, "", "%v", notPrivate)
	case err != nil:
		d.say(dataCheck, Warning, "", "the free space in %s is unknown: %v", dir, err)
	case free < d.Node.MinFreeDisk:
		d.say(dataCheck, Problem, "Make room, or lower --min-free-disk.",
			"%s has %s free, and the cluster accepts no tasks below %s",
			dir, config.RoundSize(free), config.RoundSize(d.Node.MinFreeDisk))
	default:
		d.say(dataCheck, OK, "", "%s has %s free", dir, config.RoundSize(free))
	}
	return scratch
}

const asNodeUser = "Run the check as the node's user. For the systemd service: sudo pytasks-doctor"

// checkPrivate returns the error with which a node refuses a data directory that others can read.
// A node corrects the mode of an empty one.
func (d *doctor) checkPrivate(dir, scratch string) error {
	files, _ := os.ReadDir(dir)
	for _, file := range files {
		if file.Name() != filepath.Base(scratch) && d.Node.DataPool == "" {
			return config.CheckPrivate(dir)
		}
	}
	return nil
}

// makeScratch creates a folder as close to dir as it can, and writes a file there as the log does.
// It prefers the folder that a node clears when it starts, in case this process is killed.
func makeScratch(dir string) (string, error) {
	parent := filepath.Join(dir, "work")
	for {
		if _, err := os.Lstat(parent); !errors.Is(err, fs.ErrNotExist) || parent == filepath.Dir(parent) {
			break
		}
		parent = filepath.Dir(parent)
	}
	parent, err := filepath.EvalSymlinks(parent) // as the node does
	if err != nil {
		return "", err
	}
	scratch, err := os.MkdirTemp(parent, "pytasks-doctor-")
	if err != nil {
		return "", err
	}
	if err := datadir.WriteDurably(filepath.Join(scratch, "synced"), []byte("test\n")); err != nil {
		return "", errors.Join(err, removeScratch(scratch))
	}
	return scratch, nil
}

func removeScratch(scratch string) error {
	if err := errors.Join(process.Clear(scratch), os.RemoveAll(scratch)); err != nil {
		return fmt.Errorf("remove the files of the check: %w", err)
	}
	return nil
}

// nodeUser returns the user who has run a node in dir, or the current user if there was no node.
func nodeUser(dir string) int {
	info, err := os.Stat(filepath.Join(dir, datadir.IdentityFile))
	if err != nil {
		return os.Geteuid()
	}
	return int(info.Sys().(*syscall.Stat_t).Uid)
}

func userName(id int) string {
	if u, err := user.LookupId(strconv.Itoa(id)); err == nil {
		return u.Username
	}
	return "user " + strconv.Itoa(id)
}

// cause returns the error of the system inside of err, without the path or address around it.
func cause(err error) error {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	return err
}
