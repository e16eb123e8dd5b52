package config

import (
	"strings"
	"testing"
)

// TestFormerNames sets the renamed options under both names, in each place.
func TestFormerNames(t *testing.T) {
	const fleet = "[{name: a, command: x, max: 1, cpus: 1}]"
	type env = map[string]string
	for _, tt := range []struct {
		args       string // separated by |
		env        env
		yaml, want string // want is DataPool, "fleet" or a part of the error
	}{
		{"--data-dirs=/a", nil, "", "/a"},
		{"--data-pool=/a", env{"PYTASKS_DATA_DIRS": "/b"}, "data-dirs: /c", "/a"},
		{"--data-dirs=", env{"PYTASKS_DATA_POOL": "/b"}, "", ""},
		{"--data-pool=/b|--data-pool=/a", nil, "", "/a"},
		{"--data-pool=/a|--data-dirs=/a", nil, "", "/a"},
		{"--data-pool=/a|--data-dirs=/b", nil, "", "/b"},
		{"", env{"PYTASKS_DATA_DIRS": "/a"}, "data-pool: /c", "/a"},
		{"", env{"PYTASKS_DATA_POOL": "/a"}, "data-dirs: /c", "/a"},
		{"", env{"PYTASKS_DATA_POOL": "/a", "PYTASKS_DATA_DIRS": "/a"}, "", "/a"},
		{"", env{"PYTASKS_DATA_POOL": "/a", "PYTASKS_DATA_DIRS": "/b"}, "", "/b"}, // the image sets the older one
		{"", nil, "data_dirs: /a", "/a"},
		{"", nil, "data_pool: /a", "/a"},
		{"--fleets=" + fleet, nil, "", "fleet"},
		{"--pools=" + fleet, nil, "", "fleet"},
		{"", env{"PYTASKS_FLEETS": fleet}, "", "fleet"},
		{"", env{"PYTASKS_POOLS": fleet}, "", "fleet"},
		{"", nil, "fleets: " + fleet, "fleet"},
		{"", nil, "pools: " + fleet, "fleet"},
		{"", nil, "pools: []\nfleets: " + fleet, `:2: "fleets" is set twice ("pools" is its older name)`},
		{"--cpus=1|--slots=2", env{"PYTASKS_CPUS": "3", "PYTASKS_SLOTS": "4"}, "", ""}, // as in 0.4.0
	} {
		cfg, err := load(t, strings.Split(tt.args, "|"), tt.env, tt.yaml)
		got := cfg.DataPool
		if err != nil {
			got = err.Error()
		} else if cfg.Pools != "" {
			got = "fleet"
		}
		if got != tt.want && (err == nil || len(tt.want) < 10 || !strings.Contains(got, tt.want)) {
			t.Errorf("%s %v %q: got %q, want %q", tt.args, tt.env, tt.yaml, got, tt.want)
		}
	}
}

// TestWriteKeepsReleasedNames: programs read these keys, and so does a node after a rollback.
func TestWriteKeepsReleasedNames(t *testing.T) {
	var text strings.Builder
	err := Write(&text, &Config{DataPool: "/a", CPUs: 2})
	for _, want := range []string{"\ndata-pool: /a\n", "\npools: []\n", "\n# fleets, ", "\ncpus: 2\n"} {
		if err != nil || !strings.Contains(text.String(), want) {
			t.Errorf("got %v, want %q in:\n%s", err, want, &text)
		}
	}
}
