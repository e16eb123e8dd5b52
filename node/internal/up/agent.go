package up

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/pflag"

	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/storage"
	"pytasks/taskpacks/process"
)

// facts is the first message of an agent.
type facts struct {
	Version, Digest string // of the agent
	Level           uint32 // the highest cluster level of the agent
	Dir, Hostname   string
	Machine         string   // the same for all logins at one machine
	Addresses       []string // the most likely one first
	Now             time.Time
	Shared          *sharing // of the installed node; nil if the agent is too old to share paths

	// These describe the installed node, and are zero without one.
	Name, Installed string // Installed is its version
	Ports           Ports
	Cluster         string // the id of the cluster that its data belongs to
	Running         bool
	View            *client.Cluster // nil if it does not answer
}

// spec says how a node should be.
type spec struct {
	Name     string
	Ports    Ports
	Join     []string
	Secret   string
	Founders int      // how many nodes start a new cluster; 0 if it exists
	Shared   *sharing // nil from an older caller, which leaves it as it is
}

// health is what a node says about itself and the cluster.
type health struct {
	Problem string // why it is not ready
	View    *client.Cluster
}

// access is what a client needs.
type access struct{ Authority, KeyName, Key string }

// agent does the work on a host.
type agent struct {
	folder
	version, digest string
	out             io.Writer
	held            *os.File     // lockFile, after the first request that may lead to changes
	listeners       []io.Closer  // the node's ports, while the other hosts try them
	onTrial         func() error // removes the node of a cluster that the caller did not keep
}

// Serve answers the requests of `pytasks up` or `down` about the node in dir, until in ends.
func Serve(ctx context.Context, dir, version string, in io.Reader, out io.Writer) (err error) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGPIPE) // finish the work without the caller
	a := &agent{folder: folder(dir), version: version, out: out}
	defer func() { err = errors.Join(err, a.close()) }()
	ops := map[string]func(context.Context, json.RawMessage) (any, error){
		"lock": action(a.lock), "listen": action(a.listen), "reach": action(reach), "check": query(a.check),
		"secret": query(a.secret), "install": action(a.install), "health": query(a.health), "access": query(a.access),
		"keep": action(a.keep), "remove": action(a.remove), "stop": action(a.shutDown),
	}
	a.answer(a.facts(ctx))
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requests := make(chan request)
	go func() {
		defer close(requests)
		defer cancel()
		lines := bufio.NewScanner(in)
		for lines.Buffer(nil, maxMessage); lines.Scan(); {
			var r request
			_ = json.Unmarshal(lines.Bytes(), &r) // then it has no Op
			requests <- r
		}
	}()
	for r := range requests {
		if op := ops[r.Op]; op != nil {
			a.answer(op(ctx, r.Body))
		} else {
			a.answer(nil, fmt.Errorf("pytasks %s does not know the request %q; use that release here too", version, r.Op))
		}
	}
	return nil
}

func query[In, Out any](f func(context.Context, In) (Out, error)) func(context.Context, json.RawMessage) (any, error) {
	return func(ctx context.Context, body json.RawMessage) (any, error) {
		var in In
		if err := json.Unmarshal(body, &in); err != nil {
			return nil, err
		}
		return f(ctx, in)
	}
}

func action[In any](f func(context.Context, In) error) func(context.Context, json.RawMessage) (any, error) {
	return query(func(ctx context.Context, in In) (any, error) { return nil, f(ctx, in) })
}

func (a *agent) send(r reply) { fmt.Fprintf(a.out, "%s%s\n", mark, toJSON(r)) }

func (a *agent) note(format string, args ...any) { a.send(reply{Note: fmt.Sprintf(format, args...)}) }

func (a *agent) answer(body any, err error) {
	if err != nil {
		a.send(reply{Error: err.Error()})
		return
	}
	a.send(reply{Body: toJSON(body)})
}

func (a *agent) close() (err error) {
	if a.onTrial != nil {
		err = a.onTrial()
	}
	if a.held != nil {
		err = errors.Join(err, os.Remove(a.held.Name()), a.held.Close())
	}
	return err
}

func (a *agent) facts(ctx context.Context) (*facts, error) {
	self, _ := os.Executable()
	program, err := os.ReadFile(self)
	if err != nil {
		return nil, err
	}
	a.digest = digestOf(program)
	s := a.service()
	f := &facts{
		Version: a.version, Digest: a.digest, Level: fsm.MaxLevel, Dir: string(a.folder), Addresses: ownAddresses(),
		Name: s.Name, Ports: s.Ports, Cluster: a.cluster(), Running: a.supervisor() != 0, Shared: &s.Shared,
	}
	f.Hostname, _ = os.Hostname()
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	f.Machine = digestOf(fmt.Append(boot, f.Hostname, slices.Sorted(slices.Values(f.Addresses))))
	out, _ := command("", a.path(programFile), "version")
	_, _ = fmt.Sscanf(out, "pytasks %s", &f.Installed)
	if f.Running {
		h, _ := a.health(ctx, nil)
		f.View = h.View
	}
	f.Now = time.Now()
	return f, nil
}

// cluster returns the id of the cluster that the node's data belongs to, or "".
func (a *agent) cluster() string {
	var identity struct{ Cluster uuid.UUID }
	if readJSON(a.path(dataFolder+"/cluster/cluster.json"), &identity) != nil || identity.Cluster == uuid.Nil {
		return ""
	}
	return identity.Cluster.String()
}

// ownAddresses returns this machine's addresses: IPv4 first, and then the one of this login first.
func ownAddresses() (addresses []string) {
	all, _ := net.InterfaceAddrs()
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			addresses = append(addresses, p.Addr().String())
		}
	}
	rank := func(address string) int {
		return 2*min(1, strings.Count(address, ":")) - min(1, strings.Count(os.Getenv("SSH_CONNECTION"), " "+address+" "))
	}
	slices.SortStableFunc(addresses, func(a, b string) int { return rank(a) - rank(b) })
	return addresses
}

func (a *agent) lock(context.Context, any) (err error) {
	if a.held, err = lock(a.path(lockFile)); err != nil {
		return fmt.Errorf("another `pytasks up` or `down` may be at work: %w", err)
	}
	return nil
}

// listen takes the node's ports, so that the other hosts can try them.
func (a *agent) listen(_ context.Context, ports Ports) error {
	a.closeListeners()
	for _, port := range ports {
		l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
		if err != nil {
			return err
		}
		a.listeners = append(a.listeners, l)
	}
	return nil
}

func (a *agent) closeListeners() {
	for _, l := range a.listeners {
		l.Close()
	}
	a.listeners = nil
}

// reach connects to ports of another host.
func reach(ctx context.Context, addrs []string) error {
	for _, addr := range addrs {
		if host, _, _ := net.SplitHostPort(addr); slices.Contains(ownAddresses(), host) { // such as Docker's bridge
			return fmt.Errorf("both have the address %s", host)
		}
		conn, err := (&net.Dialer{Timeout: 4 * time.Second}).DialContext(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		conn.Close()
	}
	return nil
}

// flags returns the options that the user cannot change. Without a host in its addresses, the node finds its own.
func (a *agent) flags(s spec) []string {
	listen := func(i int) string { return ":" + strconv.Itoa(s.Ports[i]) }
	return []string{
		"--name", s.Name, "--data-dir", a.path(dataFolder), "--secret-file", a.path(secretFile), "--require-tls",
		"--http", listen(httpPort), "--gossip", listen(gossipPort), "--cluster", listen(clusterPort),
		"--join", strings.Join(s.Join, ","), "--bootstrap-expect", strconv.Itoa(s.Founders),
	}
}

// load reads the configuration as the node will. It also returns the text of the user's options.
func (a *agent) load(s spec) (*config.Config, []byte, error) {
	file := a.path(optionsFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		file = ""
	}
	cfg, flags := config.Default(), pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Bind(flags, &cfg)
	if err := cmp.Or(flags.Parse(a.flags(s)), config.Load(flags, func(string) string { return "" }, file)); err != nil {
		return nil, nil, err
	}
	options, _ := config.ReadConfigFile(file) // Load has read it
	for name := range options {
		if flags.Changed(name) {
			return nil, nil, fmt.Errorf("%s: remove %q, which `pytasks up` sets itself", file, name)
		}
	}
	cfg.Secrets = []secret.Secret{secret.New()} // its file may not exist yet
	return &cfg, text, cfg.Validate()
}

// check returns an error if the node cannot work here, and otherwise whether its program or options change.
func (a *agent) check(_ context.Context, s spec) (differs bool, err error) {
	cfg, options, err := a.load(s)
	if err != nil {
		return false, err
	}
	const isRecent = "import sys; sys.exit(sys.version_info < (3, 8) and 'it is older than 3.8')"
	if _, err := command("", cfg.Python, "-c", isRecent); err != nil {
		a.note("warning: no Python here: %v; if yours does not fit, install one, or set the option `python`", err)
	}
	program, _ := os.Readlink(a.path(programFile))
	if free, err := storage.FreeSpace(string(a.folder)); program == "" && err == nil && free < cfg.MinFreeDisk {
		return false, fmt.Errorf("%s has %s free, and a node needs %s; make room, or choose a folder with --dir",
			a.folder, config.RoundSize(free), config.RoundSize(cfg.MinFreeDisk))
	}
	if s.Shared != nil {
		differs, err = a.checkSharing(*s.Shared)
	}
	inUse, _ := os.ReadFile(a.path(configFile))
	return differs || program != binaryFile(a.digest) || !bytes.Equal(options, inUse), err
}

// secret returns the secret that the node uses. After a rotation, only its data directory has that.
func (a *agent) secret(context.Context, any) (string, error) {
	var ring secret.SavedRing
	if readJSON(a.path(dataFolder+"/"+secret.RingFile), &ring) == nil && len(ring.Secrets) > 0 {
		return ring.Secrets[0], nil
	}
	text, err := os.ReadFile(a.path(secretFile))
	return strings.TrimSpace(string(text)), err
}

// link makes programFile lead to a file, and makes sure that this survives a crash of the machine.
func (a *agent) link(file string) error {
	next := a.path(programFile + ".new")
	if err := errors.Join(datadir.SyncDir(a.path(file)), os.RemoveAll(next), os.Symlink(file, next)); err != nil {
		return err
	}
	return errors.Join(os.Rename(next, a.path(programFile)), datadir.SyncDir(string(a.folder)))
}

// install starts the node with this program, or restarts it, and waits until it is ready. If that fails, it puts back
// what was there.
func (a *agent) install(ctx context.Context, s spec) error {
	a.closeListeners()
	if err := a.stop(); err != nil {
		return err
	}
	if s.Founders == 0 {
		ctx = context.WithoutCancel(ctx) // the cluster may already count on this node's vote
	}
	undo := a.prepareUndo()
	err := a.launch(s)
	if err == nil {
		err = a.awaitReady(ctx)
	}
	if err != nil {
		return errors.Join(err, undo())
	}
	if s.Founders > 0 {
		a.onTrial = undo
	}
	others, _ := os.ReadDir(a.path("bin"))
	for _, e := range others {
		if file := "bin/" + e.Name(); file != binaryFile(a.digest) {
			_ = os.Remove(a.path(file)) // the next upgrade tries again
		}
	}
	return nil
}

func (a *agent) launch(s spec) error {
	cfg, options, err := a.load(s)
	if err != nil {
		return err
	}
	if !exists(a.path(secretFile)) || a.cluster() == "" { // otherwise the user may be replacing the secret
		err = datadir.WriteDurably(a.path(secretFile), []byte(s.Secret+"\n"))
	}
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		prefix, _, _ := strings.Cut(entry, "_") // of variables that end with the login, or override the configuration
		return slices.Contains([]string{"SSH", "DBUS", "PYTASKS", "WORKER"}, prefix)
	})
	// With the folder on the PATH, a pool has the same command on all hosts.
	env = append(env, "XDG_RUNTIME_DIR="+a.path(runFolder), "PATH="+os.Getenv("PATH")+":"+string(a.folder))
	run := service{s.Name, s.Ports, a.flags(s), env, cfg.DrainTimeout + time.Minute, a.service().Shared}
	if s.Shared != nil {
		run.Shared = *s.Shared
	}
	err = errors.Join(err, os.MkdirAll(a.path(runFolder), 0o700), datadir.WriteDurably(a.path(configFile), options),
		datadir.WriteDurably(a.path(serviceFile), toJSON(run)), a.link(binaryFile(a.digest)))
	if err != nil {
		return err
	}
	_ = a.enable() // keep reports it
	if a.endsAtLogout() {
		return errors.New("this machine ends all processes at logout; ask an administrator for `loginctl enable-linger`")
	}
	return a.start()
}

// prepareUndo returns a function that brings back the node as it is now, or removes it if there is none.
func (a *agent) prepareUndo() func() error {
	program, _ := os.Readlink(a.path(programFile))
	hadData, files := exists(a.path(dataFolder)), map[string][]byte{}
	for _, name := range []string{configFile, serviceFile} {
		if text, err := os.ReadFile(a.path(name)); err == nil {
			files[name] = text
		}
	}
	return func() error {
		if err := a.stop(); err != nil {
			return err
		}
		if program == "" || !hadData {
			return errors.Join(a.disable(), a.uninstall(!hadData))
		}
		err := a.link(program)
		for name, text := range files {
			err = errors.Join(err, datadir.WriteDurably(a.path(name), text))
		}
		a.note("going back to the earlier program and options")
		return errors.Join(err, a.start())
	}
}

func (a *agent) awaitReady(ctx context.Context) error {
	w := newWait(a.note)
	for {
		if cause, _ := os.ReadFile(a.path(exitFile)); len(cause) > 0 {
			return fmt.Errorf("the node did not start: %s", strings.TrimPrefix(string(cause), "pytasks: "))
		}
		h, _ := a.health(ctx, nil)
		if h.Problem == "" {
			return nil
		}
		if err := w.pause(ctx, h.Problem); err != nil {
			return err
		}
	}
}

// api returns a client for the node. Without a key, it uses the token that the node leaves for its user.
func (a *agent) api(key string) *client.Client {
	api, _ := client.New(client.Options{ // cannot fail with these
		Addrs:    []string{"127.0.0.1:" + strconv.Itoa(a.service().Ports[httpPort])},
		Token:    strings.Join(strings.Fields(key), ""),
		TokenDir: client.LocalTokenDir(func(string) string { return a.path(runFolder) }),
		Getenv:   func(string) string { return "" },
	})
	return api
}

func (a *agent) health(ctx context.Context, _ any) (health, error) {
	api := a.api("")
	api.RetryFor = 0
	view, err := api.Cluster(ctx)
	if err != nil {
		return health{Problem: "the node does not answer; see " + a.path(logFile)}, nil
	}
	if why := view.WhyNoLeader(); why != nil {
		return health{why.String(), view}, nil
	}
	ready, err := api.Fetch(ctx, api.Addrs[0], "/readyz")
	if err != nil {
		return health{err.Error(), view}, nil
	}
	_, failed, _ := strings.Cut(string(ready.Body), "[-]")
	failed, _, _ = strings.Cut(failed, "\n")
	if ready.Status != http.StatusOK {
		return health{cmp.Or(failed, http.StatusText(ready.Status)), view}, nil
	}
	return health{"", view}, nil
}

// access adds the authority, and replaces the key unless it works.
func (a *agent) access(ctx context.Context, have access) (access, error) {
	api := a.api("")
	authority, err := api.Fetch(ctx, api.Addrs[0], "/authority")
	if err == nil && authority.Status != http.StatusOK {
		err = fmt.Errorf("the cluster has no certificate authority: %s", authority.Body)
	}
	if err != nil {
		return have, err
	}
	if have.Authority = string(authority.Body); have.Key != "" {
		_, _, err := a.api(have.Key).APIKeys(ctx)
		if refused, ok := errors.AsType[*client.APIError](err); !ok || refused.Status != http.StatusUnauthorized {
			return have, err
		}
	}
	key, _, err := api.AddAPIKey(ctx, wire.NewAPIKey{Name: have.KeyName, User: config.FirstUser})
	if err != nil {
		return have, fmt.Errorf("create an API key of the user %s: %w", config.FirstUser, err)
	}
	have.Key = key.Key
	return have, nil
}

// keep ends the trial of a new cluster, and repairs the autostart.
func (a *agent) keep(context.Context, any) error {
	a.onTrial = nil
	if err := a.enable(); err != nil {
		a.note("the node will not start after a reboot; %v", err)
	}
	return nil
}

// remove takes another node out of the cluster.
func (a *agent) remove(ctx context.Context, name string) error {
	return a.api("").RemoveNode(ctx, name, false)
}

func (a *agent) shutDown(_ context.Context, deleteData bool) error {
	if err := errors.Join(a.disable(), a.stop()); err != nil || !deleteData {
		return err
	}
	return errors.Join(a.uninstall(true), os.RemoveAll(a.path(optionsFile)))
}

// uninstall removes the files of a node that has stopped. agentScript removes the program.
func (a *agent) uninstall(withData bool) (err error) {
	if withData {
		err = errors.Join(process.Clear(a.path(dataFolder)), os.RemoveAll(a.path(dataFolder)))
	}
	for _, name := range []string{serviceFile, programFile, configFile, secretFile, runFolder, logFile, logFile + ".1"} {
		err = errors.Join(err, os.RemoveAll(a.path(name)))
	}
	return err
}
