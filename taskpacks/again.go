package taskpacks

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"
)

// MaxAfter limits the ids in Again.After.
const MaxAfter = 100_000

// maxAgainSeconds limits the times of an Again to 100 years, which a Duration can hold.
const maxAgainSeconds = 100 * 365 * 24 * 3600

// Again asks the cluster to run the same task once more, whatever its retry policy says. The attempt
// does not count against its max_attempts. The zero value runs it again at once, unchanged.
type Again struct {
	Delay    time.Duration     // how long to wait before the next attempt
	Args     json.RawMessage   // the new arguments, a JSON object; nil keeps them
	After    []string          // ids of tasks that must finish before the next attempt
	Priority *int              // the new priority, 0 to 9; nil keeps it
	Where    map[string]string // the new labels that a node must have; nil keeps them, and an empty map removes them
	Timeout  time.Duration     // the new time limit of an attempt; 0 keeps it
}

// UnmarshalJSON reads the form that workers send, in which the times are numbers of seconds. It
// leaves all checks to Validate, except those of the JSON types.
func (a *Again) UnmarshalJSON(text []byte) error {
	var sent struct {
		Delay, Timeout float64
		Args           json.RawMessage
		After          []string
		Priority       *int
		Where          map[string]string
	}
	if err := json.Unmarshal(text, &sent); err != nil {
		return fmt.Errorf("again: %w", err)
	}
	if string(sent.Args) == "null" {
		sent.Args = nil
	}
	duration := func(seconds float64) time.Duration {
		return time.Duration(max(-1, min(seconds, maxAgainSeconds+1)) * float64(time.Second))
	}
	*a = Again{
		Delay: max(0, duration(sent.Delay)), Timeout: duration(sent.Timeout),
		Args: sent.Args, After: sent.After, Priority: sent.Priority, Where: sent.Where,
	}
	return nil
}

// Validate describes the first invalid field to the author of the task.
func (a *Again) Validate() error {
	const longest = maxAgainSeconds * time.Second
	switch {
	case a.Delay < 0 || a.Delay > longest || a.Timeout < 0 || a.Timeout > longest:
		return fmt.Errorf("delay %v, timeout %v: use times from 0 to 100 years", a.Delay, a.Timeout)
	case a.Priority != nil && (*a.Priority < 0 || *a.Priority > maxPriority):
		return fmt.Errorf("priority %d: use a number from 0 to %d", *a.Priority, maxPriority)
	case len(a.After) > MaxAfter:
		return fmt.Errorf("after has %d ids, but the limit is %d", len(a.After), MaxAfter)
	}
	return cmp.Or(checkObject("args", a.Args), (&Resources{Where: a.Where}).Validate())
}
