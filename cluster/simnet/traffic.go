package simnet

import "net/netip"

// Traffic counts what a host has sent and what others have sent to it, whether it arrived or not.
type Traffic struct {
	Messages int // packets, and segments of streams
	Bytes    int // without the headers of IP, UDP and TCP
}

// Traffic returns the counts of a host so far. It panics if ip is not a valid address.
func (n *Network) Traffic(ip string) Traffic {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.machine(netip.MustParseAddr(ip)).traffic
}

// count adds a message to the traffic of both ends.
func (p *path) count(bytes int) {
	for _, m := range []*machine{p.from, p.to} {
		m.traffic.Messages++
		m.traffic.Bytes += bytes
	}
}
