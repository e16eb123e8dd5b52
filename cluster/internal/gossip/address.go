package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/go-sockaddr"

	"pytasks/cluster/internal/membership"
)

// A node that listens on all addresses and has no Config.Advertise finds its own address: the one from which
// it reaches the other nodes. memberlist cannot change an address within one boot, so the node's owner must
// open it again when NewAddress reports one.

// lookupTimeout limits the time that FindRoute spends on host names.
const lookupTimeout = 2 * time.Second

// addresses chooses the IP addresses for memberlist, which accepts no host names.
type addresses struct {
	lookup func(host string) ([]net.IP, error)
	detect func() (string, error) // returns an address of this machine
	log    *slog.Logger
}

// forGossip returns the address to bind, and the one to tell other nodes. Its arguments are the hosts of
// the options.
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
	told, err = a.detect()
	return bound.String(), told, err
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

// Route says how this machine reaches some nodes.
type Route struct {
	Remote  string // the first of them that is on another machine; "" means none is known to be
	Unknown bool   // the name of one of them does not resolve
	Source  string // the IP address from which this machine reaches another machine; "" means there is no route
	Local   string // the same for those on this machine, a loopback address only if there is no other
}

// FindRoute asks the kernel for the route to addrs, which are host:port. It sends nothing to them.
func FindRoute(addrs []string) (r Route) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	for _, addr := range addrs {
		host, _, _ := net.SplitHostPort(addr)
		ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
		r.Unknown = r.Unknown || err != nil
		for _, is4 := range []bool{true, false} {
			for _, ip := range ips {
				switch ip = ip.Unmap(); {
				case ip.Is4() != is4:
				case ip.IsLoopback() || ip.IsUnspecified() || isOwn(ip):
					if r.Local == "" || net.ParseIP(r.Local).IsLoopback() && ip.IsGlobalUnicast() {
						r.Local = sourceFor(netip.Addr{}, ip)
					}
				default:
					r.Remote = cmp.Or(r.Remote, addr)
					if r.Source = sourceFor(netip.Addr{}, ip); r.Source != "" {
						return r
					}
				}
			}
		}
	}
	return r
}

// sourceFor returns the address that a packet to an IP address would come from, or "" if it could not be sent.
// With the zero value as from, the kernel chooses.
func sourceFor(from, to netip.Addr) string {
	const anyPort = 9
	conn, err := net.DialUDP("udp", &net.UDPAddr{IP: from.AsSlice()}, &net.UDPAddr{IP: to.AsSlice(), Port: anyPort})
	if err != nil {
		return ""
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).IP.String()
}

// isOwn reports whether this machine has an address. Binding alone would not tell, because of ip_nonlocal_bind.
func isOwn(ip netip.Addr) bool { return sourceFor(ip, ip) != "" }

// ownAddress is the address that the node has found itself. It is fixed once gossip is open.
type ownAddress struct {
	local   membership.Local
	ip      netip.Addr // zero if the address was given
	guessed bool       // there were nodes to reach, but no route to them yet, as when a machine boots
}

var errNoAddress = errors.New("this machine has no network address that other nodes could use; " +
	"start the node when the network is up, or set --advertise")

// findAddress chooses and records the address of this boot.
func (a *ownAddress) findAddress() (string, error) {
	route := a.routeToOthers()
	others := route.Remote != "" || route.Unknown
	text := cmp.Or(route.Source, likelyIP())
	if text == "" && others {
		return "", errNoAddress
	}
	text = cmp.Or(text, "127.0.0.1")
	ip, err := netip.ParseAddr(text)
	a.ip, a.guessed = ip, ip.IsLoopback() || others && route.Source == ""
	return text, err
}

// routeToOthers returns the route to the join addresses, or else to the nodes that this one has met.
func (a *ownAddress) routeToOthers() Route {
	addrs := slices.Clone(a.local.Cfg.Join)
	for _, n := range a.local.Peers.All() {
		if n.ID != a.local.Cfg.ID && n.Gossip != "" {
			addrs = append(addrs, n.Gossip)
		}
	}
	return FindRoute(addrs)
}

// likelyIP returns the address at which other machines most likely reach this one, or "" if it has none.
func likelyIP() string {
	private, _ := sockaddr.GetPrivateIP() // "" after an error
	public, _ := sockaddr.GetPublicIP()
	other := "" // sockaddr omits some reserved networks
	all, _ := net.InterfaceAddrs()
	for _, addr := range all {
		if network, ok := addr.(*net.IPNet); ok && network.IP.IsGlobalUnicast() {
			other = cmp.Or(other, network.IP.String())
		}
	}
	return cmp.Or(private, public, other)
}

// FoundAddress reports whether this node has found its address itself, so that NewAddress may return one.
func (a *ownAddress) FoundAddress() bool { return a.ip.IsValid() }

// NewAddress returns the IP address that this node should have instead of the one that it has found, or "".
func (a *ownAddress) NewAddress() string {
	gone := a.ip.IsValid() && !isOwn(a.ip)
	if !gone && !a.guessed {
		return ""
	}
	route := a.routeToOthers()
	next := route.Source
	if route.Remote == "" && (gone || a.ip.IsLoopback()) {
		next = likelyIP()
	}
	if next == a.ip.String() {
		return ""
	}
	return next
}
