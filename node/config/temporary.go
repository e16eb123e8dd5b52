package config

import (
	"errors"
	"fmt"
	"time"
)

// With less time than this, a node could not join its cluster, get a task and leave again.
const minIdleExit, minTimeLimit = time.Second, 5 * time.Second

// checkTemporary checks --temporary, and the options that depend on it.
func (c *Config) checkTemporary() error {
	for _, d := range []struct {
		flag       string
		value, min time.Duration
	}{{"--idle-exit", c.IdleExit, minIdleExit}, {"--time-limit", c.TimeLimit, minTimeLimit}} {
		switch {
		case d.value == 0:
		case d.value < d.min:
			return fmt.Errorf("%s %s is too short; use %s or more, such as 30m, or omit it", d.flag, d.value, d.min)
		case !c.Temporary:
			return fmt.Errorf("%s needs --temporary, because the cluster expects any other node to come back", d.flag)
		}
	}
	switch {
	case !c.Temporary:
	case len(c.Join) == 0:
		return errors.New("--temporary needs --join with the gossip addresses of permanent nodes, " +
			"because a temporary node cannot start a cluster")
	case c.BootstrapExpect != 0:
		return errors.New("a temporary node cannot start a cluster; omit --bootstrap-expect or --temporary")
	case c.BackupEvery != 0:
		return errors.New("a temporary node has no tasks to back up; set --backup-every on a permanent node instead")
	}
	return nil
}
