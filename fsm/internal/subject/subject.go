// Package subject has what the packages below it share. Each of those is one subject of the state that is not
// part of a task's life. "Subjects" in fsm/doc.go describes their shape.
package subject

import (
	"pytasks/fsm/internal/record"
	"pytasks/taskpacks/forms"
)

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
const (
	// MaxKeyText limits the id of a key or a secret, and the name of an algorithm, in bytes.
	MaxKeyText = 64
	// MaxValue limits what a variable or a webhook keeps secret, in bytes.
	MaxValue = forms.MaxEnvValue
	// MaxSealed is MaxValue after encryption, which adds a few bytes.
	MaxSealed = MaxValue + 64
)

// Input is what a subject knows about the command that it applies, beside the command's fields.
type Input struct {
	Index uint64        // of the log entry
	Level uint32        // of the cluster
	Now   int64         // the cluster's time, for timers, in ms since 1970
	Clock int64         // the time by the members' clocks, for records, in ms since 1970
	Actor *record.Actor // nil if the cluster itself sent the command
}

// Origin returns the Origin of a record that the command sets. The cluster's own commands keep the old one.
func (in Input) Origin(old *record.Origin) *record.Origin {
	if in.Actor == nil || in.Level < record.Level4 {
		return old
	}
	return &record.Origin{ApiKey: in.Actor.ApiKey}
}
