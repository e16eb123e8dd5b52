//go:build !linux

package harness

// System has limits only on Linux.
type System struct{}

func (p *Process) startOnSystem() error { return p.Cmd.Start() }
