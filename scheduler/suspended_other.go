//go:build !linux

package scheduler

import "time"

// Suspended returns 0, because the time is not known on this system.
func Suspended() time.Duration { return 0 }
