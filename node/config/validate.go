package config

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/node/internal/local"
)

// minTaskMemory is the smallest memory limit for a task, in bytes. An interpreter needs about as
// much.
const minTaskMemory = 32 << 20

// minBackupEvery is the shortest interval between backups. Their file names contain the time in
// seconds.
const minBackupEvery = 2 * time.Second

// Validate returns the first problem of the configuration. The error says what to use instead.
func (c *Config) Validate() error {
	if err := CheckName(c.Name); err != nil && (c.Name != "" || !c.Temporary) {
		return err
	}
	if c.DataDir == "" && !c.Temporary {
		return errors.New("--data-dir is empty, and there is no home directory for the default; " +
			"use a folder, such as --data-dir /var/lib/pytasks")
	}
	if err := cmp.Or(c.checkListeners(), checkAdvertise(c.Advertise, c.IsProtected())); err != nil {
		return err
	}
	for _, addr := range c.Join {
		if err := checkAddr("--join", addr, "127.0.0.1:7946"); err != nil {
			return err
		}
		if strings.HasSuffix(addr, ":0") || strings.HasPrefix(addr, ":") {
			return fmt.Errorf("--join %s is not the address of a node; use its host and gossip port, "+
				"such as 127.0.0.1:7946", addr)
		}
	}
	return cmp.Or(c.checkTemporary(), c.checkNumbers(), c.checkKeys(), c.checkStrings())
}

// checkKeys checks that certificates and keys are complete.
func (c *Config) checkKeys() error {
	ownPKI := c.TLSCA != "" || c.TLSCert != "" || c.TLSKey != ""
	switch {
	case ownPKI && (c.TLSCA == "" || c.TLSCert == "" || c.TLSKey == ""):
		return errors.New("--tls-ca, --tls-cert and --tls-key belong together; " +
			"set all three, or none to let the node create its certificates from the secret")
	case ownPKI && !c.IsProtected():
		return errors.New("--tls-cert needs a secret, too, because the secret encrypts gossip; " +
			"create one with `pytasks secret new FILE` and start all nodes with --secret-file FILE")
	case (c.HTTPTLSCert == "") != (c.HTTPTLSKey == ""):
		return errors.New("--http-tls-cert and --http-tls-key belong together; set both, or none for plain HTTP")
	}
	return nil
}

func (c *Config) checkNumbers() error {
	if c.BootstrapExpect < 0 {
		return fmt.Errorf("--bootstrap-expect %d is negative; use the number of nodes that start the cluster together, "+
			"or omit it", c.BootstrapExpect)
	}
	if c.BootstrapExpect > 1 && len(c.Join) == 0 {
		return fmt.Errorf("--bootstrap-expect %d needs --join with the gossip addresses of all %[1]d nodes, "+
			"the same list on each", c.BootstrapExpect)
	}
	if c.CPUs < 1 {
		return fmt.Errorf("--cpus %d: tasks need at least one CPU; omit it to use all of this machine", c.CPUs)
	}
	if c.Memory < 0 {
		return fmt.Errorf("--memory %d is negative; use a size such as 8GiB, or omit it to use what this machine has", c.Memory)
	}
	if c.GPUs < 0 {
		return fmt.Errorf("--gpus %d is negative; use 0 for none, or omit it to use all of this machine", c.GPUs)
	}
	if c.MaxVoters < 1 {
		return fmt.Errorf("--max-voters %d: a cluster needs at least one voter; use 1, 3, 5 or 7", c.MaxVoters)
	}
	if c.MaxVoters%2 == 0 {
		return fmt.Errorf("--max-voters %d is even, which tolerates no more failures than %d; use %d or %d",
			c.MaxVoters, c.MaxVoters-1, c.MaxVoters-1, c.MaxVoters+1)
	}
	if c.BackupEvery < 0 || c.BackupEvery > 0 && c.BackupEvery < minBackupEvery {
		return fmt.Errorf("--backup-every %s is too short; use %s or more, such as 6h, or 0 for no backups",
			c.BackupEvery, minBackupEvery)
	}
	if c.UpgradeDelay < 0 {
		return fmt.Errorf("--upgrade-delay %s is negative; set it to 0s to use new features "+
			"as soon as all nodes are upgraded", c.UpgradeDelay)
	}
	if c.DrainTimeout < 0 {
		return fmt.Errorf("--drain-timeout %s is negative; set it to 0s to requeue running tasks immediately",
			c.DrainTimeout)
	}
	for _, d := range []struct {
		flag    string
		value   time.Duration
		example string
	}{{"--keep-finished", c.KeepFinished, "24h"}, {"--task-timeout", c.TaskTimeout, "1h"},
		{"--worker-idle", c.WorkerIdle, "60s"}, {"--pack-timeout", c.PackTimeout, "10m"},
		{"--token-ttl", c.TokenTTL, "1h"}, {"--keep-audit", c.KeepAudit, "2160h"},
		{"--http-idle-timeout", c.IdleTimeout(), "90s"}} {
		if d.value <= 0 {
			return fmt.Errorf("%s %s must be positive; use a duration such as %s", d.flag, d.value, d.example)
		}
	}
	for _, n := range []struct {
		flag    string
		value   int64
		example string
	}{
		{"--max-finished", int64(c.MaxFinished), "1000000"},
		{"--max-finished-bytes", c.MaxFinishedBytes, "4GiB"},
		{"--max-idempotency-keys", int64(c.MaxIdempotencyKeys), "1000000"},
		{"--max-idempotency-bytes", c.MaxIdempotencyBytes, "512MiB"},
		{"--max-queued", int64(c.MaxQueued), "500000"},
		{"--max-queued-bytes", c.MaxQueuedBytes, "1GiB"},
		{"--min-free-disk", c.MinFreeDisk, "512MiB"},
		{"--backup-keep", int64(c.BackupKeep), "7"},
		{"--max-body", c.MaxBody, "80MiB"},
		{"--max-args", c.MaxArgs, "64MiB"},
		{"--max-result", c.MaxResult, "64MiB"},
		{"--max-pack", c.MaxPack, "64MiB"},
		{"--max-connections", int64(c.MaxConnections), "4096"},
		{"--max-audit-bytes", c.MaxAuditBytes, "32MiB"},
	} {
		if n.value < 1 {
			return fmt.Errorf("%s %d must be at least 1; use a value such as %s", n.flag, n.value, n.example)
		}
	}
	if c.TaskMaxMemory < 0 || c.TaskMaxMemory > 0 && c.TaskMaxMemory < minTaskMemory {
		return fmt.Errorf("--task-max-memory %d is less than an interpreter needs; use at least %dMiB, or 0 for no limit",
			c.TaskMaxMemory, minTaskMemory>>20)
	}
	for _, n := range []struct {
		subject string // a format for value
		value   int64
		advice  string
	}{
		{"the limit %d for Python packages", min(c.MaxEnvironment, c.EnvironmentQuota), "10GiB, or 0 for the default"},
		{"--max-file %d", c.MaxFile, "8GiB, or 0 for the default"},
		{"--max-finished-file-bytes %d", c.MaxFileBytes, "16GiB, or 0 for the default"},
		{"--max-cache %d", c.MaxCache, "20GiB, or 0 for the default"},
		{"the quota %d for uploads", min(c.MaxUploadBytes, c.MaxUserUploadBytes), "32GiB, or 0 for the default"},
		{"--worker-max-rss %d", c.WorkerMaxRSS, "512MiB, or 0 for no limit"},
	} {
		if n.value < 0 {
			return fmt.Errorf(n.subject+" is negative; use a size such as %s", n.value, n.advice)
		}
	}
	if err := c.checkLabels(); err != nil {
		return err
	}
	for _, n := range []struct {
		flag       string
		value, max int64
	}{{"--max-body", c.MaxBody, maxBody}, {"--max-args", c.MaxArgs, maxLarge}, {"--max-result", c.MaxResult, maxLarge}} {
		if n.value > n.max {
			return fmt.Errorf("%s %d is too large, because the node holds it in memory; use at most %dMiB",
				n.flag, n.value, n.max>>20)
		}
	}
	return nil
}

func (c *Config) checkStrings() error {
	if !slices.Contains([]string{"none", "submit", "read"}, c.Anonymous) {
		return fmt.Errorf("--anonymous %q is unknown; use none, submit or read", c.Anonymous)
	}
	if !slices.Contains([]string{IsolationDefault, IsolationRequire, IsolationOff}, c.Isolation) {
		return fmt.Errorf("--isolation %q is unknown; use default, require or off", c.Isolation)
	}
	for _, path := range slices.Concat(c.TaskRead, c.TaskWrite) {
		if !filepath.IsAbs(path) {
			return fmt.Errorf("--task-read or --task-write %q: use an absolute path", path)
		}
	}
	if c.TaskUser != "" && c.Isolation == IsolationOff {
		return errors.New("--task-user needs the sandbox; omit --isolation off, or start the node as that account instead")
	}
	if err := c.TaskEnv.check(); err != nil {
		return err
	}
	if c.RateLimit < 0 {
		return fmt.Errorf("--rate-limit %d is negative; use requests per second, or 0 for no limit", c.RateLimit)
	}
	if _, err := ParseNetworks(c.TrustedProxies); err != nil {
		return fmt.Errorf("--trusted-proxies: %w", err)
	}
	if levels := []string{"debug", "info", "warn", "error"}; !slices.Contains(levels, c.LogLevel) {
		return fmt.Errorf("--log-level %q is unknown; use debug, info, warn or error", c.LogLevel)
	}
	if c.Python == "" {
		return errors.New("--python is empty; use an interpreter, such as python3, or omit it")
	}
	if c.LogFormat != "text" && c.LogFormat != "json" {
		return fmt.Errorf("--log-format %q is unknown; use text or json", c.LogFormat)
	}
	for _, origin := range c.CORSOrigins {
		scheme, host, ok := strings.Cut(origin, "://")
		if origin != "*" && (!ok || scheme == "" || host == "" || strings.ContainsAny(host, "/*?# ")) {
			return fmt.Errorf("--cors-origin %q is not an origin; use scheme and host, such as https://app.example.com, "+
				"or * for all", origin)
		}
	}
	return nil
}

// ParseNetworks parses IP addresses and networks such as 10.0.0.0/24. It refuses networks that
// contain all addresses.
func ParseNetworks(list []string) (networks []netip.Prefix, err error) {
	for _, text := range list {
		network, err := netip.ParsePrefix(text)
		if ip, notIP := netip.ParseAddr(text); notIP == nil {
			network, err = netip.PrefixFrom(ip, ip.BitLen()), nil
		}
		if err != nil || network.Bits() == 0 {
			return nil, fmt.Errorf("%q is not an address or a network; use 10.0.0.5 or 10.0.0.0/24", text)
		}
		networks = append(networks, network)
	}
	return networks, nil
}

// checkListeners checks the three addresses to listen on, and that they differ.
func (c *Config) checkListeners() error {
	listeners := []struct{ flag, addr string }{{"--http", c.HTTP}, {"--gossip", c.Gossip}, {"--cluster", c.Cluster}}
	for _, a := range listeners {
		if err := checkListen(a.flag, a.addr, c.IsProtected()); err != nil {
			return err
		}
	}
	taken := map[string]string{}
	for _, a := range listeners {
		if other, twice := taken[a.addr]; twice && !strings.HasSuffix(a.addr, ":0") {
			return fmt.Errorf("%s and %s are both %s; give them different ports", other, a.flag, a.addr)
		}
		taken[a.addr] = a.flag
	}
	return nil
}

// CheckName returns an error if name cannot be the name of a node.
func CheckName(name string) error {
	if name == "" {
		return errors.New("--name is empty; give each node a different name, such as --name a")
	}
	if len(name) > 63 {
		return fmt.Errorf("--name %s... has %d characters; use at most 63", name[:20], len(name))
	}
	for i, r := range name {
		plain := r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9'
		if !plain && (i == 0 || !strings.ContainsRune("._-", r)) {
			return fmt.Errorf("--name %q must not have %q at position %d; use letters, digits, dots, dashes and underscores, "+
				"and start with a letter or digit", name, r, i+1)
		}
	}
	return nil
}

// checkListen checks an address to listen on. Without a secret it must be a loopback address,
// because anyone who can connect can run tasks.
func checkListen(flag, addr string, secret bool) error {
	if err := checkAddr(flag, addr, "127.0.0.1:8080"); err != nil {
		return err
	}
	host, port, _ := net.SplitHostPort(addr)
	if !secret && !IsLoopback(host) {
		return fmt.Errorf("%s %s is not a loopback address, and needs a cluster secret; create one with "+
			"`pytasks secret new FILE` and start all nodes with --secret-file FILE, or use %[1]s 127.0.0.1:%[3]s",
			flag, addr, port)
	}
	return nil
}

func checkAdvertise(host string, secret bool) error {
	if host == "" {
		return nil
	}
	if _, port, err := net.SplitHostPort(host); err == nil {
		return fmt.Errorf("--advertise %s: omit :%s; the ports are those of --gossip and --cluster",
			host, port)
	}
	if !secret && !IsLoopback(host) {
		return fmt.Errorf("--advertise %s is not a loopback address, but without a cluster secret the node listens only on "+
			"loopback; omit it, or set --secret-file", host)
	}
	return nil
}

func checkAddr(flag, addr, example string) error {
	if addr == "" {
		return fmt.Errorf("%s is empty; use host:port, such as %s", flag, example)
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return fmt.Errorf("%s %s is not an address; use host:port, such as %s", flag, addr, example)
	}
	if n, err := strconv.Atoi(port); err != nil || n < 0 || n > 65535 {
		return fmt.Errorf("%s %s: %q is not a port; use a number from 0 to 65535, such as %s", flag, addr, port, example)
	}
	if strings.ContainsAny(host, " /@?#\"'") {
		return fmt.Errorf("%s %s: %q is not a host; use host:port, such as %s", flag, addr, host, example)
	}
	return nil
}

// IsLoopback reports whether a host is a loopback address or localhost. Other names could resolve
// to any address.
func IsLoopback(host string) bool { return local.IsLoopback(host) }

func (c *Config) checkLabels() error {
	seen := map[string]bool{}
	for _, text := range c.Labels {
		key, value, ok := strings.Cut(text, "=")
		switch {
		case !ok || !fsm.ValidLabel(key) || !fsm.ValidLabel(value):
			return fmt.Errorf("--label %s is not a label; use key=value, such as zone=eu, "+
				"each with 1 to 63 characters of A-Z a-z 0-9 . _ / -", text)
		case seen[key]:
			return fmt.Errorf("--label %s: the key %s is set twice; keep one of the two", text, key)
		}
		seen[key] = true
	}
	if len(seen) > fsm.MaxLabels {
		return fmt.Errorf("--label: a node can have at most %d labels, got %d", fsm.MaxLabels, len(seen))
	}
	return nil
}
