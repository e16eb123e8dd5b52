package config

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/pflag"

	"pytasks/node/internal/local"
	"pytasks/node/internal/options"
	"pytasks/taskpacks/machine"
)

// Config is the configuration of a node. Default returns the default of each field. Options lists
// the flag, the environment variable and the key in the YAML file that set it.
type Config struct {
	// Name is the node's name, unique in the cluster. Default: the host name.
	Name string
	// DataDir is the folder for the node's log, state and identity. It is created if it does not
	// exist. Default: see DefaultDataDir.
	DataDir string
	// DataPool is a folder of data directories for several nodes with the same configuration, such
	// as the replicas of a container. If it is set, the node uses the first directory Name-1,
	// Name-2, ... that is free instead of DataDir, and takes its name. Default: none.
	DataPool string
	// HTTP is the host:port of the REST API. Port 0 means any free port. Default: 127.0.0.1:8080.
	HTTP string
	// Gossip is the host:port, TCP and UDP, where nodes find each other. Port 0 means any free
	// port. Default: 127.0.0.1:7946, or all addresses in a cluster of several machines; see SetAddresses.
	Gossip string
	// Cluster is the host:port for raft and for calls between nodes. Port 0 means any free port.
	// Default: port 7947, on the host that Gossip has.
	Cluster string
	// Advertise is the host at which other nodes reach this one. Default: the host of Cluster,
	// or if that is all addresses, the one on the route to the other nodes.
	Advertise string
	// Join lists the gossip addresses, host:port, of nodes to join. The node's own address may be
	// among them. If it is empty, the node starts a cluster of its own, or returns to its old one.
	Join []string
	// BootstrapExpect is how many nodes with the same Join must be up before they start a new
	// cluster together. It must be more than half of the nodes that you start at once, or they
	// could form two clusters. With 0, a node with Join waits until an existing cluster accepts it,
	// and a node without Join starts a cluster alone.
	BootstrapExpect int
	// Temporary is for a borrowed machine: the node never votes or holds the log, and the cluster
	// forgets it when it is gone. It needs Join. An empty Name then means a new one, and an empty
	// DataDir a temporary folder; see SetTemporaryDefaults. Default: false.
	Temporary bool
	// IdleExit makes a temporary node stop when it has had no task for this long. Default: 0, which
	// means never.
	IdleExit time.Duration
	// TimeLimit is how long after its start a temporary node must have ended. Default: 0, which
	// means no limit.
	TimeLimit time.Duration
	// CPUs is how many CPUs tasks may use. A task that does not say how many it needs uses one.
	// Default: all of the machine, or what the container may use.
	CPUs int
	// Memory is how many bytes of memory tasks may use together. Default: that of the machine or the
	// container, without a reserve for the node itself: see memoryForTasks. 0 means
	// that it is unknown, and then memory does not limit how many tasks run.
	Memory int64
	// GPUs is how many GPUs tasks may use. Default: all NVIDIA GPUs of the machine or the container.
	GPUs int
	// Guest is for a machine that other people use: tasks get only the CPUs and memory that they leave,
	// up to CPUs and Memory, and run at the lowest priority. Default: false.
	Guest bool
	// Labels are key=value pairs that tasks can require. `pytasks node label` overrides them.
	// Default: none.
	Labels []string
	// MaxVoters is the largest number of nodes that vote in raft. It must be odd. Default: 5.
	MaxVoters int
	// LogLevel is debug, info, warn or error. Default: info.
	LogLevel string
	// LogFormat is text or json. Default: text.
	LogFormat string
	// DrainTimeout is how long running tasks may take to finish when the node stops. With 0, they
	// are queued again at once. Default: 30s.
	DrainTimeout time.Duration
	// UpgradeDelay is how long the cluster waits after its last node was upgraded, before it uses
	// the new features of the release. Until then all nodes can go back to the previous release.
	// Default: 24h.
	UpgradeDelay time.Duration
	// KeepFinished is how long to keep finished tasks. Default: 24h.
	KeepFinished time.Duration
	// KeepRuns is how long to keep a named run and its tasks after its last change. Less than KeepFinished means that.
	// Default: 720h.
	KeepRuns time.Duration
	// MaxFinished is how many finished tasks to keep. Default: 1,000,000.
	MaxFinished int
	// MaxFinishedBytes is how many bytes of finished tasks to keep. Default: 4 GiB.
	MaxFinishedBytes int64
	// MaxFileBytes is how many bytes of files to keep for finished tasks. The users who have most
	// lose their oldest tasks. Default: 0, which means half of the budget of the smallest voter's disk.
	MaxFileBytes int64
	// MaxIdempotencyKeys is how many Idempotency-Keys to keep. The users who have most lose their
	// oldest, and all are deleted after 24 hours. Default: 1,000,000.
	MaxIdempotencyKeys int
	// MaxIdempotencyBytes limits the size of the Idempotency-Keys and their responses. Default: 512
	// MiB.
	MaxIdempotencyBytes int64
	// MaxQueued is how many unfinished tasks the cluster accepts. Default: 500,000.
	MaxQueued int
	// MaxQueuedBytes is how many bytes of unfinished tasks the cluster accepts. Default: 1 GiB.
	MaxQueuedBytes int64
	// MinFreeDisk is how many bytes to keep free on the disk of DataDir. While a voter has less,
	// the cluster accepts no new tasks, so that it can finish the ones it has. A node does not
	// start with less than a sixteenth of it. Default: 512 MiB.
	MinFreeDisk int64
	// BackupEvery is how often this node saves a snapshot of the cluster to BackupDir. Default: 0,
	// which means never.
	BackupEvery time.Duration
	// BackupKeep is how many of these snapshots to keep. Default: 7.
	BackupKeep int
	// BackupDir is the folder for these snapshots. It is created if it does not exist. Default:
	// backups in DataDir.
	BackupDir string
	// MaxBody is the largest request body in bytes, at most 128 MiB. Default: 80 MiB.
	MaxBody int64
	// MaxArgs is the largest size of a task's arguments in bytes of JSON, at most 64 MiB. Default:
	// 64 MiB.
	MaxArgs int64
	// MaxResult is the largest size of a result in bytes of JSON, at most 64 MiB. Default: 64 MiB.
	MaxResult int64
	// MaxFile is the largest file that a task takes or returns, in bytes. Default: 0, which follows
	// the disks; see FileLimit.
	MaxFile int64
	// MaxUploadBytes limits the files that all users have uploaded in the last hour, or that their
	// unfinished tasks refer to. Default: 0, which means four times MaxUserUploadBytes.
	MaxUploadBytes int64
	// MaxUserUploadBytes is the same limit for each user. Default: 0, which means 32 GiB, or 32 times
	// MaxFile if that is more. Without MaxFile, it has room for two of the largest files.
	MaxUserUploadBytes int64
	// TaskTimeout limits each attempt of a task that has no timeout of its own. Default: 1h.
	TaskTimeout time.Duration
	// TaskMaxMemory is how many bytes the processes of one task may use together. If they use more,
	// the attempt fails with the reason memory. Default: 0, which means no limit.
	TaskMaxMemory int64
	// Isolation says whether task code runs in a sandbox: IsolationDefault, IsolationRequire or
	// IsolationOff. Default: IsolationDefault.
	Isolation string
	// TaskRead and TaskWrite are files and folders that all tasks may read, or read and write, in
	// addition to their own and those of the system. Default: none.
	TaskRead, TaskWrite []string
	// TaskUser is the account that tasks run as on a node that runs as root: NAME or UID, with an
	// optional :GID. Default: each process gets a user of its own.
	TaskUser string
	// TaskEnv are more environment variables for the processes of tasks and of installers. Default:
	// none.
	TaskEnv Variables
	// WorkerIdle is how long to keep the process of a pack that has no tasks to run. Default: 60s.
	WorkerIdle time.Duration
	// WorkerMaxRSS is how many bytes of memory the process of a pack may keep after a task. If it
	// keeps more, it is replaced. Default: 0, which means no limit.
	WorkerMaxRSS int64
	// Python is the interpreter for Python packs. Default: python3 from the PATH.
	Python string
	// Packs are the names of packs to install when the node has started. Indexes must list them.
	// Default: none.
	Packs []string
	// Indexes are URLs or files that list packs by name. The first that has a name is used.
	// Default: none.
	Indexes []string
	// AllowPrivate allows downloads of packs from loopback and link-local addresses. Default:
	// false.
	AllowPrivate bool
	// MaxPack is the largest archive of a pack in bytes. Default: 64 MiB.
	MaxPack int64
	// MaxEnvironment limits the Python packages that a script or pack brings, in bytes. Default: 0, which means 24 GiB.
	MaxEnvironment int64
	// EnvironmentQuota limits the different packages in all scripts and packs of a user. Default: 0, which
	// means twice MaxEnvironment.
	EnvironmentQuota int64
	// MaxCache limits the ~/.cache of each user and of each installed pack on this node, in bytes. Default: 0, which
	// means 50 GiB.
	MaxCache int64
	// PackTimeout limits the time to download a pack, build its environment and import it. Default:
	// 10m.
	PackTimeout time.Duration
	// CORSOrigins lists the origins whose web pages may use the API, or "*" for all. Default: none,
	// so that web pages in a browser on this machine cannot use the node.
	CORSOrigins []string
	// Pprof enables /debug/pprof and /debug/state on the HTTP address. Default: false.
	Pprof bool

	// SecretFile contains the cluster secrets that the node accepts, one per line. It uses the
	// first one itself. Default: none; the node then listens on loopback addresses only.
	SecretFile string
	// TLSCA, TLSCert and TLSKey are PEM files from your own PKI for calls between nodes. Default:
	// the node creates its certificates from the secret.
	TLSCA, TLSCert, TLSKey string
	// HTTPTLSCert and HTTPTLSKey are PEM files for HTTPS. The node reads them again on SIGHUP.
	// Default: plain HTTP.
	HTTPTLSCert, HTTPTLSKey string
	// RequireTLS refuses requests in clear text from other machines, except for health checks. The
	// URL of the node then begins with https. Default: false.
	RequireTLS bool
	// Anonymous is what callers may do without a token: none; submit, to submit unprotected tasks
	// and read tasks by id; or read, to read everything as well. Default: none.
	Anonymous string
	// MaxConnections is how many HTTP connections can be open at once. Default: 4096.
	MaxConnections int
	// HTTPIdleTimeout is how long an HTTP connection without requests stays open. 0, the default, means
	// 90s, or 11m with TrustedProxies.
	HTTPIdleTimeout time.Duration
	// RateLimit is how many requests per second each address on another machine may send. 0 means
	// no limit. Default: 2000.
	RateLimit int
	// TrustedProxies are the addresses or networks of proxies. For requests from them, the node
	// takes the client's address from X-Forwarded-For. Default: none.
	TrustedProxies []string
	// TokensExpire makes tokens expire after TokenTTL. Default: true.
	TokensExpire bool
	// TokenTTL is how long a token is valid. Default: 1h.
	TokenTTL time.Duration
	// JWTPrivateKey and JWTPublicKey are PEM files with the key pair for tokens. If another service
	// creates the tokens, set only the public key. All nodes need the same keys. Default: the
	// cluster creates its own.
	JWTPrivateKey, JWTPublicKey string
	// Issuers are the OpenID Connect providers whose tokens the node accepts. All nodes need the same. Default: none.
	Issuers Issuers
	// KeepAudit is how long to keep audit log entries. Default: 90 days.
	KeepAudit time.Duration
	// MaxAuditBytes limits the size of the audit log, separately for submissions and for everything
	// else. Default: 32 MiB.
	MaxAuditBytes int64

	// Pools say how the leader gets more machines while tasks wait. Default: none.
	Pools Pools

	// Credentials have no flags, because other users of the machine can see command lines.
	Credentials
}

// The values of Config.Isolation.
const (
	IsolationDefault = "default" // uses everything that the system has
	IsolationRequire = "require" // without a complete sandbox, the node runs no Python or command packs
	IsolationOff     = "off"     // tasks can do what the node's user can do
)

// FirstUser is the name of the user that a new cluster creates.
const FirstUser = local.FirstUser

// PasswordFile contains the password of FirstUser. It is in the data directory of the node that
// created the user.
const PasswordFile = local.PasswordFile

const (
	// maxBody limits MaxBody, because a node holds whole bodies in memory.
	maxBody = 128 << 20
	// maxLarge limits MaxArgs and MaxResult. While a task runs, the node holds several copies of
	// them in memory.
	maxLarge = 64 << 20
)

// Default returns the configuration of a node without any options.
func Default() Config {
	host, _ := os.Hostname() // if this fails, Validate asks for --name
	return Config{
		Name:                host,
		DataDir:             DefaultDataDir(os.Geteuid(), os.Getenv),
		HTTP:                "127.0.0.1:8080",
		Gossip:              "127.0.0.1:7946",
		Cluster:             "127.0.0.1:7947",
		CPUs:                machine.CPUs(),
		Memory:              memoryForTasks(machine.Memory()),
		GPUs:                len(machine.GPUs()),
		MaxVoters:           5,
		LogLevel:            "info",
		LogFormat:           "text",
		DrainTimeout:        30 * time.Second,
		UpgradeDelay:        24 * time.Hour,
		KeepRuns:            30 * 24 * time.Hour,
		KeepFinished:        24 * time.Hour,
		MaxFinished:         1_000_000,
		MaxFinishedBytes:    4 << 30,
		MaxIdempotencyKeys:  1_000_000,
		MaxIdempotencyBytes: 512 << 20,
		MaxQueued:           500_000,
		MaxQueuedBytes:      1 << 30,
		MinFreeDisk:         512 << 20,
		BackupKeep:          7,
		MaxBody:             80 << 20,
		MaxArgs:             maxLarge,
		MaxResult:           maxLarge,
		TaskTimeout:         time.Hour,
		Isolation:           IsolationDefault,
		WorkerIdle:          time.Minute,
		Python:              "python3",
		MaxPack:             64 << 20,
		PackTimeout:         10 * time.Minute,
		MaxConnections:      4096,
		Anonymous:           "none",
		RateLimit:           2000,
		TokensExpire:        true,
		TokenTTL:            time.Hour,
		KeepAudit:           90 * 24 * time.Hour,
		MaxAuditBytes:       32 << 20,
	}
}

// memoryForTasks returns how much of a machine's memory tasks may use by default. A tenth is for the
// node and the system: at least 512 MiB, at most 4 GiB, and never more than half.
func memoryForTasks(total int64) int64 {
	reserve := min(max(total/10, 512<<20), 4<<30, total/2)
	return (total - reserve) >> 20 << 20 // whole MiB are easier to read
}

// DefaultDataDir returns /var/lib/pytasks for root, and $XDG_DATA_HOME/pytasks or
// ~/.local/share/pytasks for other users. Without a home directory it returns "", and Validate asks
// for --data-dir.
func DefaultDataDir(uid int, getenv func(string) string) string {
	return options.DefaultDataDir(uid, getenv)
}

// EnvironmentLimits returns MaxEnvironment and EnvironmentQuota, or their defaults.
func (c *Config) EnvironmentLimits() (size, perUser int64) {
	size = cmp.Or(c.MaxEnvironment, 24<<30)
	return size, cmp.Or(c.EnvironmentQuota, 2*min(size, 1<<60))
}

// CacheLimit returns MaxCache, or its default.
func (c *Config) CacheLimit() int64 { return min(cmp.Or(c.MaxCache, 50<<30), 1<<60) }

// UploadQuota returns the limits for the uploads of each user and of all users, in bytes. The defaults grow
// with MaxFile, so that a node that allows large files also has room for them.
func (c *Config) UploadQuota() (perUser, total int64) { return c.UploadQuotaFor(0) }

// UploadQuotaFor is UploadQuota for a disk budget, as in FileLimit.
func (c *Config) UploadQuotaFor(diskBudget int64) (perUser, total int64) {
	const files, users = 32, 4
	perUser = max(files*min(max(c.MaxFile, leastFileLimit), 1<<50), 2*min(c.FileLimit(diskBudget), 1<<50))
	perUser = cmp.Or(c.MaxUserUploadBytes, perUser)
	return perUser, cmp.Or(c.MaxUploadBytes, users*min(perUser, 1<<60))
}

// leastFileLimit is the lowest default of MaxFile, in bytes.
const leastFileLimit = 1 << 30

// FileLimit returns MaxFile, or its default. diskBudget is how many bytes the voter with the least space has for tasks,
// or 0 if that is unknown. A quarter leaves room for an argument, a result, and the copies in a worker's folder.
func (c *Config) FileLimit(diskBudget int64) int64 {
	return cmp.Or(c.MaxFile, max(leastFileLimit, diskBudget/4))
}

// IdleTimeout returns HTTPIdleTimeout or its default. A proxy must be the one that closes an idle connection, or
// a request that it sends at that moment fails. Google's load balancers do so after 10 minutes.
func (c *Config) IdleTimeout() time.Duration {
	if len(c.TrustedProxies) > 0 {
		return cmp.Or(c.HTTPIdleTimeout, 11*time.Minute)
	}
	return cmp.Or(c.HTTPIdleTimeout, 90*time.Second)
}

// With less time than this, a node could not join its cluster, get a task and leave again.
const minIdleExit, minTimeLimit = time.Second, 5 * time.Second

// checkTemporary checks --temporary, and the options that depend on it.
func (c *Config) checkTemporary() error {
	for _, d := range []struct {
		flag       string
		value, min time.Duration
	}{{"--idle-exit", c.IdleExit, minIdleExit}, {"--time-limit", c.TimeLimit, minTimeLimit}} {
		switch {
		case d.value == 0:
		case d.value < d.min:
			return fmt.Errorf("%s %s is too short; use %s or more, such as 30m, or omit it", d.flag, d.value, d.min)
		case !c.Temporary:
			return fmt.Errorf("%s needs --temporary, because the cluster expects any other node to come back", d.flag)
		}
	}
	switch {
	case !c.Temporary:
	case len(c.Join) == 0 && c.Invited == nil:
		return errors.New("--temporary needs --join with the gossip addresses of permanent nodes, " +
			"because a temporary node cannot start a cluster")
	case c.BootstrapExpect != 0:
		return errors.New("a temporary node cannot start a cluster; omit --bootstrap-expect or --temporary")
	case c.BackupEvery != 0:
		return errors.New("a temporary node has no tasks to back up; set --backup-every on a permanent node instead")
	}
	return nil
}

// SetTemporaryDefaults changes the defaults of a temporary node, so that many can start with the same
// command, on one machine or with one home folder. Call it after Load and LoadCredentials. flags must
// have all options of c.
func (c *Config) SetTemporaryDefaults(flags *pflag.FlagSet) {
	if !c.Temporary {
		return
	}
	if c.DataPool == "" { // a pool already gives each node its own name and directory
		if !isGiven(flags, "name") {
			c.Name = ""
		}
		if !isGiven(flags, "data-dir") {
			c.DataDir = ""
		}
	}
	if !isGiven(flags, "http") {
		c.HTTP = "127.0.0.1:0"
	}
}
