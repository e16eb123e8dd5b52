package cluster

import (
	"log/slog"
	"net"
	"strings"
	"testing"
)

func TestGossipAddresses(t *testing.T) {
	names := map[string][]net.IP{
		"localhost": {net.ParseIP("127.0.0.1")},
		"debian":    {net.ParseIP("127.0.1.1")},
		"both":      {net.ParseIP("127.0.1.1"), net.ParseIP("fe80::1"), net.ParseIP("192.0.2.5")},
	}
	const detected = "192.0.2.99"
	for _, tt := range []struct {
		listen, advertise, cluster string
		bind, told                 string
		warns                      bool
	}{
		{"127.0.0.1", "", "127.0.0.1", "127.0.0.1", "127.0.0.1", false},
		{"localhost", "localhost", "127.0.0.1", "127.0.0.1", "127.0.0.1", false},
		{"192.0.2.1", "", "198.51.100.1", "192.0.2.1", "192.0.2.1", false},
		{"", "", "::", "0.0.0.0", detected, false},
		{"0.0.0.0", "", "198.51.100.1", "0.0.0.0", "198.51.100.1", false},
		{"::", "", "2001:db8::1", "::", "2001:db8::1", false},
		{"::", "", "::", "::", detected, false},
		{"", "0.0.0.0", "::", "0.0.0.0", detected, false},
		{"", "203.0.113.1", "192.0.2.1", "0.0.0.0", "203.0.113.1", false},
		{"", "127.0.0.2", "::", "0.0.0.0", "127.0.0.2", false},
		{"both", "both", "::", "192.0.2.5", "192.0.2.5", false},
		{"", "debian", "::", "0.0.0.0", detected, true},
		{"192.0.2.1", "debian", "::", "192.0.2.1", "192.0.2.1", true},
		{"", "", "both", "0.0.0.0", "192.0.2.5", false},
		{"", "", "debian", "0.0.0.0", detected, true},
		{"debian", "", "debian", "127.0.1.1", "127.0.1.1", true},
	} {
		var log strings.Builder
		machine := addresses{
			lookup: func(host string) ([]net.IP, error) { return names[host], nil },
			detect: func() (string, error) { return detected, nil }, log: slog.New(slog.NewTextHandler(&log, nil)),
		}
		bind, told, err := machine.forGossip(tt.listen, tt.advertise, tt.cluster)
		if err != nil || bind != tt.bind || told != tt.told || tt.warns != (log.Len() > 0) {
			t.Errorf("got %q, %q, %v and the log %q, want %+v", bind, told, err, log.String(), tt)
		}
	}
}
