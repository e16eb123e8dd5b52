package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/datadir"
	nodeoptions "pytasks/node/internal/options"
	"pytasks/node/internal/up/protocol"
	"pytasks/node/storage"
)

// flags returns the options that the user cannot change. Without a host in its addresses, the node finds its own.
func (a *agent) flags(s protocol.Spec) []string {
	listen := func(i int) string { return ":" + strconv.Itoa(s.Ports[i]) }
	if s.Uplink.Gateway != "" {
		return []string{"--name", s.Name, "--data-dir", a.path(dataFolder), "--http", "127.0.0.1" + listen(protocol.HTTPPort)}
	}
	return []string{
		"--name", s.Name, "--data-dir", a.path(dataFolder), "--secret-file", a.path(secretFile), "--require-tls",
		"--http", listen(protocol.HTTPPort), "--gossip", listen(protocol.GossipPort), "--cluster", listen(protocol.ClusterPort),
		"--join", strings.Join(s.Join, ","), "--bootstrap-expect", strconv.Itoa(s.Founders),
	}
}

// settings returns those of a request, or else the stored ones.
func (a *agent) settings(s protocol.Spec) *protocol.Settings {
	return cmp.Or(s.Settings, new(a.service().Settings))
}

// ownOptions reads optionsFile, if it exists.
func (a *agent) ownOptions() (protocol.Options, error) {
	file := a.path(optionsFile)
	if !exists(file) {
		return protocol.Options{}, nil
	}
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Bind(flags, &config.Config{})
	if err := config.Load(flags, func(string) string { return "" }, file); err != nil { // names the line of a wrong value
		return nil, err
	}
	inFile, err := config.ReadConfigFile(file)
	options := protocol.Options{}
	for name, values := range inFile {
		if nodeoptions.IsReserved(name) {
			return nil, fmt.Errorf("%s: remove %q, which `pytasks up` sets itself", file, name)
		} else if len(values) > 0 {
			options[nodeoptions.StoredName(name)] = values
		}
	}
	return options, err
}

// load returns the configuration as the node will have it, and the text for configFile. Options do not become flags,
// because other users can read those.
func (a *agent) load(s protocol.Spec) (*config.Config, []byte, error) {
	own, err := a.ownOptions()
	if err != nil {
		return nil, nil, err
	}
	options, set := protocol.Options{"guest": {"true"}}, a.settings(s).OptionsOf(s.Name)
	maps.Copy(options, own)
	maps.Copy(options, set)
	if s.Uplink.Gateway != "" { // these need the log
		delete(options, "backup-every")
		delete(options, "pools")
	}
	cfg, flags, file := config.Default(), pflag.NewFlagSet("", pflag.ContinueOnError), map[string]any{}
	cpus, memory := cfg.CPUs, cfg.Memory
	config.Bind(flags, &cfg)
	err = flags.Parse(a.flags(s))
	for name, values := range options {
		for _, value := range values {
			err = cmp.Or(err, flags.Set(name, value))
		}
		file[name] = inYAML(name, values)
	}
	// These two are limits, which a smaller machine keeps anyway.
	if set["cpus"] != nil && cfg.CPUs > cpus {
		delete(file, "cpus")
	}
	if set["memory"] != nil && cfg.Memory > memory && memory > 0 {
		delete(file, "memory")
	}
	cfg.Secrets = []secret.Secret{secret.New()} // its file may not exist yet
	text, unwritable := yaml.Marshal(file)
	return &cfg, text, cmp.Or(err, unwritable, cfg.Validate())
}

func inYAML(option string, values []string) any {
	var pools yaml.Node
	switch {
	case len(values) > 1:
		return values
	case option == "pools" && yaml.Unmarshal([]byte(values[0]), &pools) == nil && len(pools.Content) > 0:
		return pools.Content[0]
	}
	return values[0]
}

// check returns an error if the node cannot work here, and otherwise whether its program or options change.
func (a *agent) check(_ context.Context, s protocol.Spec) (differs bool, err error) {
	s.Uplink = a.service().Uplink
	cfg, options, err := a.load(s)
	if err != nil {
		return false, err
	}
	const isRecent = "import sys; sys.exit(sys.version_info < (3, 8) and 'it is older than 3.8')"
	// A node needs no Python of its own, because callers send one.
	if cfg.Python != config.Default().Python {
		if _, err := command("", cfg.Python, "-c", isRecent); err != nil {
			a.note("warning: the option `python` does not work here: %v", err)
		}
	}
	// Only writing shows a quota. Without this room, the node could not even say why it ends.
	probe := a.path("probe")
	if err := datadir.WriteDurably(probe, make([]byte, 256<<10)); err != nil {
		_ = os.Remove(probe + ".new")
		return false, fmt.Errorf("cannot write to %s: %w; make room", a.folder, cmp.Or(errors.Unwrap(err), err))
	}
	_ = os.Remove(probe)
	program := a.program()
	if free, err := storage.FreeSpace(string(a.folder)); program == "" && err == nil && free < cfg.MinFreeDisk {
		return false, fmt.Errorf("%s has %s free, and a node needs %s; make room, or choose a folder with --dir",
			a.folder, config.RoundSize(free), config.RoundSize(cfg.MinFreeDisk))
	}
	own, _ := a.ownOptions() // load has read them
	for name, values := range a.settings(s).OptionsOf(s.Name) {
		if own[name] != nil && !slices.Equal(own[name], values) {
			a.note("warning: `pytasks up --set` overrides %q in %s; to use that, run `pytasks up --set %[1]s=`", name, optionsFile)
		}
	}
	differs, err = a.checkSharing(a.settings(s).Shared)
	inUse, _ := os.ReadFile(a.path(configFile))
	return differs || program != protocol.BinaryFile(a.digest) || !bytes.Equal(options, inUse), err
}
