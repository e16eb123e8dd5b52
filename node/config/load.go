package config

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"pytasks/node/internal/options"
	"pytasks/node/internal/yamlfile"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

// Option is one option of a node: the flag --name, the environment variable PYTASKS_NAME, and the
// key "name" in the file.
type Option struct {
	Name  string
	alias string // another variable that sets it, for example of the Python implementation
	usage string
	Field any // pointer to the field of the Config that the option sets
}

// Options returns the options that set the fields of c, in the order of the help text.
func Options(c *Config) []Option {
	return []Option{
		{"name", "WORKER_NAME", "name of this node, unique in the cluster", &c.Name},
		{"data-dir", "", "folder for the node's log, state and identity", &c.DataDir},
		{"data-dirs", "PYTASKS_DATA_POOL",
			"folder of data directories for several nodes; the node takes the first free one and its name: NAME-1, NAME-2, ...",
			&c.DataPool},
		{"http", "", "host:port of the REST API", &c.HTTP},
		{"gossip", "", "host:port where nodes find each other; by default on all addresses if it joins another machine", &c.Gossip},
		{"cluster", "", "host:port for calls between nodes", &c.Cluster},
		{"advertise", "", "host at which other nodes reach this one (default: the host of --cluster, or its own address)", &c.Advertise},
		{"join", "", "an invitation, or the gossip addresses of nodes to join: host[:port][,...]", &c.Join},
		{"bootstrap-expect", "",
			"start a new cluster when this many nodes with the same --join are up; must be more than half of those you start",
			&c.BootstrapExpect},
		{"temporary", "",
			"never vote, and be forgotten when gone; by default with a new name, free ports and a data directory in TMPDIR",
			&c.Temporary},
		{"idle-exit", "", "stop a temporary node that has had no task for this long; 0 means never", &c.IdleExit},
		{"time-limit", "", "drain a temporary node so that it ends within this time; 0 means no limit", &c.TimeLimit},
		{"cpus", "PYTASKS_SLOTS", "CPUs for tasks; a task uses one unless it asks for more", &c.CPUs},
		{"memory", "", "memory for all tasks together", &c.Memory},
		{"gpus", "", "GPUs for tasks", &c.GPUs},
		{"guest", "", "use only the CPUs and memory that other people leave free, and yield to their processes", &c.Guest},
		{"label", "", "labels that tasks can require: key=value[,...]", &c.Labels},
		{"fleets", "PYTASKS_POOLS",
			"commands that start machines while tasks wait, as a list in YAML; the same on all voting nodes", &c.Pools},
		{"max-voters", "", "largest number of voting nodes, must be odd", &c.MaxVoters},
		{"log-level", "", "debug, info, warn or error", &c.LogLevel},
		{"log-format", "", "text or json", &c.LogFormat},
		{"upgrade-delay", "", "after an upgrade, how long you can still go back to the previous release",
			&c.UpgradeDelay},
		{"drain-timeout", "", "how long running tasks may take to finish when the node stops", &c.DrainTimeout},
		{"keep-finished", "", "how long to keep finished tasks", &c.KeepFinished},
		{"keep-runs", "", "how long to keep the results of a named run, at least --keep-finished", &c.KeepRuns},
		{"max-finished", "", "how many finished tasks to keep", &c.MaxFinished},
		{"max-finished-bytes", "", "size limit for finished tasks", &c.MaxFinishedBytes},
		{"max-finished-file-bytes", "", "size limit for the files of finished tasks; 0 means half of the free disk space",
			&c.MaxFileBytes},
		{"max-idempotency-keys", "", "how many Idempotency-Keys to keep, each for at most 24h", &c.MaxIdempotencyKeys},
		{"max-idempotency-bytes", "", "size limit for Idempotency-Keys and their responses", &c.MaxIdempotencyBytes},
		{"max-queued", "", "how many unfinished tasks to accept", &c.MaxQueued},
		{"max-queued-bytes", "", "size limit for unfinished tasks", &c.MaxQueuedBytes},
		{"min-free-disk", "", "disk space to keep free; the cluster accepts no new tasks while a voting node has less",
			&c.MinFreeDisk},
		{"backup-every", "", "how often to save a snapshot of the cluster to --backup-dir; 0 means never",
			&c.BackupEvery},
		{"backup-keep", "", "how many of these snapshots to keep", &c.BackupKeep},
		{"backup-dir", "", "folder for these snapshots (default: backups in --data-dir)", &c.BackupDir},
		{"max-body", "", "largest request body", &c.MaxBody},
		{"max-args", "", "largest size of a task's arguments", &c.MaxArgs},
		{"max-result", "", "largest size of a task's result", &c.MaxResult},
		{"max-file", "",
			"largest file that a task takes or returns; 0 means a quarter of the fullest voter's space, at least 1 GiB",
			&c.MaxFile},
		{"max-user-upload-bytes", "",
			"quota for the uploads of each user; 0 means 32 GiB, or more if the limit for a file is high",
			&c.MaxUserUploadBytes},
		{"max-upload-bytes", "", "quota for the uploads of all users; 0 means four times that of each user",
			&c.MaxUploadBytes},
		{"task-timeout", "", "time limit for tasks without a timeout of their own", &c.TaskTimeout},
		{"task-max-memory", "", "how much memory the processes of one task may use; 0 means no limit",
			&c.TaskMaxMemory},
		{"isolation", "",
			"sandbox for task code: default; require, to run no packs without it; or off", &c.Isolation},
		{"task-read", "", "more files and folders that tasks may read", &c.TaskRead},
		{"task-write", "", "more files and folders that tasks may read and write", &c.TaskWrite},
		{"task-user", "", "account that tasks run as if the node is root: NAME or UID[:GID] (default: a new user for each)",
			&c.TaskUser},
		{"task-env", "", "environment variable for tasks: NAME=VALUE, or NAME to pass on the node's value; repeatable",
			&c.TaskEnv},
		{"worker-idle", "", "how long to keep an idle process of a pack; an application always keeps one", &c.WorkerIdle},
		{"worker-max-rss", "", "how much memory the process of a pack may keep after a task; 0 means no limit",
			&c.WorkerMaxRSS},
		{"python", "", "interpreter for Python packs", &c.Python},
		{"packs", "", "names of packs from --index to install on start", &c.Packs},
		{"index", "", "URLs or files that list packs by name", &c.Indexes},
		{"allow-private", "", "allow downloads of packs from loopback and link-local addresses", &c.AllowPrivate},
		{"max-pack", "", "largest archive of a pack", &c.MaxPack},
		{"max-environment", "", "size limit for the Python packages that a program sends; 0 means 24 GiB", &c.MaxEnvironment},
		{"environment-quota", "", "quota for the Python packages of each user; 0 means twice --max-environment",
			&c.EnvironmentQuota},
		{"max-cache", "", "size limit for the ~/.cache of each user and installed pack on this node; 0 means 50 GiB", &c.MaxCache},
		{"pack-timeout", "", "time limit for downloading, building and importing a pack", &c.PackTimeout},
		{"cors-origin", "FRONTEND_URL", "origins whose web pages may use the API; * means all", &c.CORSOrigins},
		{"secret-file", "", "file with the cluster secret; or set PYTASKS_SECRET to the secret itself", &c.SecretFile},
		{"tls-ca", "", "PEM file with your own certificate authority for calls between nodes", &c.TLSCA},
		{"tls-cert", "", "PEM file with the node's certificate from --tls-ca", &c.TLSCert},
		{"tls-key", "", "PEM file with the key of --tls-cert", &c.TLSKey},
		{"http-tls-cert", "", "PEM file with the certificate for HTTPS, reloaded on SIGHUP", &c.HTTPTLSCert},
		{"http-tls-key", "", "PEM file with the key of --http-tls-cert", &c.HTTPTLSKey},
		{"require-tls", "", "refuse requests without TLS from other machines", &c.RequireTLS},
		{"anonymous", "", "what callers may do without a token: none, submit or read", &c.Anonymous},
		{"max-connections", "", "how many HTTP connections can be open at once", &c.MaxConnections},
		{"http-idle-timeout", "", "how long an idle HTTP connection stays open; 0 means 90s, or 11m with --trusted-proxies",
			&c.HTTPIdleTimeout},
		{"rate-limit", "", "requests per second from each address on other machines; 0 means no limit", &c.RateLimit},
		{"trusted-proxies", "", "addresses or networks of proxies whose X-Forwarded-For header to trust",
			&c.TrustedProxies},
		{"tokens-expire", "USE_JWT_EXPIRE", "make tokens expire after --token-ttl", &c.TokensExpire},
		{"token-ttl", "JWT_EXPIRE_SEC", "how long a token is valid", &c.TokenTTL},
		{"jwt-private-key", "",
			"PEM file with the key that signs tokens, the same on all nodes; or set JWT_PRIVATE_PEM",
			&c.JWTPrivateKey},
		{"jwt-public-key", "",
			"PEM file with the key that verifies tokens, the same on all nodes; or set JWT_PUBLIC_PEM",
			&c.JWTPublicKey},
		{"issuers", "", "OpenID Connect providers whose tokens to accept, as a list in YAML; the same on all nodes",
			&c.Issuers},
		{"keep-audit", "", "how long to keep audit log entries", &c.KeepAudit},
		{"max-audit-bytes", "", "size limit for the audit log, separately for submissions and for everything else",
			&c.MaxAuditBytes},
		{"pprof", "", "enable /debug/pprof and /debug/state", &c.Pprof},
	}
}

// CurrentName returns the name of an option that may have had another name in an earlier release.
func CurrentName(flags *pflag.FlagSet, name string) pflag.NormalizedName {
	return options.CurrentName(flags, name)
}

// Bind adds flags that set the fields of cfg: one for every option, or only for names.
func Bind(flags *pflag.FlagSet, cfg *Config, names ...string) {
	flags.SetNormalizeFunc(CurrentName)
	for _, o := range Options(cfg) {
		if len(names) > 0 && !slices.Contains(names, o.Name) {
			continue
		}
		v := &setting{ptr: o.Field}
		f := flags.VarPF(v, o.Name, "", fmt.Sprintf("%s [$%s]", o.usage, o.Env()))
		if _, ok := v.ptr.(*bool); ok {
			f.NoOptDefVal = "true"
		}
		if f.DefValue == "0s" {
			f.DefValue = "" // for other types, pflag omits a zero from the help itself
		}
	}
}

// DurationVar adds a flag for a duration, such as 90s or a number of seconds.
func DurationVar(flags *pflag.FlagSet, d *time.Duration, name, usage string) {
	options.DurationVar(flags, d, name, usage)
}

// Load sets the options that were not set by a flag: from the environment, or else from the YAML
// file. The path can be empty. Parse the flags first. Errors name the variable or the key with the
// wrong value.
func Load(flags *pflag.FlagSet, getenv func(string) string, path string) error {
	file, lines, err := readConfigFile(path)
	if err != nil {
		return err
	}
	for _, o := range Options(&Config{}) {
		f := flags.Lookup(o.Name)
		if f == nil || f.Changed {
			continue
		}
		values, source := file[o.Name], fmt.Sprintf("%s:%d: %s", path, lines[o.Name], o.Name)
		if text := getenv(o.alias); o.alias != "" && text != "" {
			values, source = []string{text}, o.alias
		}
		if text := getenv(o.Env()); text != "" {
			values, source = []string{text}, o.Env()
			if _, ok := o.Field.(*Variables); ok {
				if values, err = splitVariables(text); err != nil {
					return fmt.Errorf("%s: %w", source, err)
				}
			}
		}
		for _, text := range values {
			if err := f.Value.Set(text); err != nil {
				return fmt.Errorf("%s: %q %w", source, text, err)
			}
		}
	}
	return nil
}

// Env returns the name of the option's environment variable.
func (o Option) Env() string {
	return "PYTASKS_" + strings.ToUpper(strings.ReplaceAll(o.Name, "-", "_"))
}

// ReadConfigFile returns the values in a YAML file by the name of the option. The path can be
// empty. An empty list in the file becomes one empty value, which removes the default.
func ReadConfigFile(path string) (map[string][]string, error) {
	values, _, err := readConfigFile(path)
	return values, err
}

// readConfigFile also returns the line of each option.
func readConfigFile(path string) (values map[string][]string, lines map[string]int, err error) {
	values, lines = map[string][]string{}, map[string]int{}
	top, err := readYAML(path)
	if err != nil || top == nil {
		return values, lines, err
	}
	if top.Kind != yaml.MappingNode {
		return nil, nil, fmt.Errorf("%s:%d: write one `option: value` per line, such as `cpus: 4`", path, top.Line)
	}
	types := map[string]string{}
	for _, o := range Options(&Config{}) {
		types[o.Name] = (&setting{ptr: o.Field}).Type()
	}
	for i := 0; i+1 < len(top.Content); i += 2 {
		key, value := top.Content[i], top.Content[i+1]
		name := string(CurrentName(nil, strings.ReplaceAll(key.Value, "_", "-")))
		if types[name] == "" {
			hint := typo.Hint(name, slices.Sorted(maps.Keys(types)))
			return nil, nil, fmt.Errorf("%s:%d: there is no option %q%s", path, key.Line, key.Value, hint)
		}
		if lines[name] != 0 {
			return nil, nil, fmt.Errorf("%s:%d: %w", path, key.Line, options.SetTwice(name))
		}
		line := value.Line
		switch {
		case name == "fleets":
			values[name], line, err = listInFile(value, parsePools)
		case name == "issuers" && value.Kind != yaml.ScalarNode: // `pytasks up` writes the list as a text
			values[name], line, err = listInFile(value, parseIssuers)
		default:
			values[name], err = yamlValues(value)
		}
		if types[name] != "strings" && len(values[name]) > 1 {
			err = errors.New("write a single value")
		}
		if err != nil {
			return nil, nil, fmt.Errorf("%s:%d: %s: %w", path, line, key.Value, err)
		}
		lines[name] = key.Line
	}
	return values, lines, nil
}

// readYAML returns the top value of a file, or nil if the file or the path is empty.
func readYAML(path string) (*yaml.Node, error) {
	if path == "" {
		return nil, nil
	}
	text, err := textfile.Read(path)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", err)
	}
	top, err := yamlfile.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("read the configuration: %s: %w", path, err)
	}
	return top, nil
}

func yamlValues(n *yaml.Node) ([]string, error) {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	if n.Kind == yaml.ScalarNode {
		if n.Tag == "!!null" {
			return nil, nil // a key without a value keeps the default
		}
		return []string{n.Value}, nil
	}
	if n.Kind != yaml.SequenceNode {
		return nil, errors.New("write a single value or a list of values")
	}
	values := make([]string, 0, len(n.Content))
	for _, item := range n.Content {
		if item.Kind == yaml.AliasNode {
			item = item.Alias
		}
		if item.Kind != yaml.ScalarNode {
			return nil, errors.New("write a list of plain values")
		}
		values = append(values, item.Value)
	}
	if len(values) == 0 {
		values = []string{""}
	}
	return values, nil
}

// Write writes a configuration as a YAML file that Load can read. Secrets and keys appear only as
// comments, without their values.
func Write(w io.Writer, cfg *Config) error {
	doc := &yaml.Node{Kind: yaml.MappingNode}
	comments := cfg.masked()
	for _, o := range Options(cfg) {
		value, text := &yaml.Node{}, (&setting{ptr: o.Field}).String()
		var plain any = text // as on the command line
		switch p := o.Field.(type) {
		case *[]string:
			plain = append([]string{}, *p...)
		case *Variables:
			inherited, masked := p.public()
			plain = append([]string{}, inherited...)
			for _, entry := range masked {
				comments += fmt.Sprintf("# %s %s\n", o.Name, entry)
			}
		case *Pools, *Issuers:
			plain = publicList(text)
		case *bool, *int:
			plain = p
		}
		if err := value.Encode(plain); err != nil {
			return fmt.Errorf("write %s: %w", o.Name, err)
		}
		key := &yaml.Node{Kind: yaml.ScalarNode, Value: options.StoredName(o.Name)}
		if key.Value != o.Name {
			key.HeadComment = o.Name + ", under the name that earlier releases know"
		}
		doc.Content = append(doc.Content, key, value)
	}
	text, err := yaml.Marshal(doc)
	if err != nil {
		return fmt.Errorf("write the configuration: %w", err)
	}
	_, err = w.Write(append(text, comments...))
	return err
}

// masked returns comments that list the secrets and keys without their values.
func (c *Credentials) masked() string {
	var b strings.Builder
	for i, s := range c.Secrets {
		use := "used"
		if i > 0 {
			use = "accepted"
		}
		fmt.Fprintf(&b, "# secret %s: *** (%s)\n", s.ID(), use)
	}
	for _, key := range []struct {
		name string
		pem  []byte
	}{{"private", c.JWTPrivatePEM}, {"public", c.JWTPublicPEM}} {
		if len(key.pem) > 0 {
			fmt.Fprintf(&b, "# %s key for tokens: ***\n", key.name)
		}
	}
	return b.String()
}

// setting is a pflag.Value that sets a field of Config. Its errors continue a message that starts
// with the value: "x" is not a whole number.
type setting struct {
	ptr     any
	changed bool // the first value replaces the default of a list; more values are added
}

func (v *setting) Set(text string) error {
	switch p := v.ptr.(type) {
	case *string:
		*p = text
	case *Pools:
		*p = Pools(text)
		if pools, err := p.Parse(); err != nil {
			return fmt.Errorf("is not a list of fleets: %w", err)
		} else if pools == nil {
			*p = ""
		}
	case *Issuers:
		*p = Issuers(text)
		if issuers, err := p.Parse(); err != nil {
			return fmt.Errorf("is not a list of issuers: %w", err)
		} else if issuers == nil {
			*p = ""
		}
	case *[]string:
		if !v.changed {
			*p = nil
		}
		*p = append(*p, splitList(text)...)
	case *Variables: // Validate checks them, because the caller would add the value to an error from here
		p.add(text)
	default:
		if err := options.Parse(p, text); err != nil {
			return err
		}
	}
	v.changed = true
	return nil
}

// splitList returns the items between the commas of a text, without spaces around them and without empty ones.
func splitList(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		if item = strings.TrimSpace(item); item != "" {
			items = append(items, item)
		}
	}
	return items
}

func (v *setting) String() string {
	switch p := v.ptr.(type) {
	case *string:
		return *p
	case *Pools:
		return string(*p)
	case *Issuers:
		return string(*p)
	case *bool:
		return strconv.FormatBool(*p)
	case *int:
		return strconv.Itoa(*p)
	case *int64:
		return formatSize(*p)
	case *time.Duration:
		return ShortDuration(*p)
	case *[]string:
		return strings.Join(*p, ",")
	case *Variables:
		return p.String()
	}
	return ""
}

// Type returns the placeholder for the value in the help text. The names are those of pflag.
func (v *setting) Type() string {
	switch v.ptr.(type) {
	case *bool:
		return "bool" // pflag does not show this one
	case *int:
		return "int"
	case *int64:
		return "size"
	case *time.Duration:
		return "duration"
	case *[]string, *Variables:
		return "strings"
	}
	return "string"
}

func formatSize(n int64) string {
	for _, u := range taskpacks.SizeUnits()[:4] {
		if n != 0 && n%u.Bytes == 0 {
			return strconv.FormatInt(n/u.Bytes, 10) + u.Name
		}
	}
	return strconv.FormatInt(n, 10)
}

// ShortDuration formats a duration without the zeros of time.Duration.String: 24h, 1m30s.
func ShortDuration(d time.Duration) string { return forms.FormatDuration(d) }

// RoundSize formats a number of bytes with at least two digits: 12 MiB, 9216 KiB.
func RoundSize(n int64) string { return forms.RoundSize(n) }
