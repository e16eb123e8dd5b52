package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/cluster/telemetry"
	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/httpapi"
	"pytasks/node/backup"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/events"
	"pytasks/node/executor"
	"pytasks/node/internal/backend"
	"pytasks/node/internal/light"
	"pytasks/node/internal/loops"
	"pytasks/node/internal/outside"
	"pytasks/node/internal/pool"
	"pytasks/node/internal/values"
	"pytasks/node/packs"
	"pytasks/node/security"
	"pytasks/node/stats"
	"pytasks/node/storage"
	"pytasks/scheduler"
	"pytasks/taskpacks"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python"
	"pytasks/taskpacks/sandbox"
)

// This file has the steps of New, in order. Those for the API are in http.go.

// registerPacks registers the packs of this program, and checks that the node can find those of
// --packs.
func (n *Node) registerPacks(compiled []taskpacks.Pack) (err error) {
	if n.compiled, err = taskpacks.NewRegistry(packs.WithProgramCode(compiled)...); err != nil {
		return fmt.Errorf("task packs: %w", err)
	}
	for _, name := range n.cfg.Packs {
		found := slices.ContainsFunc(compiled, func(p taskpacks.Pack) bool { return p.Name == name })
		if !found && len(n.cfg.Indexes) == 0 {
			return fmt.Errorf("--packs %s needs --index, the URL or file of a list that contains the pack", name)
		}
	}
	return nil
}

// openDataDir checks the disk space and opens the data directory, unless New has claimed one.
func (n *Node) openDataDir() (err error) {
	n.disk, err = storage.OpenDisk(n.cfg.DataDir, n.cfg.MinFreeDisk, n.host.FreeDisk, n.log)
	if err != nil || n.dir != nil {
		return err
	}
	if n.dir, err = datadir.Open(n.cfg.DataDir, n.host.Fault); err != nil {
		return err
	}
	n.onClose(n.dir.Close)
	return nil
}

// openState opens the replicated state and the link to the other nodes.
func (n *Node) openState() error {
	dir, err := n.dir.Sub("state")
	if err != nil {
		return err
	}
	n.catalog = packs.NewCatalog(n.compiled, n.log)
	n.state, err = fsm.Open(fsm.Config{
		Dir: dir, Observe: n.observe, Fatal: n.Fail, MachineLoad: n.host.Load,
		BootID: n.host.BootID, Fault: n.host.Fault, Logger: n.log.With("component", "fsm"),
	})
	if err != nil {
		return err
	}
	n.onClose(n.state.Close)
	n.catalog.Records = n.state
	n.catalog.Update(n.state.Nodes(), n.state.Packs())
	n.stats = stats.New(n.state, n.host.Now, n.log)
	n.link = newLink(n.state, n.dir.ID)
	n.registration = &registration{state: n.state}
	n.events = events.New(events.Config{
		State: n.state, CatchUp: n.link.CatchUp, Accepting: n.accepting,
		HasLeader: func() bool { _, known := n.link.Leader(); return known },
	})
	return nil
}

// openBlobs opens the stores for large arguments and results, and for intermediate values.
func (n *Node) openBlobs() error {
	dir, err := n.dir.Sub("blobs")
	if err != nil {
		return err
	}
	open := blob.Open
	if n.dir.IsTemporary() { // the node never votes, so no promise rests on its copies
		open = blob.OpenUnsynced
	}
	store, err := open(dir)
	if err != nil {
		return err
	}
	n.blobs = storage.NewBlobs(storage.BlobsConfig{
		Store: store, NodeID: n.dir.ID, Disk: n.disk, State: n.state, Cluster: n.link,
		IsInvited: n.isInvited(), Fault: n.host.Fault, Logger: n.log,
		MayHold: func() bool { return !n.isInvited() && !n.cluster.IsAttached() },
		OnToRead: func(d blob.Digest, size int64) { // only the parts of environments
			n.shipments.Expect(d.String(), size, func() (io.ReadCloser, error) { return store.Open(d) })
		},
		FinishedBytes: func() int64 {
			kept := n.state.Kept()
			return kept.Bytes + kept.FileBytes + n.state.UsedUploads()
		},
	})
	dir = filepath.Join(n.cfg.DataDir, "values")
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("remove old intermediate values: %w", err)
	}
	if dir, err = n.dir.Sub("values"); err != nil {
		return err
	}
	n.values, err = values.Open(values.Config{
		Dir: dir, NodeID: n.dir.ID, MaxFile: n.fileLimit, CheckSpace: n.disk.ReserveSpare, IsInvited: n.isInvited,
		State: n.state, Cluster: n.link, Logger: n.log,
	})
	return err
}

// openScheduler creates the scheduler, which runs only while this node leads, and the queue, which
// sends commands to the leader.
func (n *Node) openScheduler() error {
	cfg := &n.cfg
	n.planner = httpapi.NewPlanner(httpapi.PlannerOptions{
		Catalog: n.catalog, User: n.state.User, Pack: n.state.Pack, Anonymous: httpapi.Anonymous(cfg.Anonymous),
		State: n.state,
	})
	n.sched = scheduler.New(scheduler.Config{
		Self: n.dir.ID, WarmProcesses: func(q fsm.QueueKey) int { return n.exec.WarmProcesses(q) },
		State: n.state, Cluster: n.link, Blobs: n.blobs, Registered: n.registration.registered,
		Packs:        n.catalog.Keys,
		RefusedPacks: n.catalog.RefusedKeys,
		Schedules:    n.planner,
		KeepFinished: cfg.KeepFinished, MaxFinished: cfg.MaxFinished, MaxFinishedBytes: cfg.MaxFinishedBytes,
		KeepRuns:     cfg.KeepRuns,
		MaxFileBytes: cfg.MaxFileBytes,
		MaxKeys:      cfg.MaxIdempotencyKeys, MaxKeyBytes: cfg.MaxIdempotencyBytes,
		KeepAudit: cfg.KeepAudit, MaxAuditBytes: cfg.MaxAuditBytes,
		MaxQueued: cfg.MaxQueued, MaxQueuedBytes: cfg.MaxQueuedBytes,
		Now: n.host.Now, Fault: n.host.Fault, Logger: n.log.With("component", "scheduler"), Registry: n.registry,
	})
	n.sched.DeclareTypes(n.catalog.InstalledTypes())
	n.leader = &leader{link: n.link, sched: n.sched, fault: n.host.Fault}
	n.link.source = light.NewSource(n.state, n.leader.now)
	n.queue = fsm.NewQueue(n.leader, n.log.With("component", "queue"))
	n.queue.WaitVisible = n.link.waitVisible
	return nil
}

// openPacks opens the loader of installed packs, and the runtime that runs their code.
func (n *Node) openPacks() (err error) {
	dirs := map[string]string{}
	for _, name := range []string{"envs", "wasm", "unpacked", "caches"} {
		if dirs[name], err = n.dir.Sub(name); err != nil {
			return err
		}
	}
	for _, name := range []string{"packs", "work", "shipped"} { // cleared at every start
		dirs[name] = filepath.Join(n.cfg.DataDir, name)
		if err := process.Clear(dirs[name]); err != nil {
			return err
		}
	}
	if err := n.openSandbox(dirs["work"]); err != nil {
		return err
	}
	if err := n.openFolders(dirs["work"]); err != nil {
		return err
	}
	env, unset := n.cfg.TaskEnv.Resolve()
	for _, name := range unset {
		n.log.Warn("tasks do not get a variable of --task-env, because the node does not have it", "name", name)
	}
	n.platform = &fsm.Platform{Name: python.Platform, Libc: python.Libc(), Pythons: python.Minors(n.cfg.Python)}
	if n.cfg.GPUs > 0 {
		n.platform.Cuda = machine.CUDA(firstSampleWait)
	}
	n.runtime, err = packdir.NewWithEnv(packdir.Config{
		WorkDir: dirs["work"], EnvDir: dirs["envs"], WASMDir: dirs["wasm"], Python: n.cfg.Python,
		StartTimeout: n.cfg.PackTimeout, WorkerIdle: n.cfg.WorkerIdle, WorkerMaxRSS: n.cfg.WorkerMaxRSS,
		MaxMemory: n.cfg.TaskMaxMemory, MaxResult: n.cfg.MaxResult, GPUs: n.cfg.GPUs, Memory: n.cfg.Memory,
		CPUs: n.cfg.CPUs, Cluster: newClusterGPUs(&n.cfg, n.state),
		Sandbox: n.sandbox, Require: n.cfg.Isolation == config.IsolationRequire, Guest: n.cfg.Guest, Logger: n.log,
	}, env)
	if err != nil {
		return err
	}
	n.onClose(n.runtime.Close)
	if n.shipments, err = n.runtime.KeepShipments(dirs["shipped"], n.disk.ReserveSpare); err != nil {
		return err
	}
	if err := n.shipments.KeepIn(dirs["unpacked"]); err != nil {
		return err
	}
	n.caches, err = n.runtime.KeepCaches(process.CacheConfig{
		Dir: dirs["caches"], Limit: n.cfg.CacheLimit(), Spare: n.disk.Spare, CheckSpace: n.disk.ReserveSpare,
	})
	if err != nil {
		return err
	}
	n.disk.Register(n.values.MakeRoom)
	n.disk.Register(n.folders.MakeRoom)
	n.disk.Register(n.shipments.MakeRoom)
	n.disk.Register(n.caches.MakeRoom)
	n.runtime.SetVariables(func(pack string) ([]string, error) { return n.env.ForPack(pack) })
	n.packs = packs.NewLoader(packs.LoaderConfig{
		Compiled: n.compiled, State: packState{n.state, n.link}, Blobs: n.blobs, OpenWithParts: n.openPack,
		OpenPart: func(ctx context.Context, d blob.Digest, size int64) (*os.File, error) {
			return n.blobs.OpenFrom(ctx, d, size, n.link.spreaders)
		},
		Dir: dirs["packs"], Timeout: n.cfg.PackTimeout, MayRun: n.mayRun, User: n.state.User, Logger: n.log,
		// Older leaders offer no scripts, and an invited node hears only of those that it needs.
		OnDemand: func() bool { return n.state.Level() >= fsm.Level6 && !n.isInvited() },
		Known:    func(taskType string) []string { return n.env.Known(taskType) }, // n.env does not exist yet
	})
	n.leader.catalog, n.leader.packs = n.catalog, n.packs
	return nil
}

// mayRun reports whether this node can expect tasks of a type. An invited node cannot: it has a pack and its variables
// only while there is work.
func (n *Node) mayRun(s *taskpacks.Spec) bool {
	own := n.state.NodeByID(n.dir.ID)
	if own == nil || !own.AcceptsTasks() || own.Invited != nil {
		return false
	}
	labels := own.AllLabels()
	for key, value := range s.Where {
		if labels[key] != value {
			return false
		}
	}
	return fsm.Amounts{CPU: int64(1000 * s.CPU), Memory: int64(s.Memory)}.FitsIn(own.Capacity())
}

// openSandbox opens the sandbox for the code of tasks, unless it is off. work is a folder for
// temporary files.
func (n *Node) openSandbox(work string) (err error) {
	if n.cfg.Isolation == config.IsolationOff {
		n.log.Warn("tasks can read the node's files and secrets, because --isolation is off")
		return nil
	}
	cfg := n.cfg.Sandbox(work, n.host.TokenDir)
	if n.host.TuneSandbox != nil {
		n.host.TuneSandbox(&cfg)
	}
	if n.sandbox, err = sandbox.Open(cfg); err != nil {
		return err
	}
	n.log.Info("tasks run in a sandbox", "layers", strings.Join(n.sandbox.Layers(), ", "))
	for _, gap := range n.sandbox.Gaps() {
		n.log.Warn(gap)
	}
	return nil
}

// openPack is packdir.Runtime.OpenWithParts, but errors of the pack say so if the sandbox is their likely
// cause.
func (n *Node) openPack(
	ctx context.Context, dir, name string, packages []string, parts python.Parts,
) (*packdir.Opened, error) {
	opened, err := n.runtime.OpenWithParts(ctx, dir, name, packages, parts)
	if err != nil {
		if packdir.Traceback(err) != "" { // the pack's own code failed while it was imported
			if hint := n.sandbox.Hint(err.Error()); hint != "" {
				err = fmt.Errorf("%w. %s", err, hint)
			}
		}
		return nil, err
	}
	if opened.Manifest.Kind == taskpacks.PackWASM {
		return opened, nil
	}
	funcs := make([]taskpacks.Func, len(opened.Pack.Funcs))
	for i, f := range opened.Pack.Funcs {
		funcs[i] = taskpacks.NewFunc(f.Spec, func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
			result, err := f.Call(ctx, args)
			if n.cfg.Temporary && terminatedWithNode(ctx, err, n.accepting.Done()) {
				return nil, taskpacks.ErrMove
			}
			addHint(n.sandbox, err)
			return result, err
		})
		funcs[i].Offline, funcs[i].Stacks, funcs[i].Tags = f.Offline, f.Stacks, f.Tags
		funcs[i].CallsReady, funcs[i].InWorker, funcs[i].IsInstalled = f.CallsReady, f.InWorker, true
	}
	opened.Pack.Funcs = funcs
	return opened, nil
}

// addHint adds the sandbox's explanation to the error of a task, if it has one.
func addHint(box *sandbox.Sandbox, err error) {
	var failure *taskpacks.Error
	if !errors.As(err, &failure) || failure.Reason != taskpacks.ReasonError {
		return
	}
	hint := box.Hint(failure.Message + "\n" + failure.Traceback)
	if hint == "" {
		return
	}
	// A client that raises the exception again shows the traceback, but not always the message. If the
	// exception has no description, the message is its argument, and must stay as it is.
	isException := len(failure.Classes) > 0
	if isException {
		failure.Traceback = strings.TrimRight(failure.Traceback, "\n") + "\n" + hint + ".\n"
	}
	if !isException || failure.Exception != nil {
		failure.Message += ". " + hint
	}
}

// openSecurity opens the cluster secrets, the signing keys and everything else that is encrypted, and
// creates their upkeep.
func (n *Node) openSecurity() (err error) {
	cfg := &n.cfg
	n.secrets, err = security.OpenSecrets(security.SecretsConfig{
		Dir: cfg.DataDir, Given: cfg.Secrets, NodeID: n.dir.ID, State: n.state, Cluster: n.link, Fault: n.host.Fault,
		Logger: n.log,
	})
	if err != nil {
		return err
	}
	if n.secrets.Ring() == nil && n.host.TokenDir != "" && !n.isInvited() {
		n.localSecret = security.OpenLocalSecret(n.host.TokenDir, n.log)
	}
	n.env = security.NewEnv(n.state, n.queue, n.secrets)
	n.guard = n.newGuard()
	n.webhooks = events.NewWebhooks(events.WebhooksConfig{
		Feed: n.events, State: n.state, Queue: n.queue, Keys: n.secrets, Dial: n.host.DialWebhook,
		Now: n.host.Now, ClusterTime: n.sched.Time, UserAgent: "pytasks/" + buildVersion(), Logger: n.log,
	})
	n.keys, err = security.NewKeys(security.KeysConfig{
		PrivatePEM: cfg.JWTPrivatePEM, PublicPEM: cfg.JWTPublicPEM, Issuers: cfg.Issuers,
		TokenTTL: cfg.TokenTTL, NoExpiry: !cfg.TokensExpire,
		NodeID: n.dir.ID, State: n.state, Queue: n.queue, Secrets: n.secrets, Cluster: n.link,
		Credentials: n.host.Credentials, Now: n.host.Now, Logger: n.log,
	})
	if err != nil {
		return err
	}
	n.upkeep = security.NewUpkeep(security.UpkeepConfig{
		Dir: n.dir.Path, ShowPassword: n.host.ShowPassword,
		NodeID: n.dir.ID, State: n.state, Queue: n.queue, Secrets: n.secrets, Keys: n.keys, Cluster: n.link,
		Credentials: n.host.Credentials, Logger: n.log,
	})
	return nil
}

// openPools creates the manager of the pools, which orders machines while this node leads.
func (n *Node) openPools() (err error) {
	if n.cfg.Temporary && n.cfg.Pools != "" {
		return errors.New("fleets have no effect on a temporary node, because it never leads; set them on the voting nodes")
	}
	n.pools, err = pool.New(pool.Config{
		Pools: n.cfg.Pools, Environ: n.cfg.PoolEnviron(os.Environ()), Dir: filepath.Join(n.cfg.DataDir, "work"),
		State: n.state, Cluster: n.link, Do: n.queue.Do, Issue: n.invitations.Issue, Unplaced: n.sched.Unplaced,
		ClusterTime: n.leader.now, Logger: n.log,
	})
	return err
}

// openExecutor creates the executor, which runs the tasks that the log assigns to this node.
func (n *Node) openExecutor() error {
	n.tasks = storage.NewQueue(n.queue, n.blobs, n.state)
	n.files = storage.NewFiles(n.blobs, n.queue, n.state, n.fileLimit())
	perUser, total := n.cfg.UploadQuota()
	n.files.Quota = storage.NewQuota(perUser, total, n.state.Uploaded)
	n.files.FollowLimit(n.fileLimit)
	n.files.Quota.Limits = n.uploadQuota
	n.files.Quota.TasksHaveFiles = n.state.TasksHaveFiles
	stepReader := results.Reader{State: n.state, Blobs: n.blobs, Found: new(results.Found)}
	n.exec = executor.New(executor.Config{
		Node: n.cfg.Name, URL: n.taskURL(), Timeout: n.cfg.TaskTimeout,
		Capacity: (&fsm.Node{Resources: n.resources()}).Capacity(), GPUs: machine.FirstGPUs(n.cfg.GPUs),
		MaxResult: n.cfg.MaxResult, MaxInline: storage.MaxInline, Now: n.leader.now,
		Funcs: n.packs, Secrets: n.env, Blobs: n.blobs, Files: taskFiles{n.files, n.link},
		Reporter: n.tasks, FinishAll: n.tasks.FinishAll, Applied: n.state.Applied,
		Results: &stepResults{n.link, stepReader}, Values: n.values, Folders: n.folderOf, MaxArgs: n.cfg.MaxArgs,
		Account:    func(user string, epoch uint64) string { return packs.Account(user, n.state.User(user), epoch) },
		Checkpoint: n.tasks.Checkpoint, EndsAt: n.tasksEndAt(),
		WatchOutside: n.watchOutside(), ChangedOutside: n.outside.Changed, AllHideFiles: n.allHideFiles,
		Begin: n.queue.Begin, Level: n.state.Level, Fault: n.host.Fault, Logger: n.log,
	})
	n.onClose(func() error {
		n.exec.Close(closeTimeout)
		return nil
	})
	return nil
}

// openMembership creates the parts that register this node, send its heartbeats and drain it.
func (n *Node) openMembership() error {
	n.membership = &membership{
		nodeUp: n.nodeUp, boot: n.dir.Boot, name: n.cfg.Name, url: n.URL, registration: n.registration,
		packs: n.packs, queue: n.queue, link: n.link, leader: n.leader, exec: n.exec, disk: n.disk, blobs: n.blobs,
		temporary: n.cfg.Temporary, now: n.host.Now, log: n.log.With("component", "membership"),
	}
	n.drainer = &drainer{
		link: n.link, exec: n.exec, timeout: n.cfg.DrainTimeout, changed: make(chan struct{}, 1),
		log: n.log.With("component", "drain"),
	}
	return nil
}

// nodeUp returns the command that registers this boot.
func (n *Node) nodeUp() (*fsm.NodeUp, error) {
	nodePacks, err := n.packs.NodePacks()
	if err != nil {
		return nil, fmt.Errorf("describe the packs of this node: %w", err)
	}
	up := &fsm.NodeUp{
		Id: n.dir.ID, Name: n.cfg.Name, Boot: n.dir.Boot, Slots: uint32(n.cfg.CPUs),
		Packs: nodePacks, Http: n.URL(), Version: buildVersion(), Labels: parseLabels(n.cfg.Labels),
		Temporary: n.cfg.Temporary,
	}
	level := n.state.Level()
	if level >= fsm.Level2 {
		up.Isolation = &fsm.Isolation{Layers: n.sandbox.Layers(), Gaps: n.gaps()}
		up.Resources = n.resources()
	}
	if level >= fsm.Level5 {
		up.Platform = &fsm.Platform{Name: n.platform.Name, Libc: n.platform.Libc, Pythons: n.platform.Pythons}
	}
	if level >= fsm.Level6 {
		up.Isolation.HidesFiles, up.Platform = n.hidesFiles(), n.platform
	}
	return up, nil
}

// resources returns what this node has for tasks.
func (n *Node) resources() *fsm.Resources {
	return &fsm.Resources{CpuMilli: uint32(1000 * n.cfg.CPUs), Memory: n.cfg.Memory, Gpus: uint32(n.cfg.GPUs)}
}

// openBackend creates what the API reads and changes. It also answers the backends of other nodes.
func (n *Node) openBackend() error {
	n.taskAPI = backend.NewTasks(backend.TasksConfig{
		Queue: n.tasks, State: n.state, Cluster: n.link, Scheduler: n.sched, Executor: n.exec, Accepting: n.accepting,
		PoolFailure: n.pools.FailureFor, Confirmed: &n.link.confirmed,
	})
	n.nodeAPI = backend.NewNodes(backend.NodesConfig{
		ID: n.dir.ID, Name: n.cfg.Name, State: n.state, Queue: n.queue, Cluster: n.link, Disk: n.disk,
		PackNames: n.catalog.DisplayNames, Registered: n.registration.registered, LoginWorks: n.loginWorks,
		KeyProblem: n.keys.Problem, SecretProblem: n.secretProblem, Taken: n.exec.Taken, Sicknesses: n.sched.Sicknesses,
		Issuer: n.invitations, FreeMemory: n.host.FreeMemory, Accepting: n.accepting, Now: n.host.Now, Logger: n.log,
		WhyTaken: n.exec.WhyTaken,
	})
	return nil
}

// openCluster joins the cluster and connects the link.
func (n *Node) openCluster(ctx context.Context) error {
	cfg, host := &n.cfg, &n.host
	dir, err := n.dir.Sub("cluster")
	if err != nil {
		return err
	}
	handlers := n.leader.handlers(n.acceptNotice)
	for _, some := range []map[string]blob.Handler{n.blobs.Handlers(), n.values.Handlers(), n.folders.Handlers()} {
		for method, h := range some { // maps.Copy needs values of the same type
			handlers[method] = h
		}
	}
	handlers[outside.MethodCheck] = n.outside.Answer
	maps.Copy(handlers, n.taskAPI.Handlers())
	maps.Copy(handlers, n.nodeAPI.Handlers())
	maps.Copy(handlers, n.upkeep.Handlers())
	maps.Copy(handlers, n.pools.Handlers())
	maps.Copy(handlers, n.link.source.Handlers())
	clusterCfg := cluster.Config{
		Dir: dir, ID: n.dir.ID, Boot: n.dir.Boot, Name: cfg.Name, MachineLoad: host.Load,
		GossipAddr: cfg.Gossip, Addr: cfg.Cluster, Advertise: cfg.Advertise,
		Join: cfg.Join, BootstrapExpect: cfg.BootstrapExpect, MaxVoters: cfg.MaxVoters,
		Temporary: cfg.Temporary, NeedsLog: cfg.BackupEvery > 0,
		Remembers: func(id string) bool { return n.state.NodeByID(id) != nil },
		Secrets:   n.secrets.Ring(), OnMismatch: n.secrets.Mismatch,
		FSM: n.state.FSM(), Applied: n.state.LogApplied, StateSize: n.state.Size, FetchBlobs: n.fetchBlobs,
		Levels: cluster.Levels{
			Max: fsm.MaxLevel, Light: fsm.Level3, Attach: fsm.Level4,
			Since: n.dir.UpgradedAt(), Delay: cfg.UpgradeDelay,
			Current: n.state.Level, RaiseEntry: fsm.LevelRaiseEntry,
		},
		Handlers: n.link.whenReady(handlers), OnLinkDown: n.sched.Suspect, Fatal: n.Fail,
		InvitedHandlers: n.link.whenReady(n.guard.Handlers(handlers)),
		Network:         host.Network, OpenLog: host.OpenLog, Fault: cluster.Fault(host.Fault),
		Logger: n.log, Registry: n.registry,
	}
	n.setVisitors(&clusterCfg)
	if n.localSecret != nil {
		clusterCfg.Secrets = n.localSecret.Ring()
	}
	if cfg.TLSCert != "" {
		if n.identity, err = config.SecretFiles().OpenIdentity(cfg.TLSCA, cfg.TLSCert, cfg.TLSKey); err != nil {
			return err
		}
		clusterCfg.Identity = n.identity
	}
	if host.TuneCluster != nil {
		host.TuneCluster(&clusterCfg)
	}
	n.cluster, err = cluster.Open(ctx, clusterCfg)
	if err != nil {
		return err
	}
	n.onClose(n.cluster.Close)
	n.link.connect(n.cluster)
	return nil
}

// fetchBlobs fetches every blob and folder that the state refers to. The leader may ask for that before the link
// is connected, so fetchBlobs waits for it.
func (n *Node) fetchBlobs(ctx context.Context) error {
	if !loops.Wait(ctx, n.link.ready) {
		return fsm.ErrNoLeader
	}
	if err := n.state.WaitWhole(ctx); err != nil {
		return err
	}
	return n.blobs.FetchAll(ctx)
}

// openBackups creates the saver, which writes snapshots, and with --backup-every their schedule.
func (n *Node) openBackups() (err error) {
	cfg := &n.cfg
	n.saver = backup.NewSaver(backup.SaverConfig{
		State: n.state, Blobs: n.blobs, Folders: n.folders, Cluster: n.link, Node: cfg.Name, Release: buildVersion(),
		Dir: filepath.Join(cfg.DataDir, "work"), Now: n.host.Now, Logger: n.log,
	})
	if cfg.BackupEvery == 0 {
		return nil
	}
	n.backups, err = backup.OpenSchedule(backup.ScheduleConfig{
		Every: cfg.BackupEvery, Keep: cfg.BackupKeep, Node: cfg.Name,
		Dir:     cmp.Or(cfg.BackupDir, filepath.Join(cfg.DataDir, "backups")),
		MinFree: cfg.MinFreeDisk, Free: n.disk.FreeSpace, Now: n.host.Now, Logger: n.log,
	}, n.saver)
	return err
}

// openMetrics registers the metrics of the node and its parts.
func (n *Node) openMetrics() error {
	r := n.registry
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	gauge := func(name, help string, value func() float64) {
		r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	flag := func(name, help string, isSet func() bool) {
		gauge(name, help, func() float64 {
			if isSet() {
				return 1
			}
			return 0
		})
	}
	gauge("pytasks_node_slots", "CPUs that this node has for tasks.",
		func() float64 { return float64(n.cfg.CPUs) })
	gauge("pytasks_node_slots_busy",
		"Tasks that run on this node, without those that wait for other tasks. Calls that share a process count once.",
		func() float64 { return float64(n.exec.Busy()) })
	gauge("pytasks_node_attempts_queued", "Attempts assigned to this node for which there is no room yet.",
		func() float64 {
			_, queued, _ := n.exec.Usage()
			return float64(queued)
		})
	gauge("pytasks_node_attempts_waiting",
		"Attempts on this node that wait for other tasks. Meanwhile, their CPUs are free for others.",
		func() float64 {
			_, _, waiting := n.exec.Usage()
			return float64(waiting)
		})
	flag("pytasks_node_draining", "1 while this node accepts no new tasks: it is drained or shuts down.",
		func() bool {
			r := n.state.NodeByID(n.dir.ID)
			return r != nil && (r.Draining || r.Drain != nil)
		})
	flag("pytasks_node_temporary", "1 if this node was started with --temporary, so that it may go at any time.",
		func() bool { return n.cfg.Temporary })
	flag("pytasks_node_isolated", "1 if the code of tasks runs in a sandbox and cannot read the node's secrets.",
		func() bool { return n.sandbox.Holds() })
	gauge("pytasks_cluster_level",
		"Cluster level: which commands all nodes support. It rises after the last node is upgraded.",
		func() float64 { return float64(n.state.Level()) })
	gauge("pytasks_state_bytes", "Size of this node's state file.",
		func() float64 { return float64(n.state.Size()) })
	gauge("pytasks_state_applied_index", "Log index that this node's state has applied.",
		func() float64 { return float64(n.state.Applied()) })
	gauge("pytasks_intermediate_bytes", "Size of the intermediate values of graphs on this node.",
		func() float64 { return float64(n.values.Bytes()) })
	for name, read := range map[string]func(*blob.Work) int64{
		"hashed":      func(w *blob.Work) int64 { return w.Hashed.Load() },
		"checksummed": func(w *blob.Work) int64 { return w.Checksummed.Load() },
		"written":     func(w *blob.Work) int64 { return w.Written.Load() },
		"synced":      func(w *blob.Work) int64 { return w.Synced.Load() },
	} {
		n.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "pytasks_blob_work_bytes_total", ConstLabels: prometheus.Labels{"work": name},
			Help: "Bytes of large values and files that this node has hashed, checksummed, written or synced.",
		}, func() float64 { return float64(read(n.blobs.Work()) + read(n.values.Work())) }))
	}
	r.MustRegister(n.folders.Metrics()...)
	gauge("pytasks_disk_free_bytes", "Space that this node may still use on the disk of its data directory.",
		func() float64 { return float64(n.disk.Free()) })
	gauge("pytasks_disk_total_bytes", "Size of the disk of this node's data directory; 0 means unknown.",
		func() float64 { return float64(storage.TotalSpace(n.cfg.DataDir)) })
	gauge("pytasks_disk_floor_bytes",
		"Free space below which the cluster accepts no new tasks, if this node votes (--min-free-disk).",
		func() float64 { return float64(n.disk.Minimum()) })
	build := prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "pytasks_build_info", Help: "Always 1; the labels describe the running program.",
		ConstLabels: prometheus.Labels{
			"version": buildVersion(), "node": n.cfg.Name, "goversion": runtime.Version(),
			"snapshot_format": fsm.NewestSnapshotFormat(),
		},
	})
	build.Set(1)
	r.MustRegister(build)
	r.MustRegister(n.blobs.Metrics()...)
	r.MustRegister(n.packs.Metrics()...)
	r.MustRegister(n.webhooks.Metrics()...)
	if n.backups != nil {
		r.MustRegister(n.backups.Metrics()...)
	}
	return nil
}

// ExportLibraryMetrics adds the metrics of raft and memberlist to those of the node. These
// libraries report to one receiver per process. If a process has several nodes, the last one to
// call ExportLibraryMetrics gets the metrics of all.
func (n *Node) ExportLibraryMetrics() error {
	l, err := telemetry.NewMetrics(n.registry)
	if err != nil {
		return err
	}
	return l.Install()
}
