package config

import (
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/spf13/pflag"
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

// SetTemporaryDefaults changes the defaults of a temporary node, so that many can start with the same
// command, on one machine or with one home folder. Call it after Load and LoadCredentials. flags must
// have all options of c.
func (c *Config) SetTemporaryDefaults(flags *pflag.FlagSet) {
	if !c.Temporary {
		return
	}
	given := func(name string) bool {
		f := flags.Lookup(name)
		v, ok := f.Value.(*setting)
		return f.Changed || ok && v.changed
	}
	if c.DataPool == "" { // a pool already gives each node its own name and directory
		if !given("name") {
			c.Name = ""
		}
		if !given("data-dir") {
			c.DataDir = ""
		}
	}
	if !given("http") {
		c.HTTP = "127.0.0.1:0"
	}
	var host string
	switch {
	case given("cluster"):
		host, _, _ = net.SplitHostPort(c.Cluster) // Validate reports errors
	case given("gossip"):
		host, _, _ = net.SplitHostPort(c.Gossip)
	case len(c.Secrets) == 0:
		host = "127.0.0.1"
	case c.Advertise == "":
		host = localAddrFor(c.Join)
	}
	if !given("gossip") {
		c.Gossip = net.JoinHostPort(host, "0")
	}
	if !given("cluster") {
		c.Cluster = net.JoinHostPort(host, "0")
	}
}

// localAddrFor returns the IP address from which this machine reaches one of addrs. Machines for
// computing often have several networks. It returns "", which means all addresses, if there is no route yet.
func localAddrFor(addrs []string) string {
	dialer := net.Dialer{Deadline: time.Now().Add(2 * time.Second)} // for looking up names
	for _, network := range []string{"udp4", "udp6"} {
		for _, addr := range addrs {
			if conn, err := dialer.Dial(network, addr); err == nil { // sends nothing
				defer conn.Close()
				return conn.LocalAddr().(*net.UDPAddr).IP.String()
			}
		}
	}
	return ""
}
