package execrun

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const (
	logHeader = "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n"
	// keepLogs is how long the logs of runs with failures stay in the cache folder.
	keepLogs = 30 * 24 * time.Hour
)

var logLine = regexp.MustCompile(`^\d+\t(?:[^\t\n]*\t){7}`)

// jobLog records how each command has ended, in the format of GNU parallel's --joblog. Unless the user names a
// file, it is in the cache folder, under a name that follows from the commands.
type jobLog struct {
	path      string   // "" if there is no place for it
	isOwn     bool     // it is in the cache folder
	leftovers string   // a file in the cache folder that lists the files of failed commands; "" if there is none
	file      *os.File // nil until open, and if that has failed for a log in the cache folder
}

// logged is the last line about a command.
type logged struct {
	command string
	failed  bool
}

func newJobLog(cfg *Config, jobs []*job) *jobLog {
	l := &jobLog{path: cfg.JobLog, isOwn: cfg.JobLog == ""}
	if cfg.CacheDir == "" {
		return l
	}
	sum := sha256.New()
	fmt.Fprintf(sum, "%q %q %q", cfg.Dir, cfg.Target, cfg.JobLog)
	for i := 0; i < len(jobs) && l.isOwn; i++ {
		fmt.Fprintf(sum, "%q", jobs[i].command)
	}
	name := filepath.Join(cfg.CacheDir, fmt.Sprintf("%x", sum.Sum(nil)[:16]))
	if l.leftovers = name + ".files"; l.isOwn {
		l.path = name + ".log"
	}
	return l
}

// oneLine returns a command as the log has it.
func oneLine(command string) string { return strings.ReplaceAll(command, "\n", "\x00") }

// read returns the commands in the log by their numbers, or nil if there is no log.
func (l *jobLog) read() (map[int]logged, error) {
	text, err := os.ReadFile(l.path)
	if errors.Is(err, fs.ErrNotExist) || err != nil && l.isOwn || err == nil && len(text) == 0 {
		return nil, nil
	}
	rest, ok := strings.CutPrefix(string(text), logHeader)
	if err != nil || !ok && !logLine.Match(text) { // --joblog +FILE writes no header
		return nil, errors.Join(err, fmt.Errorf("%s is not a job log; name another file", l.path))
	}
	all := map[int]logged{}
	for line := range strings.Lines(rest) {
		line, complete := strings.CutSuffix(line, "\n")
		if fields := strings.SplitN(line, "\t", 9); complete && len(fields) == 9 { // otherwise, the command runs again
			number, _ := strconv.Atoi(fields[0])
			all[number] = logged{command: fields[8], failed: fields[6] != "0" || fields[7] != "0"}
		}
	}
	return all, nil
}

// open starts a new log, or continues the old one.
func (l *jobLog) open(resume bool) (err error) {
	if l.leftovers != "" {
		tidy(filepath.Dir(l.leftovers))
	}
	flags, mode := os.O_CREATE|os.O_WRONLY|os.O_APPEND, fs.FileMode(0o666)
	if !resume {
		flags |= os.O_TRUNC
	}
	if l.file, err = os.OpenFile(l.path, flags, mode); err == nil && !resume {
		_, err = l.file.WriteString(logHeader)
	}
	if l.isOwn { // commands must run even without a home folder
		return nil
	}
	return err
}

// tidy creates the cache folder, and removes old logs. The run works without.
func tidy(dir string) {
	_ = os.MkdirAll(dir, 0o700)
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if info, err := e.Info(); err == nil && time.Since(info.ModTime()) > keepLogs {
			_ = os.Remove(filepath.Join(dir, e.Name()))
		}
	}
}

// add records a job that has ended with this exit status.
func (l *jobLog) add(j *job, status int) error {
	if l.file == nil {
		return nil
	}
	node, start, took, signal := "-", time.Now(), time.Duration(0), 0
	if j.task != nil && j.task.Node != "" {
		node = j.task.Node
		from, fromErr := time.Parse(time.RFC3339Nano, j.task.StartedAt)
		if to, err := time.Parse(time.RFC3339Nano, j.task.FinishedAt); err == nil && fromErr == nil {
			start, took = from, to.Sub(from)
		}
	}
	if j.outcome != nil {
		signal = j.outcome.Signal
	}
	_, err := fmt.Fprintf(l.file, "%d\t%s\t%.3f\t%10.3f\t0\t0\t%d\t%d\t%s\n",
		j.number, node, float64(start.UnixMilli())/1000, took.Seconds(), status, signal, oneLine(j.command))
	if err != nil && !l.isOwn {
		return fmt.Errorf("write the job log: %w", err)
	}
	return nil
}

// addLeftovers notes the files of a failed command, so that its next run may replace them. If that fails, the
// next run asks for --overwrite.
func (l *jobLog) addLeftovers(digests map[string]string) {
	if len(digests) == 0 {
		return
	}
	file, err := os.OpenFile(l.leftovers, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return
	}
	defer file.Close()
	for name, digest := range digests {
		fmt.Fprintf(file, "%q %q\n", name, digest)
	}
}

func (l *jobLog) readLeftovers() map[string]string {
	text, _ := os.ReadFile(l.leftovers) // there may be none
	digests := map[string]string{}
	for line := range strings.Lines(string(text)) {
		var name, digest string
		if _, err := fmt.Sscanf(line, "%q %q", &name, &digest); err == nil {
			digests[name] = digest
		}
	}
	return digests
}

// close ends the log. If nothing is left to run again, it removes what is in the cache folder.
func (l *jobLog) close(allSucceeded bool) {
	if l.file != nil {
		_ = l.file.Close() // each write was checked
	}
	if allSucceeded {
		_ = os.Remove(l.leftovers)
		if l.isOwn {
			_ = os.Remove(l.path)
		}
	}
}
