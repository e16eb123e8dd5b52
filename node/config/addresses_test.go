package config

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"pytasks/cluster"
	"pytasks/cluster/secret"
)

// routeFromB stands for the network of the machine 192.0.2.2.
func routeFromB(addrs []string) (r cluster.Route) {
	for _, addr := range addrs {
		switch host, _, _ := net.SplitHostPort(addr); host {
		case "127.0.0.1", "localhost", "debian":
			r.Local = "127.0.0.1"
		case "192.0.2.2":
			r.Local = host
		case "", "unknown":
			r.Unknown = true
		default:
			return cluster.Route{Remote: addr, Source: "192.0.2.2"}
		}
	}
	return r
}

func TestAddresses(t *testing.T) {
	joined := t.TempDir()
	if err := os.Mkdir(filepath.Join(joined, "cluster"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(joined, "cluster/peers.json"), []byte(`[{"gossip":"192.0.2.1:7946"}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	const loopback, all = "127.0.0.1:7946 127.0.0.1:7947", ":7946 :7947"
	for args, want := range map[string]string{
		"":                      loopback,
		"--join 127.0.0.1":      loopback + " [127.0.0.1:7946]",
		"--join 192.0.2.2:1":    loopback,
		"--advertise localhost": loopback,
		"--gossip 127.0.0.2:1":  "127.0.0.2:1 127.0.0.1:7947",

		"--join a,b:1,192.0.2.1,2001:db8::1,[2001:db8::2]": all +
			" [a:7946 b:1 192.0.2.1:7946 [2001:db8::1]:7946 [2001:db8::2]:7946]",
		"--join 192.0.2.2,a":           all,
		"--join unknown":               all,
		"--advertise 192.0.2.2":        all,
		"--data-dir " + joined:         all,
		"--gossip 192.0.2.2:1":         "192.0.2.2:1 192.0.2.2:7947",
		"--join a --cluster 0.0.0.0:1": "0.0.0.0:7946 0.0.0.0:1",

		"--join a --gossip :1 --cluster 127.0.0.1:2 --advertise 192.0.2.2": ":1 127.0.0.1:2",

		"--temporary --join 127.0.0.1":                      "127.0.0.1:0 127.0.0.1:0",
		"--temporary --join 127.0.0.1 --gossip 127.0.0.2:1": "127.0.0.2:1 127.0.0.2:0",
		"--temporary --join a":                              "192.0.2.2:0 192.0.2.2:0",
		"--temporary --join a --advertise 203.0.113.1":      ":0 :0",
		"--temporary --join unknown":                        ":0 :0",

		"--join a --gossip 127.0.0.1:1":  "cannot reach this node at --gossip 127.0.0.1:1; omit",
		"--join a --gossip debian:1":     "cannot reach this node at --gossip debian:1",
		"--join a --cluster localhost:1": "cannot reach this node at --cluster localhost:1",
		"--join a --advertise 127.0.0.1": "cannot reach this node at --advertise 127.0.0.1",
		"--join a --pprof":               "--join a:7946 is another machine, so this node needs the cluster's secret",
		"--join 7946":                    "--join 7946 is not an address",
		"--join http://a":                "--join http://a",
	} {
		cfg, flags := Default(), pflag.NewFlagSet("start", pflag.ContinueOnError)
		cfg.DataDir = t.TempDir()
		Bind(flags, &cfg)
		if err := flags.Parse(strings.Fields(args)); err != nil {
			t.Fatal(err)
		}
		if !cfg.Pprof { // marks the row without a secret
			cfg.Secrets = []secret.Secret{secret.New()}
		}
		err := cfg.setAddresses(flags, routeFromB)
		if err == nil {
			err = cfg.Validate()
		}
		got := fmt.Sprint(cfg.Gossip, " ", cfg.Cluster, " ", cfg.Join)
		if err != nil && !strings.Contains(err.Error(), want) || err == nil && !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %s and the error %v, want %s", args, got, err, want)
		}
		if cfg.HTTP != Default().HTTP {
			t.Errorf("%s: the API is at %s, want the default", args, cfg.HTTP)
		}
	}
}
