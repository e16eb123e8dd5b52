package runview

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks/forms"
)

// Seconds returns a time for people: 0.25 s, 4.1 s, 26 s, 3:20, 2:05:00.
func Seconds(seconds float64) string {
	switch whole := int(math.Round(seconds)); {
	case seconds < 1:
		return fmt.Sprintf("%.2g s", math.Round(seconds*1000)/1000)
	case seconds < 10:
		return fmt.Sprintf("%.1f s", seconds)
	case whole < 60:
		return fmt.Sprintf("%d s", whole)
	case whole < 3600:
		return fmt.Sprintf("%d:%02d", whole/60, whole%60)
	default:
		return fmt.Sprintf("%d:%02d:%02d", whole/3600, whole/60%60, whole%60)
	}
}

// Rate returns a number of calls per second for people: 120/s, 4.1/s, 2.5/min.
func Rate(perSecond float64) string {
	switch {
	case perSecond >= 10:
		return fmt.Sprintf("%.0f/s", perSecond)
	case perSecond >= 0.1:
		return fmt.Sprintf("%.1f/s", perSecond)
	}
	return fmt.Sprintf("%.1f/min", perSecond*60)
}

// Uploading says how many of size bytes were sent.
func Uploading(sent, size int64) string {
	return fmt.Sprintf("uploading %.1f/%.1f MB", float64(sent)/1e6, float64(size)/1e6)
}

// Finished returns how many calls have succeeded or failed, with the total if it is known: 92/200.
func Finished(c wire.RunCounts) string {
	if c.Total == 0 {
		return fmt.Sprint(c.Done + c.Failed)
	}
	return fmt.Sprintf("%d/%d", c.Done+c.Failed, c.Total)
}

// Counts returns Finished with all other counts that are not 0, or "" if there are no calls.
func Counts(c wire.RunCounts) string {
	if c == (wire.RunCounts{}) {
		return ""
	}
	text := Finished(c)
	if c.Total == 0 {
		text += " finished"
	}
	names := []string{"failed", "cancelled", "running", "waiting", "reused"}
	for i, n := range []int{c.Failed, c.Cancelled, c.Running, c.Waiting, c.Reused} {
		if n > 0 {
			text += fmt.Sprintf(", %d %s", n, names[i])
		}
	}
	return text
}

// Used has the texts of a wire.Usage. Those about what was not measured are empty.
type Used struct{ Phases, CPU, Memory, GPU string }

// Usage describes what tasks have used. u can be nil.
func Usage(u *wire.Usage) (used Used) {
	if u == nil {
		return used
	}
	var phases []string
	p, names := u.Phases, []string{"waiting", "environment", "importing", "transfer", "computing"}
	for i, seconds := range []float64{p.Waiting, p.Environment, p.Importing, p.Transfer, p.Computing} {
		if seconds >= 0.0005 {
			phases = append(phases, names[i]+" "+Seconds(seconds))
		}
	}
	used.Phases = strings.Join(phases, ", ")
	if u.CPU > 0 {
		used.CPU = Seconds(u.CPU)
	}
	if u.GPU > 0 {
		used.GPU = Seconds(u.GPU)
	}
	if u.GPU > 0 && u.GPUMemory > 0 {
		used.GPU += fmt.Sprintf(", cards %.0f %% busy, with at most %s in use", 100*u.GPUBusy/u.GPU, forms.RoundSize(u.GPUMemory))
	}
	if u.PeakMemory > 0 {
		used.Memory = forms.RoundSize(u.PeakMemory)
	}
	return used
}

// Preview has the texts that an Executor adds to a task, whose arguments and result are pickles.
type Preview struct {
	Args   string // of its first call
	Result string // says that there is none if the client is too old to add one
	Failed string // the call that has failed, with its arguments; may be empty
}

// PreviewOf returns the previews of a task. ok is false unless an Executor has sent it.
func PreviewOf(t *wire.Task) (p Preview, ok bool) {
	var args struct{ Call, Workers *string }
	if !strings.Contains(t.Type, ".call.") || json.Unmarshal(t.Args, &args) != nil ||
		args.Call == nil || args.Workers == nil {
		return p, false
	}
	result := struct{ Value string }{"(a pickle)"}
	_ = json.Unmarshal(t.Result, &result) // an unfinished task has none
	var exception struct{ Call string }
	if t.Error != nil && t.Error.Exception != nil {
		_ = json.Unmarshal(*t.Error.Exception, &exception) // it can be any JSON
	}
	return Preview{Args: *args.Call, Result: result.Value, Failed: exception.Call}, true
}

// WithoutMessage removes the rest of Celery's message from the end of a task's arguments, unless it has the
// arguments themselves.
func WithoutMessage(args []byte) []byte {
	before, message, found := bytes.Cut(args, []byte(`,"$celery":`))
	if plain := slices.Concat(before, []byte("}")); found && !bytes.HasPrefix(message, []byte(`{"args"`)) && json.Valid(plain) {
		return plain
	}
	return args
}
