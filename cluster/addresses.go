package cluster

import (
	"cmp"
	"fmt"
	"log/slog"
	"net"
	"slices"

	"github.com/hashicorp/go-sockaddr"
)

// addresses chooses the IP addresses for memberlist, which accepts no host names.
type addresses struct {
	lookup func(host string) ([]net.IP, error)
	detect func() string // returns an address of this machine
	log    *slog.Logger
}

// forGossip returns the address to bind, and the one to tell other nodes. listen and advertise are the
// configured hosts, and clusterIP is where the cluster port listens. If told is "", memberlist takes a
// private address of the machine, or fails.
func (a addresses) forGossip(listen, advertise string, clusterIP net.IP) (bind, told string, err error) {
	bound, err := a.resolve(cmp.Or(listen, "0.0.0.0"))
	if err != nil {
		return "", "", fmt.Errorf("gossip address: %w", err)
	}
	wanted, err := a.resolve(cmp.Or(advertise, "0.0.0.0"))
	if err != nil {
		return "", "", fmt.Errorf("advertise address: %w", err)
	}
	switch {
	case !wanted.IsUnspecified() && !isLocalAlias(advertise, wanted):
		told = wanted.String()
	case !bound.IsUnspecified():
		told = bound.String()
	case clusterIP != nil && !clusterIP.IsUnspecified():
		told = clusterIP.String()
	case advertise != "" || bound.To4() == nil: // for "::", memberlist would tell them just that
		told = a.detect()
	}
	if isLocalAlias(advertise, wanted) || isLocalAlias(listen, bound) {
		a.log.Warn("this machine resolves its host name to a loopback address; if other machines cannot reach "+
			"the node at the address that it gossips, use IP addresses in --advertise, --gossip and --cluster",
			"gossips", told)
	}
	return bound.String(), told, nil
}

// resolve returns the first address of a host that other machines can use, or else the first of all.
func (a addresses) resolve(host string) (net.IP, error) {
	if ip := net.ParseIP(host); ip != nil {
		return ip, nil
	}
	ips, err := a.lookup(host)
	if err != nil {
		return nil, fmt.Errorf("look up %q: %w", host, err)
	}
	return ips[max(0, slices.IndexFunc(ips, net.IP.IsGlobalUnicast))], nil
}

// isLocalAlias reports whether a name has resolved to a loopback address by accident. Debian and Ubuntu
// map the name of the machine to 127.0.1.1.
func isLocalAlias(host string, ip net.IP) bool {
	return ip.IsLoopback() && host != "localhost" && net.ParseIP(host) == nil
}

// ownIP returns the address at which other machines most likely reach this one.
func ownIP() string {
	private, _ := sockaddr.GetPrivateIP() // "" after an error
	public, _ := sockaddr.GetPublicIP()
	return cmp.Or(private, public, "127.0.0.1")
}
