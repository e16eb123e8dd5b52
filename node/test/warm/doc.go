// Package warm tests the option keep_workers, and that each start of a program has new workers without it. It also runs
// the guide to models.
package warm
