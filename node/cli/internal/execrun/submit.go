package execrun

import (
	"archive/zip"
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/ids"
	"pytasks/taskpacks/shelljob"
)

const (
	packName     = "exec"
	packManifest = `{"name": "` + packName + `", "kind": "command", "calls": true}`

	// A batch ends at any of these limits, so that commands start while the inputs of others are sent.
	batchTasks     = 250
	batchFileBytes = 64 << 20
	batchTextBytes = 4 << 20
	// maxAhead is how many commands are queued beyond the one whose output is next.
	maxAhead = 10_000

	// outage is how long the cluster may be unavailable before a run gives up.
	outage = 2 * time.Minute
	// cancelTime limits what a run still does after it was stopped.
	cancelTime = 15 * time.Second
)

// patiently calls try until it succeeds, fails for good, or the cluster has been unavailable for too long.
func patiently(ctx context.Context, try func() error) error {
	var giveUp time.Time
	for {
		err := try()
		refused, isRefusal := errors.AsType[*client.APIError](err)
		switch {
		case !isTemporary(err) || ctx.Err() != nil:
			return err
		case isRefusal && refused.Status == http.StatusTooManyRequests: // the queue is full, until some commands end
			giveUp = time.Time{}
		case giveUp.IsZero():
			giveUp = time.Now().Add(outage)
		case time.Now().After(giveUp):
			return err
		}
		if err := client.Pause(ctx, time.Second); err != nil {
			return err
		}
	}
}

// isTemporary reports whether a request has failed, and may succeed later.
func isTemporary(err error) bool {
	if refused, ok := errors.AsType[*client.APIError](err); ok {
		return refused.Status == http.StatusTooManyRequests || refused.Status > http.StatusInternalServerError
	}
	_, isLocal := errors.AsType[*fs.PathError](err)
	return err != nil && !isLocal
}

// hasCode reports whether a node has refused a request with one of these codes.
func hasCode(err error, codes ...string) bool {
	refused, ok := errors.AsType[*client.APIError](err)
	return ok && slices.Contains(codes, refused.Code)
}

// pack returns the archive of the pack that runs commands, and its release.
func (r *run) pack() (archive []byte, release string) {
	var out bytes.Buffer
	files := zip.NewWriter(&out) // writing to a buffer cannot fail
	manifest, _ := files.CreateHeader(&zip.FileHeader{Name: taskpacks.ManifestFile})
	_, _ = manifest.Write([]byte(packManifest))
	_ = files.Close()
	if archive = out.Bytes(); r.packages != nil {
		archive = r.packages.Archive
	}
	sum := sha256.Sum256(archive)
	return archive, fmt.Sprintf("script+%x", sum[:16])
}

// connect makes sure that the cluster can run commands, and reports whether it has runs.
func (r *run) connect(ctx context.Context) (hasRuns bool, err error) {
	view, err := r.API.Cluster(ctx)
	if err == nil && view.Level > 0 && view.Level < ids.Level3 {
		return false, fmt.Errorf("pytasks exec needs cluster level %d, and this cluster has level %d; "+
			"upgrade all its nodes, and check `pytasks cluster status`", ids.Level3, view.Level)
	}
	if err != nil && !hasCode(err, wire.CodeForbidden) { // then the next request finds out
		return false, err
	}
	hasRuns = view.Level >= ids.Level4
	if err != nil {
		_, _, err = r.API.Runs(ctx, url.Values{"limit": {"1"}})
		hasRuns = err == nil
	}
	if r.isNamed() && !hasRuns {
		return false, cmp.Or(err, errors.New("--run needs cluster level 4; upgrade all nodes, or use --resume"))
	}
	r.openSlots(view)
	return hasRuns, r.install(ctx)
}

func (r *run) install(ctx context.Context) error {
	archive, release := r.pack()
	var unsent error // Python has been patient already
	err := patiently(ctx, func() error {
		_, err := r.API.Release(ctx, packName, release)
		if _, refused := errors.AsType[*client.APIError](err); !refused {
			return err
		}
		if unsent = r.packages.Send(ctx); unsent != nil {
			return nil
		}
		p, err := r.API.InstallArchive(ctx, archive, "application/zip", url.Values{}, nil)
		for i := 0; err == nil && i < len(p.Warnings); i++ {
			r.warn(p.Warnings[i])
		}
		return err
	})
	if hasCode(err, wire.CodeBadPack) && strings.Contains(err.Error(), "must list its tasks") {
		return errors.New("this node is too old for pytasks exec; upgrade all nodes of the cluster")
	}
	return cmp.Or(unsent, err)
}

// submit queues all jobs, and passes them to queued in order. It starts their waits in g.
func (r *run) submit(ctx context.Context, g *errgroup.Group, queued chan<- *job) error {
	defer close(queued)
	size := transfers // the first batches are small, so that the first output comes soon
	for rest, most := r.jobs, batchTasks; len(rest) > 0; size = min(2*size, most) {
		if r.delivered != nil {
			size = 1
		}
		batch := nextBatch(rest, r.freeSlots(ctx, size))
		if len(batch) == 0 {
			return context.Cause(ctx)
		}
		switch err := r.submitBatch(ctx, batch); {
		case errors.Is(err, errHalted):
			return nil
		case isTooLarge(err) && len(batch) > 1:
			most = len(batch) / 2
			continue
		case err != nil:
			return err
		}
		rest = rest[len(batch):]
		for i := 0; i < len(batch) && r.slots != nil; i++ {
			r.slots <- struct{}{}
		}
		if r.isHalted() { // the first cancellation may have missed this batch
			g.Go(func() error { return r.cancel(ctx, !r.Halt.now) })
		}
		g.Go(func() error { return r.await(ctx, g, batch) })
		for _, j := range batch {
			select {
			case queued <- j:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		if r.delivered != nil {
			select {
			case <-r.delivered:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}
	r.warnUnadopted()
	return nil
}

func nextBatch(jobs []*job, most int) []*job {
	const entryText = 256 // about how long an entry is in JSON
	var files, text int64
	seen := map[*input]bool{}
	for i, j := range jobs {
		if i == most || files > batchFileBytes || text > batchTextBytes {
			return jobs[:i]
		}
		text += int64(len(j.command))
		for _, in := range j.inputs {
			text += entryText * int64(min(len(in.entries), maxLoose))
			for k := 0; k < len(in.entries) && !seen[in]; k++ {
				files += in.entries[k].Size
			}
			seen[in] = true
		}
	}
	return jobs
}

var errHalted = errors.New("the run has halted") // while submitBatch was uploading

// isTooLarge reports whether a node or a proxy has refused a request for its size.
func isTooLarge(err error) bool {
	refused, ok := errors.AsType[*client.APIError](err)
	return ok && refused.Status == http.StatusRequestEntityTooLarge
}

func (r *run) submitBatch(ctx context.Context, batch []*job) error {
	for tries := 1; ; tries++ {
		if err := r.snapshot(ctx); err != nil {
			return err
		}
		tasks := make([]client.Submission, len(batch))
		uploads, uploading := errgroup.WithContext(ctx)
		uploads.SetLimit(transfers)
		for i, j := range batch {
			uploads.Go(func() (err error) {
				tasks[i], err = r.submission(uploading, j)
				return err
			})
		}
		if err := uploads.Wait(); err != nil {
			return err
		}
		if r.isHalted() {
			return errHalted
		}
		if err := r.findEarlier(ctx, batch, tasks); err != nil {
			return err
		}
		fresh, tasks := adopt(batch, tasks)
		answer, err := r.queue(ctx, tasks)
		switch {
		case err == nil && len(answer.IDs) != len(fresh):
			return fmt.Errorf("the node has returned %d ids for %d tasks", len(answer.IDs), len(fresh))
		case err == nil:
			for i, j := range fresh {
				j.id = answer.IDs[i]
			}
			for _, j := range batch {
				j.finished = make(chan struct{})
			}
			r.mu.Lock()
			r.queued += len(fresh)
			r.mu.Unlock()
			for _, text := range answer.Warnings {
				r.warn(taskIndex.ReplaceAllString(text, ""))
			}
			return nil
		case tries == 3:
			return err
		case hasCode(err, wire.CodeNoFile): // in a long run, an upload can expire
			r.uploader = &uploader{api: r.API, meter: r.meter, dir: r.Dir, again: true}
		case hasCode(err, wire.CodeUnknownRelease, wire.CodeNoPack): // newer scripts have displaced the pack
			if err := r.install(ctx); err != nil {
				return err
			}
		default:
			return err
		}
	}
}

// taskIndex matches the position in a batch with which a warning starts.
var taskIndex = regexp.MustCompile(`^tasks\[\d+\]:? *`)

// queue submits tasks once, even if it has to repeat the request.
func (r *run) queue(ctx context.Context, tasks []client.Submission) (answer *wire.BatchQueued, err error) {
	if len(tasks) == 0 {
		return &wire.BatchQueued{}, nil
	}
	// A request that is under way when the run is stopped must end first, or cancel would miss its tasks.
	sending, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cancelTime, stop) })()
	key := rand.Text()
	err = patiently(ctx, func() (err error) {
		answer, err = r.API.SubmitBatch(sending, tasks, key)
		if refused, ok := errors.AsType[*client.APIError](err); !ok || refused.Status >= http.StatusInternalServerError {
			r.hasTasks = true
		} else if refused.Code == wire.CodeQueueFull && strings.Contains(refused.Message, "held back") {
			r.warn(refused.Message)
		} else if refused.Code == wire.CodeQueueFull {
			r.warn("waiting, because the cluster's queue is full")
		}
		return err
	})
	return answer, err
}

// notInType matches what cannot be in the name of a task type.
var notInType = regexp.MustCompile(`[^\w.+-]+`)

// typeName returns the name of a program as a part of a task type.
func typeName(program string) string {
	name := cmp.Or(strings.Trim(notInType.ReplaceAllString(program, "_"), "._"), "bash")
	return name[:min(len(name), 64)]
}

// submission uploads the inputs of a job, and returns its task.
func (r *run) submission(ctx context.Context, j *job) (task client.Submission, err error) {
	args := shelljob.Job{
		Command: shelljob.Text(j.command), Dir: shelljob.Text(r.Dir[1:]), Stdin: r.stdin, Umask: fmt.Sprintf("%03o", r.Umask),
		Env: texts(slices.Concat(r.conventions(), r.Env, j.functions)), Locale: texts(r.Locale),
	}
	if !r.Single {
		args.Env = append(args.Env, shelljob.Text("PARALLEL_SEQ="+strconv.Itoa(j.number)))
	}
	if args.Files, err = r.uploader.tree(ctx, j.inputs); err != nil {
		return task, err
	}
	args.Files.Entries = append(args.Files.Entries, r.journals...)
	task = r.Task
	task.Run, task.Folder = r.name, r.version
	task.Type, task.Release, task.Tags = packName+".call."+typeName(j.program), r.release, []string{r.tag}
	if r.Jobs > 0 {
		task.Limit = fmt.Appendf(nil, `{"key":%q,"running":%d}`, r.tag, r.Jobs)
	}
	text, err := json.Marshal(args)
	if err == nil {
		err = json.Unmarshal(text, &task.Args)
	}
	if err == nil && r.isNamed() {
		var key string
		keyed := task
		keyed.Folder = r.folderKey // the version differs in each start
		key, err = resumeKey(keyed)
		task.ResumeKeys = []string{key, looseKey(j)}
	}
	return task, err
}

func texts(all []string) (out []shelljob.Text) {
	for _, text := range all {
		out = append(out, shelljob.Text(text))
	}
	return out
}

// await waits until the tasks of a batch have ended.
func (r *run) await(ctx context.Context, g *errgroup.Group, batch []*job) error {
	waiting := map[string]*job{}
	for _, j := range batch {
		waiting[j.id] = j
	}
	for len(waiting) > 0 {
		err := patiently(ctx, func() error {
			if len(waiting) == 0 {
				return nil
			}
			return r.API.AwaitSome(ctx, slices.Collect(maps.Keys(waiting)), func(id string, t *client.Task, err error) {
				if j := waiting[id]; j != nil {
					delete(waiting, id)
					j.task, j.err = t, err
					if r.countFinished(j); j.halts {
						g.Go(func() error { return r.cancel(ctx, !r.Halt.now) })
					}
					if j.earlier.Status == "STARTED" && err == nil && r.Getenv(ReuseVariable) != "any" {
						g.Go(func() error { return r.warnIfOutdated(ctx, j) })
					}
					close(j.finished)
				}
			})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// cancel cancels the unfinished tasks of the run. With letFinish, those that have started go on.
func (r *run) cancel(ctx context.Context, letFinish bool) error {
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelTime+time.Duration(len(r.jobs))*time.Millisecond)
	defer stop()
	err := patiently(ctx, func() error {
		filter := url.Values{"tag": {r.tag}}
		if r.isNamed() { // another user's run may have the same tag
			filter.Set("run", r.name)
		}
		if letFinish {
			filter.Set("running", "finish")
		}
		return r.API.ChangeAll(ctx, "cancel", filter, 0, func(*client.Changed) error { return nil })
	})
	if err != nil {
		return fmt.Errorf("some commands may still run; stop them with `pytasks task cancel --tag %s`: %w", r.tag, err)
	}
	return nil
}
