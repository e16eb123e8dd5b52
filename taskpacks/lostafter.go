package taskpacks

import "time"

// MinLostAfter and MaxLostAfter are the range of Spec.LostAfter.
const (
	MinLostAfter = 15 * time.Second
	MaxLostAfter = 24 * time.Hour
)

// LostAfter sets how long an attempt may run while its node has no contact with the cluster, from MinLostAfter
// to MaxLostAfter. Zero means a default that grows with the time that the attempt has run.
func LostAfter(d time.Duration) Option { return func(s *Spec) { s.LostAfter = d } }
