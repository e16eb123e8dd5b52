package config

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

func loadPools(t *testing.T, text string) (*Config, error) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "node.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, flags := Default(), pflag.NewFlagSet("start", pflag.ContinueOnError)
	Bind(flags, &cfg)
	return &cfg, Load(flags, func(string) string { return "" }, path)
}

func TestPools(t *testing.T) {
	text := `
pools:
  - name: gpu
    command: [sbatch, --wrap, "pytasks start --label a=1,b=2"]
    cancel: scancel -n "$PYTASKS_NAME"
    max: 4
    cpus: 8
    memory: 2GiB
    labels: [zone=eu]
    time_limit: 4h
`
	want := []Pool{{
		Name: "gpu", Command: []string{"sbatch", "--wrap", "pytasks start --label a=1,b=2"},
		Cancel: []string{"/bin/sh", "-c", `scancel -n "$PYTASKS_NAME"`}, Max: 4, CPUs: 8, Memory: 2 << 30,
		Labels:   []string{"zone=eu"},
		IdleExit: 5 * time.Minute, TimeLimit: 4 * time.Hour, StartTimeout: 15 * time.Minute,
	}}
	for range 2 { // the second time from --print-config
		cfg, err := loadPools(t, text)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := cfg.Pools.Parse(); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v and %v, want %+v", got, err, want)
		}
		var printed bytes.Buffer
		if err := Write(&printed, cfg); err != nil {
			t.Fatal(err)
		}
		text = printed.String()
	}
}

func TestBadPools(t *testing.T) {
	const good = "- name: a\n  command: x\n  max: 1\n  cpus: 1\n"
	for text, want := range map[string]string{
		"  a: {max: 1}":                    ":2: pools: write a list",
		good + "  maxx: 2":                 `:6: pools: a fleet has no key "maxx"`,
		good + "  max: 2":                  `:6: pools: "max" is set twice`,
		good + good:                        ":6: pools: two fleets have the name a",
		good + "  memory: much":            `:6: pools: memory: "much"`,
		good + "  gpus: [1]":               "write a single value",
		good + "  labels: [eu]":            "labels: eu is not a label",
		good + "  idle-exit: 0":            "idle-exit is too short",
		good + "  start-timeout: 1000h":    "start-timeout must be",
		good + "  cancel: ''":              "cancel is empty",
		"- {name: a, command: x, cpus: 1}": `fleet "a": set max`,
		"- {name: a, command: x, max: 1}":  "set cpus",
		"- {name: a, max: 1, cpus: 1}":     "command is missing",
		"- {name: A b, command: x}":        "name needs",
	} {
		if _, err := loadPools(t, "pools:\n"+text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestPoolEnviron(t *testing.T) {
	cfg := Config{TaskEnv: Variables{"DB_PASSWORD", "HOME=/x"}}
	kept := []string{"PATH=/bin", "HOME=/h", "SSH_AUTH_SOCK=/s", "AWS_PROFILE=p"}
	own := []string{"PYTASKS_SECRET=s", "PYTASKS_CONFIG=c", "JWT_PRIVATE_PEM=k", "WORKER_NAME=a", "DB_PASSWORD=p"}
	if got := cfg.PoolEnviron(slices.Concat(own, kept)); !slices.Equal(got, kept) {
		t.Errorf("got %v, want %v", got, kept)
	}
}
