package packs

import (
	"context"
	"fmt"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Env has the environment variables for tasks. Errors carry the codes of package fsm.
type Env interface {
	// Variables returns all variables, sorted by name and pack.
	Variables() []*fsm.EnvVariable
	// Set sets a variable for a pack, or for all packs if pack is fsm.AllPacks. It returns
	// fsm.ErrInvalid if there are too many variables.
	Set(ctx context.Context, name, pack, value string) error
	// Remove removes a variable for a pack, or for every pack if pack is empty.
	Remove(ctx context.Context, name, pack string) error
}

// env is GET /env.
func (a *API) env(c *rest.Call) (any, error) {
	list := []wire.Env{}
	for _, v := range a.Env.Variables() {
		list = append(list, wire.Env{
			Name: v.Name, Pack: v.Pack, ChangedAt: time.UnixMilli(v.ChangedMs).UTC(), ChangedBy: v.ChangedBy,
		})
	}
	return wire.EnvList{Variables: list}, nil
}

// envChange has a name of its own, because errors about the body mention it.
type envChange wire.EnvChange

// check returns an error if the change is invalid. The error never contains the value.
func (e *envChange) check() error {
	err := taskpacks.CheckEnvName(e.Name)
	if err == nil && e.Pack != fsm.AllPacks {
		err = taskpacks.CheckName("pack", e.Pack)
	}
	switch {
	case err != nil:
		return err
	case e.Value == "":
		return fmt.Errorf("the value of %s is empty", e.Name)
	case len(e.Value) > fsm.MaxEnvValue:
		return fmt.Errorf("the value of %s has %d bytes, but the limit is %d", e.Name, len(e.Value), fsm.MaxEnvValue)
	case strings.Contains(e.Value, "\x00"):
		return fmt.Errorf("the value of %s contains a zero byte, which environment variables cannot have", e.Name)
	}
	return nil
}

// setEnv is POST /env.
func (a *API) setEnv(c *rest.Call, change *envChange) (any, error) {
	if err := change.check(); err != nil {
		return nil, problem.New(wire.CodeInvalid, err.Error())
	}
	if err := a.Env.Set(c.WriteContext(), change.Name, change.Pack, change.Value); err != nil {
		return nil, failEnv(err, change.Name, change.Pack)
	}
	return wire.Done{Name: change.Name, Status: "changed"}, nil
}

// removeEnv is DELETE /env/:name.
func (a *API) removeEnv(c *rest.Call) (any, error) {
	name, pack := c.Param("name"), c.Query.Get("pack")
	if err := a.Env.Remove(c.WriteContext(), name, pack); err != nil {
		return nil, failEnv(err, name, pack)
	}
	return wire.Done{Name: name, Status: "removed"}, nil
}

func failEnv(err error, name, pack string) error {
	if pack != "" {
		name += " for the pack " + pack
	}
	return problem.OfEntry(err, "There is no variable "+name+". GET /env lists the variables.",
		fmt.Sprintf("There are already %d variables. Remove one that no task needs.", fsm.MaxEnvVariables))
}
