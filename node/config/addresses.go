package config

import (
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"strings"

	"github.com/spf13/pflag"

	"pytasks/cluster"
)

// The ports of a node that is not temporary, unless its options name others.
const httpPort, gossipPort, clusterPort = "8080", "7946", "7947"

// isGiven reports whether a flag, a variable or the file has set an option.
func isGiven(flags *pflag.FlagSet, name string) bool {
	f := flags.Lookup(name)
	v, ok := f.Value.(*setting)
	return f.Changed || ok && v.changed
}

// SetAddresses completes Join, and the addresses for other nodes that the options leave open. They stay on
// loopback unless something shows that the cluster has several machines. It never changes the address of the
// API. Call it when Join and Secrets are final. flags must have all options of c.
func (c *Config) SetAddresses(flags *pflag.FlagSet) error {
	return c.setAddresses(flags, cluster.FindRoute)
}

type routeFinder func(addrs []string) cluster.Route

func (c *Config) setAddresses(flags *pflag.FlagSet, findRoute routeFinder) error {
	for i, addr := range c.Join {
		c.Join[i] = withGossipPort(addr)
	}
	route := findRoute(c.Join)
	if err := c.checkReachable(flags, route.Remote, findRoute); err != nil {
		return err
	}
	host := "127.0.0.1"
	switch {
	case isGiven(flags, "cluster"):
		host = c.hostLike(c.Cluster)
	case isGiven(flags, "gossip"):
		host = c.hostLike(c.Gossip)
	case len(c.Secrets) == 0:
	case c.Advertise != "" && (c.Temporary || !IsLoopback(c.Advertise)):
		host = ""
	case c.Temporary:
		if host = route.Source; route.Remote == "" {
			host = route.Local
		}
	case route.Remote != "" || route.Unknown || findRoute(c.savedAddrs()).Remote != "":
		host = "" // package cluster finds the address to advertise, and notices when it changes
	}
	for _, a := range []struct {
		name, port string
		addr       *string
	}{{"gossip", gossipPort, &c.Gossip}, {"cluster", clusterPort, &c.Cluster}} {
		if c.Temporary {
			a.port = "0"
		}
		if !isGiven(flags, a.name) {
			*a.addr = net.JoinHostPort(host, a.port)
		}
	}
	return nil
}

// hostLike returns the host for one of Gossip and Cluster, if only the other one is given as addr.
func (c *Config) hostLike(addr string) string {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || !c.Temporary && (IsLoopback(host) || len(c.Secrets) == 0) {
		return "127.0.0.1" // so that Validate names the option that was given
	}
	return host
}

// savedAddrs returns the nodes that an earlier start has met. A restart needs no --join.
func (c *Config) savedAddrs() []string {
	if c.DataPool != "" {
		return nil
	}
	return cluster.SavedAddrs(filepath.Join(c.DataDir, "cluster"))
}

// withGossipPort adds the default port to a host. It leaves other texts for Validate to refuse.
func withGossipPort(addr string) string {
	if ip, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(addr, "["), "]")); err == nil {
		return net.JoinHostPort(ip.String(), gossipPort)
	}
	if strings.ContainsAny(addr, ":/@[] ") || strings.Trim(addr, "0123456789.") == "" {
		return addr
	}
	return net.JoinHostPort(addr, gossipPort)
}

// checkReachable refuses options with which the machine at remote could not reach this node. remote may be "".
func (c *Config) checkReachable(flags *pflag.FlagSet, remote string, findRoute routeFinder) error {
	if remote == "" {
		return nil
	}
	if len(c.Secrets) == 0 {
		return fmt.Errorf("--join %s is another machine, so this node needs the cluster's secret; pass --secret-file, "+
			"or join with the command that `pytasks invite` prints", remote)
	}
	isLoopback := func(addr string) bool {
		host, _, _ := net.SplitHostPort(addr)
		if host != "" && net.ParseIP(host) == nil { // Debian maps the name of the machine to 127.0.1.1
			host = findRoute([]string{addr}).Local
		}
		return IsLoopback(host)
	}
	var given string
	switch {
	case IsLoopback(c.Advertise):
		given = "--advertise " + c.Advertise
	case isGiven(flags, "gossip") && isLoopback(c.Gossip):
		given = "--gossip " + c.Gossip
	case isGiven(flags, "cluster") && isLoopback(c.Cluster) && (c.Advertise == "" || !isGiven(flags, "gossip")):
		given = "--cluster " + c.Cluster // with both others, a proxy may stand in front of it
	default:
		return nil
	}
	return fmt.Errorf("--join %s is another machine, which cannot reach this node at %s; omit --gossip, --cluster and "+
		"--advertise to let the node find its address, or use one that the other machine can reach", remote, given)
}

// ExposeAPI makes the API listen on all addresses and require TLS, unless the options say otherwise. It is for a
// node that has joined with a permanent invitation.
func (c *Config) ExposeAPI(flags *pflag.FlagSet) {
	if !isGiven(flags, "http") {
		c.HTTP = ":" + httpPort
	}
	if !isGiven(flags, "require-tls") {
		c.RequireTLS = true
	}
}
