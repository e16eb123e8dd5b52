package config

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"pytasks/node/internal/yamlfile"
)

// Pools is a list of pools in YAML or JSON.
type Pools string

// Pool says how the leader gets one more machine of some size.
type Pool struct {
	Name string
	// Command starts one machine, and Cancel, which may be empty, ends it. Both are a program and its arguments.
	Command, Cancel []string
	// Max limits the machines that are ordered or running.
	Max int
	// CPUs, Memory, GPUs, Labels, IdleExit and TimeLimit are the options of its nodes. Default IdleExit: 5m.
	CPUs, GPUs          int
	Memory              int64
	Labels              []string
	IdleExit, TimeLimit time.Duration
	// StartTimeout is how long a node may take to join. Default: 15m.
	StartTimeout time.Duration
}

// MaxStartTimeout limits Pool.StartTimeout, which is how long an invitation lasts.
const MaxStartTimeout = 7 * 24 * time.Hour

const maxPools, maxPoolSize, maxPoolsBytes = 32, 1000, 64 << 10

var poolName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,31}$`)

// Parse returns the pools.
func (p Pools) Parse() ([]Pool, error) {
	if len(p) > maxPoolsBytes {
		return nil, fmt.Errorf("the fleets have more than %d KiB; put long commands into scripts", maxPoolsBytes>>10)
	}
	list, err := yamlfile.Parse([]byte(p))
	if err != nil || list == nil {
		return nil, err
	}
	pools, _, err := parsePools(list)
	return pools, err
}

// parsePools also returns the line of an error.
func parsePools(list *yaml.Node) (pools []Pool, line int, err error) {
	if !isListOfMaps(list, maxPools) {
		return nil, list.Line, fmt.Errorf("write a list of at most %d fleets, each beginning with `- name: NAME`", maxPools)
	}
	for _, item := range list.Content {
		p := Pool{IdleExit: 5 * time.Minute, StartTimeout: 15 * time.Minute}
		fields := map[string]any{
			"name": &p.Name, "command": (*command)(&p.Command), "cancel": (*command)(&p.Cancel), "max": &p.Max,
			"cpus": &p.CPUs, "memory": &p.Memory, "gpus": &p.GPUs, "labels": &p.Labels,
			"idle-exit": &p.IdleExit, "time-limit": &p.TimeLimit, "start-timeout": &p.StartTimeout,
		}
		if line, err := setFields("a fleet", item, fields); err != nil {
			return nil, line, err
		}
		if slices.ContainsFunc(pools, func(other Pool) bool { return other.Name == p.Name }) {
			return nil, item.Line, fmt.Errorf("two fleets have the name %s; rename one", p.Name)
		}
		if err := p.check(); err != nil {
			return nil, item.Line, fmt.Errorf("fleet %q: %w", p.Name, err)
		}
		pools = append(pools, p)
	}
	return pools, 0, nil
}

func (p *Pool) check() error {
	switch {
	case !poolName.MatchString(p.Name):
		return errors.New("name needs 1 to 32 lower-case letters, digits and dashes, such as `name: slurm`")
	case p.Command == nil:
		return errors.New("command is missing; it starts one machine, such as `sbatch --wrap \"pytasks start\"`")
	case p.Max < 1 || p.Max > maxPoolSize:
		return fmt.Errorf("set max to the largest number of machines, from 1 to %d", maxPoolSize)
	case p.CPUs < 1 || p.CPUs > 1<<16:
		return errors.New("set cpus to the number of CPUs of one machine, from 1 to 65536")
	case p.Memory < 0 || p.GPUs < 0:
		return errors.New("memory and gpus must not be negative")
	case p.IdleExit < minIdleExit:
		return fmt.Errorf("idle-exit is too short; use %s or more, such as 5m", minIdleExit)
	case p.TimeLimit != 0 && p.TimeLimit < minTimeLimit:
		return fmt.Errorf("time-limit is too short; use %s or more, such as 4h, or omit it", minTimeLimit)
	case p.StartTimeout < time.Second || p.StartTimeout > MaxStartTimeout:
		return fmt.Errorf("start-timeout must be from 1s to %s", ShortDuration(MaxStartTimeout))
	}
	if err := (&Config{Labels: p.Labels}).checkLabels(); err != nil {
		return errors.New(strings.Replace(err.Error(), "--label", "labels:", 1))
	}
	return nil
}

// PoolEnviron returns an environment without the options and secrets of this node, and without the variables that
// it passes on to tasks. Batch systems copy the environment of a pool's command to other machines.
func (c *Config) PoolEnviron(environ []string) []string {
	own := []string{"JWT_PRIVATE_PEM", "JWT_PUBLIC_PEM", "CREDENTIALS_DIRECTORY", "NOTIFY_SOCKET", "XDG_RUNTIME_DIR"}
	for _, o := range Options(c) {
		own = append(own, o.alias)
	}
	return slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return strings.HasPrefix(strings.ToUpper(name), "PYTASKS_") || slices.Contains(own, name) ||
			slices.Contains(c.TaskEnv, name)
	})
}
