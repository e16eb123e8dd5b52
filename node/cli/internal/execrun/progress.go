package execrun

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

// This file tells the cluster and the terminal how far a run is.

// reportTime limits the last report. Nothing but the run's status and counts depend on it.
const reportTime = 3 * time.Second

// renewal is how often a report is repeated, because the cluster takes a long silence for a kill.
const renewal = 5 * time.Second

// isNamed reports whether the user has named the run, so that it can be resumed.
func (r *run) isNamed() bool { return r.Task.Run != "" }

// chooseName names the run, and starts its display.
func (r *run) chooseName(hasRuns bool) {
	label, page := typeName(r.jobs[0].program), ""
	switch {
	case r.isNamed():
		// All starts share the tag, so that --jobs and --halt also apply to the tasks of earlier ones.
		sum := sha256.Sum256(fmt.Appendf(nil, "%q %q", r.Dir, r.Task.Run))
		r.name, r.tag = r.Task.Run, fmt.Sprintf("exec-%x", sum[:8])
	case hasRuns:
		r.name = newName(label)
	}
	if r.name != "" {
		label, page = r.name, "pytasks: "+r.PageHint(r.API.RunPage("", r.name))
	}
	r.meter = runview.NewMeter(label, len(r.jobs))
	r.Bar.Show(r.meter, page)
}

func newName(label string) string { return fmt.Sprintf("%s-%08x", label, rand.Uint32()) }

// startReports reports to the cluster what it cannot count, until stop is called. For a named run, it first marks
// the start, and reads the earlier ones. If stop comes before all jobs have ended, it reports the others as dropped,
// unless the run has a name.
func (r *run) startReports(ctx context.Context) (stop func(), err error) {
	if r.name == "" {
		return func() {}, nil
	}
	var sent wire.RunReport
	var ownStart int
	latestStart := func(ctx context.Context) int { // 0 if it is unknown
		now, _ := r.API.Run(ctx, "", r.name)
		return now.Starts
	}
	if r.isNamed() {
		sent = wire.RunReport{Total: len(r.jobs), Active: true}
		start := wire.RunReport{Start: true, Total: sent.Total, Active: true, Commit: commitOf(ctx, r.Dir)}
		if err := patiently(ctx, func() error { return r.API.ReportRun(ctx, r.name, start) }); err != nil {
			return nil, fmt.Errorf("--run: %w", err)
		}
		ownStart = latestStart(ctx)
		if err := patiently(ctx, func() error { return r.readEarlier(ctx) }); err != nil {
			return nil, fmt.Errorf("--run: read the earlier starts: %w", err)
		}
	}
	began, sentAt := time.Now(), time.Now()
	send := func(sending context.Context, isLast bool) {
		report := r.currentReport(isLast)
		report.Active = !isLast || r.isNamed() && ctx.Err() != nil // after Ctrl-C, its commands go on
		timed := report
		timed.Seconds = time.Since(began).Seconds()
		isDue := report != sent || time.Since(sentAt) > renewal
		if isDue && r.API.ReportRun(sending, r.name, timed) == nil { // otherwise, the next one makes up for it
			sent, sentAt = report, time.Now()
		}
	}
	// A report that is under way must end before the last one starts, or it could replace that.
	sending, abort := context.WithCancel(context.WithoutCancel(ctx))
	waiting, end := context.WithCancel(sending)
	var running sync.WaitGroup
	running.Go(func() {
		for send(sending, false); client.Pause(waiting, time.Second) == nil; {
			send(sending, false)
		}
		send(sending, true)
		hasAll := ownStart > 0 && ctx.Err() == nil && r.report.delivered == len(r.jobs)
		if hasAll && latestStart(sending) == ownStart { // the mark is about the latest start
			// Nodes of earlier releases would refuse the whole report with this field.
			_ = r.API.ReportRun(sending, r.name, wire.RunReport{Fetched: true})
		}
	})
	if r.Bar != nil {
		running.Go(func() { r.meter.Watch(waiting, r.API, r.Say) })
	}
	return func() {
		end()
		defer abort()
		defer time.AfterFunc(reportTime, abort).Stop()
		running.Wait()
	}, nil
}

func (r *run) currentReport(isLast bool) wire.RunReport {
	r.mu.Lock()
	defer r.mu.Unlock()
	report := wire.RunReport{
		Total: len(r.jobs), Reused: r.adoptedDone, Failed: r.adoptedFailed,
		Uploading: math.Floor(r.meter.UploadTime().Seconds()), // whole seconds, so that small uploads need no report
	}
	if isLast && !r.isNamed() { // otherwise, the next start sends them
		report.Dropped = len(r.jobs) - r.queued - r.adoptedDone - r.adoptedFailed
	}
	return report
}

// awaitFetched waits for the outcome of the job whose output is next. Standard output has only complete outputs,
// because a command may run again. Until then, a terminal shows the last lines of the job's log below the bar.
func (r *run) awaitFetched(ctx context.Context, j *job) {
	var slow <-chan time.Time
	if r.ShowsLog {
		slow = time.After(term.BarDelay)
	}
	following, stop := context.WithCancel(ctx)
	var follower sync.WaitGroup
	defer r.meter.ClearOutput()
	defer follower.Wait()
	defer stop()
	for {
		select {
		case <-slow:
			follower.Go(func() { _ = r.API.Log(following, j.id, true, r.meter) }) // the outcome has all of it
		case <-j.fetched:
			return
		case <-ctx.Done():
			return
		}
	}
}
