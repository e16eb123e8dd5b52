// Package checkpoints interrupts long tasks on three real nodes, and checks that they continue from their
// checkpoints.
package checkpoints
