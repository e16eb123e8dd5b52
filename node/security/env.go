package security

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// Env has the environment variables for tasks. It implements httpapi.Env and executor.Secrets.
type Env struct {
	state   *fsm.State
	queue   *fsm.Queue
	secrets *Secrets

	// Fallback, if it is not nil, provides the variables that are not set in the cluster. Set it
	// before tasks run.
	Fallback func(name string) (value string, ok bool)

	mu sync.Mutex
	// known has the values of all variables since the node was started. Processes that run tasks
	// may still know a value that has been replaced. Guarded by mu.
	known map[*fsm.EnvVariable]string
}

// NewEnv returns the variables in the state. Changes go through the queue.
func NewEnv(state *fsm.State, queue *fsm.Queue, secrets *Secrets) *Env {
	return &Env{state: state, queue: queue, secrets: secrets, known: map[*fsm.EnvVariable]string{}}
}

// Variables returns all variables, sorted by name and pack. Their values are encrypted.
func (e *Env) Variables() []*fsm.EnvVariable { return e.state.EnvVariables() }

// Set sets a variable for a pack, or for all packs if pack is fsm.AllPacks. It returns
// fsm.ErrInvalid if there are too many variables.
func (e *Env) Set(ctx context.Context, name, pack, value string) error {
	for {
		by, sealed := e.secrets.seal(envLabel, []byte(value))
		put := &fsm.EnvPut{Name: name, Pack: pack, Sealed: sealed, SealedBy: by}
		_, err := e.queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_EnvPut{EnvPut: put}})
		// If the command is applied after the end of a rotation, nobody can decrypt the value. A
		// rotation ends only after this node uses the new secret, so it is enough to compare them
		// now.
		if err != nil || e.secrets.isCurrent(by) {
			return err
		}
	}
}

// Remove removes a variable for a pack, or for every pack if pack is empty. It returns
// fsm.ErrNotFound if there is none.
func (e *Env) Remove(ctx context.Context, name, pack string) error {
	remove := &fsm.EnvRemove{Name: name, Pack: pack}
	_, err := e.queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_EnvRemove{EnvRemove: remove}})
	return err
}

// Secrets returns the values of variables for a task type; see executor.Secrets.
func (e *Env) Secrets(ctx context.Context, index uint64, taskType string, names []string) ([]string, error) {
	pack := fsm.PackOf(taskType)
	var env []string
	for _, name := range names {
		if e.state.EnvVariable(pack, name) == nil {
			// This node may be behind, if the leader is too old to send AssignmentNotice.EnvIndex. It
			// waits only now, because that can take 100 ms.
			if err := e.state.WaitApplied(ctx, index); err != nil {
				return nil, err
			}
		}
		value, err := e.value(pack, name)
		if err != nil && e.Fallback != nil {
			var ok bool
			if value, ok = e.Fallback(name); !ok {
				return nil, taskpacks.Permanent(fmt.Errorf("%w; set it as an environment variable, and start the program again", err))
			}
		} else if err != nil {
			return nil, taskpacks.Permanent(
				fmt.Errorf("%w; run `pytasks var set %s --pack %s`, then retry the task", err, name, pack))
		}
		env = append(env, name+"="+value)
	}
	return env, nil
}

// Known returns the values that are set for the pack of a task type, and those that were set
// earlier; see executor.Secrets. It decrypts each only once, because it is called for every
// attempt.
func (e *Env) Known(taskType string) []string {
	variables := e.state.EnvVariables()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range variables {
		if _, ok := e.known[v]; !ok {
			if value, err := e.secrets.open(envLabel, v.SealedBy, v.Sealed); err == nil {
				e.known[v] = string(value)
			}
		}
	}
	pack := fsm.PackOf(taskType)
	var values []string
	for v, value := range e.known {
		if v.Pack == pack || v.Pack == fsm.AllPacks {
			values = append(values, value)
		}
	}
	return values
}

func (e *Env) value(pack, name string) (string, error) {
	for {
		v := e.state.EnvVariable(pack, name)
		if v == nil {
			return "", fmt.Errorf("the secret %s is not set for the pack %s", name, pack)
		}
		value, err := e.secrets.open(envLabel, v.SealedBy, v.Sealed)
		if err == nil {
			return string(value), nil
		}
		// At the end of a rotation, this node may drop the old cluster secret just before it opens
		// v. Then the state already has v encrypted with the new one.
		if v == e.state.EnvVariable(pack, name) {
			return "", fmt.Errorf("the secret %s cannot be decrypted: %w", name, err)
		}
	}
}

// Open returns a variable for an invited node, which has no secret: with its value in clear text, and without who
// has set it. If this node cannot decrypt the value, the result has none, and SealedBy says so.
func (e *Env) Open(v *fsm.EnvVariable) *fsm.EnvVariable {
	value, err := e.value(v.Pack, v.Name)
	if err != nil {
		return &fsm.EnvVariable{Name: v.Name, Pack: v.Pack, SealedBy: v.SealedBy}
	}
	return &fsm.EnvVariable{Name: v.Name, Pack: v.Pack, Sealed: []byte(value)}
}

// updateEnv encrypts the variables again after the cluster secret changed.
func (u *Upkeep) updateEnv(ctx context.Context) error {
	var errs []error
	for _, v := range u.cfg.State.EnvVariables() {
		by, sealed, err := u.cfg.Secrets.reseal(envLabel, v.SealedBy, v.Sealed)
		if err == nil && by != v.SealedBy {
			put := &fsm.EnvPut{Name: v.Name, Pack: v.Pack, Sealed: sealed, SealedBy: by, Version: v.Version}
			_, err = u.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_EnvPut{EnvPut: put}})
		}
		if err != nil && !errors.Is(err, fsm.ErrConflict) { // a user has just set it
			errs = append(errs, fmt.Errorf("encrypt the variable %s for the pack %s again: %w", v.Name, v.Pack, err))
		}
	}
	return errors.Join(errs...)
}

// ForPack returns all variables that are set for a pack or for all packs, as "KEY=value", sorted by name.
func (e *Env) ForPack(pack string) ([]string, error) {
	var env []string
	last := ""
	for _, v := range e.state.EnvVariables() {
		if v.Name == last || v.Pack != pack && v.Pack != fsm.AllPacks {
			continue
		}
		last = v.Name
		value, err := e.value(pack, v.Name)
		if err != nil && e.state.EnvVariable(pack, v.Name) == nil {
			continue // it has just been removed
		}
		if err != nil {
			return nil, err
		}
		env = append(env, v.Name+"="+value)
	}
	return env, nil
}
