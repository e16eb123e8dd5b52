package executor

import (
	"encoding/json"
	"strings"

	"pytasks/fsm"
)

const (
	// maxProgressText limits the text of a progress report, in bytes.
	maxProgressText = 256
	// maxReports limits the progress reports in a heartbeat, which must stay small.
	maxReports = 1000
)

// setProgress stores the progress that the code of an attempt has reported. data may be nil.
func (e *Executor) setProgress(a *attempt, fraction float64, text string, data json.RawMessage) {
	if len(text) > maxProgressText {
		text = strings.ToValidUTF8(text[:maxProgressText], "") // without half a character at the end
	}
	p := &fsm.TaskProgress{Key: a.task.Key, Attempt: a.task.Attempt, Fraction: fraction, Text: text}
	e.mu.Lock()
	a.progress, a.progressData = p, data
	e.mu.Unlock()
	select {
	case e.progressChanged <- struct{}{}:
	default:
	}
}

// ProgressChanged returns a channel that receives a value after a task has reported progress.
func (e *Executor) ProgressChanged() <-chan struct{} { return e.progressChanged }

// Progress returns the latest progress of up to 1,000 running tasks that have reported any, without its
// data. The leader receives it with heartbeats; it is never written to the log.
func (e *Executor) Progress() []*fsm.TaskProgress {
	e.mu.Lock()
	defer e.mu.Unlock()
	var out []*fsm.TaskProgress
	for _, a := range e.attempts {
		if a.progress != nil && a.state == attemptRunning && len(out) < maxReports {
			out = append(out, a.progress)
		}
	}
	return out
}

// ProgressOf returns the latest progress of an attempt on this node, with its data. It returns nil if
// there is no such attempt, or if it has reported none.
func (e *Executor) ProgressOf(key fsm.Key, number uint32) *fsm.Progress {
	e.mu.Lock()
	defer e.mu.Unlock()
	a := e.attempts[key]
	if a == nil || a.task.Attempt != number || a.progress == nil {
		return nil
	}
	return &fsm.Progress{Fraction: a.progress.Fraction, Text: a.progress.Text, Data: a.progressData}
}
