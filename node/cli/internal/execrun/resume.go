package execrun

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/shelljob"
)

// This file resumes a run that the user has named. The cluster has the tasks of its earlier starts, each with a key.

// ReuseVariable has the value "any" if the user wants earlier results whatever has changed.
const ReuseVariable = "PYTASKS_REUSE"

// parallelChecks is how many requests about the files on the nodes are under way at once.
const parallelChecks = 16

// looseKey is the second key of a task. It finds the same command with other files or options.
func looseKey(j *job) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d %s", j.number, j.command))
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

// resumeKey returns a hash of all that the result of a task depends on. Its args have the command, the variables,
// and the digest, mode and time of each file. They also have the number of the command, in PARALLEL_SEQ, so equal
// commands of one start have different keys.
func resumeKey(task client.Submission) (string, error) {
	// These only decide when a command starts, and whether it gets to its end. A new option counts until it is here.
	task.Priority, task.Tags, task.Limit, task.Retry = nil, nil, nil, nil
	task.Timeout, task.Expires, task.Deadline, task.LostAfter, task.Memory = "", "", "", "", ""
	task.OnAbort, task.Traceparent = "", ""
	text, err := json.Marshal(task)
	if task.GPUShare != 0 { // it is not in the JSON
		text = fmt.Append(text, task.GPUShare)
	}
	sum := sha256.Sum256(text)
	return base64.RawURLEncoding.EncodeToString(sum[:16]), err
}

// readEarlier finds the tasks of earlier starts that have succeeded or may still succeed.
func (r *run) readEarlier(ctx context.Context) error {
	tasks, err := r.API.ResumableTasks(ctx, r.name)
	r.earlier = map[string]wire.ResumableTask{}
	for _, t := range tasks {
		if !strings.HasPrefix(t.Type, packName+".") || t.Status == "FAILURE" {
			continue
		}
		for _, key := range t.Keys {
			if newer, ok := r.earlier[key]; !ok || newer.Status != "SUCCESS" && t.Status == "SUCCESS" {
				r.earlier[key] = t
			}
		}
	}
	return err
}

// findEarlier sets job.earlier for the jobs of a batch whose inputs are the same, also on the disks of the nodes.
func (r *run) findEarlier(ctx context.Context, batch []*job, tasks []client.Submission) error {
	checks, takesAny := new(errgroup.Group), r.Getenv(ReuseVariable) == "any"
	checks.SetLimit(parallelChecks)
	for i, j := range batch {
		keys := tasks[i].ResumeKeys
		if keys == nil {
			continue
		}
		j.earlier = r.earlier[keys[0]]
		if j.hasChanged = j.earlier.ID == "" && r.earlier[keys[1]].Status == "SUCCESS"; j.hasChanged && takesAny {
			j.earlier, j.hasChanged = r.earlier[keys[1]], false
		}
		if strings.Contains(j.earlier.Outside, " ") && !takesAny {
			checks.Go(func() error {
				changed, err := r.changedOutside(ctx, j.earlier.ID)
				if changed != "" {
					j.earlier, j.hasChanged = wire.ResumableTask{}, true
				}
				return err
			})
		}
	}
	return checks.Wait()
}

// changedOutside returns a file that a finished command has read on its node's disks, and that has changed; or "".
func (r *run) changedOutside(ctx context.Context, id string) (changed string, err error) {
	err = patiently(ctx, func() error {
		check, err := r.API.CheckOutside(ctx, id, "")
		if err == nil {
			changed = check.Changed
		} else if refusal, ok := errors.AsType[*client.APIError](err); ok && refusal.Status == http.StatusNotFound {
			return nil // the node is older; or the task is gone, which its job reports
		}
		return err
	})
	return changed, err
}

// warnIfOutdated is for a command that was running when this start took it. Only its end shows what it has read.
func (r *run) warnIfOutdated(ctx context.Context, j *job) error {
	changed, err := r.changedOutside(ctx, j.id)
	if changed != "" {
		r.warn(fmt.Sprintf("%s has changed since command %d read it; start again to repeat that command", changed, j.number))
	}
	return err
}

// adopt gives the jobs of a batch their tasks from earlier starts. It returns the other jobs, and their tasks.
func adopt(batch []*job, tasks []client.Submission) (fresh []*job, toSend []client.Submission) {
	for i, j := range batch {
		if t := j.earlier; t.ID != "" {
			j.id, j.isAdopted, j.wasDone = t.ID, true, t.Status == "SUCCESS"
			continue
		}
		j.isAdopted, j.wasDone = false, false // the batch may be sent again, with a file that has changed
		fresh, toSend = append(fresh, j), append(toSend, tasks[i])
	}
	return fresh, toSend
}

// sayReused says how many results came from earlier starts, if those have left any.
func (r *run) sayReused() {
	if len(r.earlier) == 0 {
		return
	}
	text := fmt.Sprintf("pytasks: the run %s reused %d result", r.name, r.adoptedDone)
	if r.adoptedDone != 1 {
		text += "s"
	}
	if i := slices.IndexFunc(r.jobs, func(j *job) bool { return j.hasChanged }); i >= 0 {
		text += fmt.Sprintf("; files, variables or options have changed, first for command %d. "+
			"To take the earlier results anyway, set %s=any", r.jobs[i].number, ReuseVariable)
	} else if r.adoptedDone == 0 {
		text += ", because no earlier command with the same text and number has succeeded"
	}
	if slices.ContainsFunc(r.jobs, func(j *job) bool { return j.wasDone && j.earlier.Outside == "" }) {
		text += ". The nodes cannot tell which of their files these have read: if one has changed, use a new name"
	}
	r.Say(text)
}

// warnUnadopted warns about unfinished tasks of earlier starts that no job has taken. Call it when all have a task.
// They are not cancelled, because the user may start their commands again.
func (r *run) warnUnadopted() {
	unfinished := map[string]bool{}
	for _, t := range r.earlier {
		if t.Status != "SUCCESS" {
			unfinished[t.ID] = true
		}
	}
	for _, j := range r.jobs {
		delete(unfinished, j.id)
	}
	if len(unfinished) > 0 {
		r.warn(fmt.Sprintf("unfinished commands of an earlier start differ from these, and go on: %d; to stop them, "+
			"run `pytasks runs cancel %s` and start again", len(unfinished), cmdline.Quote(r.name)))
	}
}

// This section keeps a list of the files and folders that the commands of a named run have created here. After
// `convert a.jpg a.png` has come back, a.png would go along at the next start, and make the command differ from
// itself. So a start leaves out what its own commands have created, as if the run had not been interrupted.
//
// The list is in the cache folder. If it is lost, those commands run again.

// commandID stands for a command in the list.
func commandID(command string) string { return fmt.Sprintf("%.12x", sha256.Sum256([]byte(command))) }

// noteCreated adds to the list before a job creates something, because the program may be killed at any time.
func (r *run) noteCreated(j *job, name, digest string) {
	if file, err := os.OpenFile(r.createdList, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600); err == nil {
		defer file.Close()
		fmt.Fprintf(file, "%s %q %q\n", commandID(j.command), name, digest)
	}
}

// leaveOutCreated removes from the inputs what the list has for the commands of this start, unless it has changed
// since. These commands may replace it.
func (r *run) leaveOutCreated() {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", r.Dir, r.Target, r.name))
	r.createdList = filepath.Join(r.CacheDir, fmt.Sprintf("%.16x.created", sum))
	target := localfile.Portable(r.Target)
	if !path.IsAbs(target) {
		target = path.Join(r.Dir, target)
	}
	isCreated, seen := map[string]bool{}, map[*input]bool{}
	text, _ := os.ReadFile(r.createdList) // there may be none
	for line := range strings.Lines(string(text)) {
		var creator, name, digest string
		if _, err := fmt.Sscanf(line, "%s %q %q", &creator, &name, &digest); err != nil || !r.commands[creator] {
			continue
		}
		if local := path.Join(target, name); !isCreated[local] && r.target.has(name, digest) {
			isCreated[local], r.target.created[name] = true, digest
		}
	}
	for _, j := range r.jobs {
		j.inputs = slices.DeleteFunc(j.inputs, func(in *input) bool {
			if !seen[in] {
				seen[in] = true
				in.entries = without(in.entries, func(name string) bool { return isCreated[path.Join(r.Dir, name)] })
			}
			return len(in.entries) == 0
		})
	}
}

// without removes entries from a list in which each folder comes before its content. It keeps a folder that has
// something left in it.
func without(entries []shelljob.Entry, remove func(name string) bool) (kept []shelljob.Entry) {
	next := ""
	for _, e := range slices.Backward(entries) {
		if name := string(e.Path); !remove(name) || strings.HasPrefix(next, name+"/") {
			kept, next = append(kept, e), name
		}
	}
	slices.Reverse(kept)
	return kept
}
