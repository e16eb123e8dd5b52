package config

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"pytasks/cluster/secret"
)

func TestTemporaryOptions(t *testing.T) {
	const temporary = "--temporary --join 127.0.0.1:7946 "
	for args, want := range map[string]string{
		temporary + "--idle-exit 5m --time-limit 3600": "<nil>",
		"--temporary":                      "--temporary needs --join",
		"--idle-exit 5m":                   "--idle-exit needs --temporary",
		"--time-limit 5m":                  "--time-limit needs --temporary",
		temporary + "--bootstrap-expect 1": "omit --bootstrap-expect",
		temporary + "--backup-every 6h":    "on a permanent node",
		temporary + "--idle-exit 10ms":     "use 1s or more",
		temporary + "--time-limit 4s":      "use 5s or more",
		temporary + "--name a/b":           "must not have '/'",
	} {
		cfg, err := load(t, strings.Fields(args), nil, "")
		if err == nil {
			err = cfg.Validate()
		}
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", args, err, want)
		}
	}
}

func TestTemporaryDefaults(t *testing.T) {
	const free = "127.0.0.1:0"
	usual := Default()
	for _, tt := range []struct {
		args string
		env  map[string]string
		want [5]string // name, data directory, and the addresses for HTTP, gossip and calls
	}{
		{"", nil, [5]string{"", "", free, free, free}},
		{"--name a --data-dir /d", nil, [5]string{"a", "/d", free, free, free}},
		{"--data-pool /p", nil, [5]string{usual.Name, usual.DataDir, free, free, free}},
		{"", map[string]string{"PYTASKS_HTTP": usual.HTTP}, [5]string{"", "", usual.HTTP, free, free}},
		{"--gossip 127.0.0.2:7000", nil, [5]string{"", "", free, "127.0.0.2:7000", "127.0.0.2:0"}},
		{"--advertise 192.0.2.1", nil, [5]string{"", "", free, ":0", ":0"}},
		{"--temporary=false", nil, [5]string{usual.Name, usual.DataDir, usual.HTTP, usual.Gossip, usual.Cluster}},
	} {
		cfg, flags := Default(), pflag.NewFlagSet("start", pflag.ContinueOnError)
		Bind(flags, &cfg)
		if err := flags.Parse(strings.Fields("--temporary --join 127.0.0.1:7946 " + tt.args)); err != nil {
			t.Fatal(err)
		}
		if err := Load(flags, func(name string) string { return tt.env[name] }, ""); err != nil {
			t.Fatal(err)
		}
		cfg.Secrets = []secret.Secret{secret.New()}
		cfg.SetTemporaryDefaults(flags)
		if err := cfg.SetAddresses(flags); err != nil {
			t.Fatal(err)
		}
		got := [5]string{cfg.Name, cfg.DataDir, cfg.HTTP, cfg.Gossip, cfg.Cluster}
		if err := cfg.Validate(); err != nil || got != tt.want {
			t.Errorf("%s %v: got %q and %v, want %q", tt.args, tt.env, got, err, tt.want)
		}
	}
}
