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

// forGossip returns the address to bind, and the one to tell other nodes. Its arguments are the hosts of
// the options. If told is "", memberlist takes a private address of the machine, or fails.
func (a addresses) forGossip(listen, advertise, cluster string) (bind, told string, err error) {
	bound, err := a.resolve(cmp.Or(listen, "0.0.0.0"))
	if err != nil {
		return "", "", fmt.Errorf("gossip address: %w", err)
	}
	for i, host := range []string{advertise, listen, cluster} {
		ip, err := a.resolve(cmp.Or(host, "0.0.0.0"))
		if err != nil {
			return "", "", fmt.Errorf("advertise address: %w", err)
		}
		// Debian and Ubuntu map the name of the machine to 127.0.1.1.
		isAlias := ip.IsLoopback() && host != "localhost" && net.ParseIP(host) == nil
		if isAlias {
			a.log.Warn("host name has only a loopback address here; if other machines cannot reach this node, "+
				"use IP addresses in --advertise, --gossip and --cluster", "host", host)
		}
		if i == 1 && !bound.IsUnspecified() { // gossip gets nothing at another address
			return bound.String(), bound.String(), nil
		} else if !ip.IsUnspecified() && !isAlias {
			return bound.String(), ip.String(), nil
		}
	}
	if advertise != "" || bound.To4() == nil { // for "::", memberlist would tell them just that
		told = a.detect()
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

// ownIP returns the address at which other machines most likely reach this one.
func ownIP() string {
	private, _ := sockaddr.GetPrivateIP() // "" after an error
	public, _ := sockaddr.GetPublicIP()
	return cmp.Or(private, public, "127.0.0.1")
}
