package auth

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// Login attempts per minute for one user from one network, after a burst.
	perPair, pairBurst = 5, 10
	// Login attempts per minute from one network, after a burst.
	perNet, netBurst = 30, 60
	// maxTracked is how many keys a Limiter remembers.
	maxTracked = 10_000
)

// Limiter limits how often something may happen, separately for each key. It uses token buckets and
// a bounded amount of memory.
type Limiter struct {
	every rate.Limit
	burst int
	now   func() time.Time

	mu      sync.Mutex
	buckets map[string]*rate.Limiter // guarded by mu
}

// NewLimiter returns a limiter that allows perSecond events per second for each key, after a burst.
func NewLimiter(perSecond float64, burst int, now func() time.Time) *Limiter {
	return &Limiter{every: rate.Limit(perSecond), burst: burst, now: now, buckets: map[string]*rate.Limiter{}}
}

// Take counts an event and returns 0. If the key is over its limit, Take counts nothing and returns
// how long to wait.
func (l *Limiter) Take(key string) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.now()
	b := l.buckets[key]
	if b == nil {
		l.makeRoom(now)
		b = rate.NewLimiter(l.every, l.burst)
		l.buckets[key] = b
	}
	r := b.ReserveN(now, 1)
	if wait = r.DelayFrom(now); wait > 0 {
		r.CancelAt(now)
	}
	return wait
}

// Return takes back one event that Take counted.
func (l *Limiter) Return(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b := l.buckets[key]; b != nil {
		b.AllowN(l.now(), -1)
	}
}

// Reset takes back all events of a key.
func (l *Limiter) Reset(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.buckets, key)
}

// makeRoom removes full buckets, which are the same as new ones. If that frees less than a quarter
// of the table, it removes all, because searching the table for each new key would take too long.
// An attacker who fills the table with networks of their own gains only a burst that way. mu is
// held.
func (l *Limiter) makeRoom(now time.Time) {
	if len(l.buckets) < maxTracked {
		return
	}
	maps.DeleteFunc(l.buckets, func(_ string, b *rate.Limiter) bool { return b.TokensAt(now) >= float64(l.burst) })
	if len(l.buckets) > maxTracked*3/4 {
		clear(l.buckets)
	}
}

// Throttle limits login attempts at one node.
type Throttle struct{ pairs, nets *Limiter }

// NewThrottle returns a throttle that uses the given clock.
func NewThrottle(now func() time.Time) *Throttle {
	return &Throttle{NewLimiter(perPair/60.0, pairBurst, now), NewLimiter(perNet/60.0, netBurst, now)}
}

// Attempt counts a login attempt of a user from an IP address and returns 0. Over the limit it
// returns how long to wait, and counts nothing. Otherwise an attacker could try made-up users after
// reaching the limit, and push the real ones out of the table.
func (t *Throttle) Attempt(user, addr string) (wait time.Duration) {
	net := network(addr)
	if wait = t.nets.Take(net); wait > 0 {
		return wait
	}
	if wait = t.pairs.Take(pair(user, net)); wait > 0 {
		t.nets.Return(net)
	}
	return wait
}

// Succeeded forgets the attempts of a user who sent the right password. It also takes back the last
// attempt of the network.
func (t *Throttle) Succeeded(user, addr string) {
	net := network(addr)
	t.pairs.Reset(pair(user, net))
	t.nets.Return(net)
}

// Repeated takes back the last attempt, because the password was known to be right. Earlier
// attempts still count.
func (t *Throttle) Repeated(user, addr string) {
	net := network(addr)
	t.pairs.Return(pair(user, net))
	t.nets.Return(net)
}

// ClientKey returns the key under which a Limiter should count the requests of a machine. It is the
// part of the address that the machine cannot change: the whole IPv4 address, or the first 64 bits
// of an IPv6 address.
func ClientKey(addr string) string {
	ip, err := netip.ParseAddr(addr)
	switch ip = ip.Unmap(); {
	case err != nil:
		return addr
	case ip.Is4():
		return ip.String()
	}
	return network(addr)
}

func pair(user, net string) string {
	return user[:min(len(user), maxSubLen+1)] + "\x00" + net
}

// network returns the network of an address: /24 for IPv4, /64 for IPv6. One person may control all
// addresses in it.
func network(addr string) string {
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return addr
	}
	ip = ip.Unmap().WithZone("")
	bits := 64
	if ip.Is4() {
		bits = 24
	}
	return netip.PrefixFrom(ip, bits).Masked().String()
}
