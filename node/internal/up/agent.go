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
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/storage"
	"pytasks/taskpacks/textfile"
)

// clusterFile exists once a node belongs to a cluster.
const clusterFile = dataFolder + "/cluster/cluster.json"

// record is the content of recordFile.
type record struct {
	Self    member
	Layout  layout
	Options string // the YAML of --options
	Applied string // changes with everything that needs a restart; see agent.render
}

// facts is the first message of an agent.
type facts struct {
	Version, Digest string // of the agent
	Level           uint32 // the highest cluster level of the agent
	Dir, Hostname   string
	Machine         string   // the same for all logins at one machine
	Addresses       []string // the most likely one first
	Record          *record  // nil if no node is installed
	Installed       string   // the version of the node, if one is installed
	Joined, Running bool
	View            *client.Cluster // nil if the node does not answer
	Now             time.Time
}

// spec says how a node should be.
type spec struct {
	record
	Secret   string
	Founders int           // how many nodes start a new cluster; 0 if it exists
	Timeout  time.Duration // until the node must be ready
}

// target is a port check of one host.
type target struct {
	Address string
	Ports   Ports
	Nonce   string // what the host's agent answers; empty if its node has the ports
}

// health is what a node says about itself and the cluster.
type health struct {
	Problem string // why it is not ready
	View    *client.Cluster
}

// access is what a client needs.
type access struct{ Authority, KeyName, Key string }

// removal says what to do with a node after stopping it.
type removal struct {
	Retire     bool // it is no longer a member
	DeleteData bool
}

// agent does the work on a host.
type agent struct {
	folder
	version, digest string
	out             io.Writer
	held            *os.File     // lockFile, after the first request that may lead to changes
	listeners       []io.Closer  // the node's ports, while the other hosts try them
	onTrial         func() error // removes the node of a cluster that was not saved
}

// Serve answers the requests of `pytasks up` or `down` about the node in dir, until in ends.
func Serve(ctx context.Context, dir, version string, in io.Reader, out io.Writer) (err error) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP, syscall.SIGPIPE) // finish the work without the caller
	a := &agent{folder: folder(dir), version: version, out: out}
	defer func() { err = errors.Join(err, a.close()) }()
	ops := map[string]func(context.Context, json.RawMessage) (any, error){
		"lock": action(a.lock), "listen": action(a.listen), "reach": query(reach), "check": query(a.check),
		"secret": query(a.secret), "install": action(a.install), "health": query(a.health), "access": query(a.access),
		"save": action(a.save), "remove": action(a.remove), "stop": action(a.shutDown),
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
	f := &facts{
		Version: a.version, Digest: a.digest, Level: fsm.MaxLevel, Dir: string(a.folder), Addresses: ownAddresses(),
		Joined: exists(a.path(clusterFile)), Running: a.supervisor() != 0,
	}
	f.Hostname, _ = os.Hostname()
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	f.Machine = digestOf(fmt.Append(boot, f.Hostname, slices.Sorted(slices.Values(f.Addresses))))
	if err := readJSON(a.path(recordFile), &f.Record); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	out, _ := command("", a.path(programFile), "version")
	_, _ = fmt.Sscanf(out, "pytasks %s", &f.Installed)
	if f.Running {
		h, _ := a.health(ctx, nil)
		f.View = h.View
	}
	f.Now = time.Now()
	return f, nil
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

// listen takes the node's ports, and answers each connection with the nonce.
func (a *agent) listen(_ context.Context, t target) error {
	for _, port := range t.Ports {
		l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
		if err != nil {
			a.closeListeners()
			return err
		}
		a.listeners = append(a.listeners, l)
		go func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				_, _ = io.WriteString(conn, t.Nonce) // the other side reports a failure
				conn.Close()
			}
		}()
	}
	udp, err := net.ListenPacket("udp", ":"+strconv.Itoa(t.Ports[gossipPort]))
	if err != nil {
		a.closeListeners()
		return err
	}
	return udp.Close()
}

func (a *agent) closeListeners() {
	for _, l := range a.listeners {
		l.Close()
	}
	a.listeners = nil
}

// reach connects to the ports of another host that nodes need, and returns the address from which it did so.
func reach(ctx context.Context, t target) (from string, err error) {
	if slices.Contains(ownAddresses(), t.Address) { // such as that of Docker's bridge
		return "", fmt.Errorf("both have the address %s", t.Address)
	}
	const timeout = 4 * time.Second
	for _, port := range t.Ports[gossipPort:] {
		addr := net.JoinHostPort(t.Address, strconv.Itoa(port))
		conn, err := (&net.Dialer{Timeout: timeout}).DialContext(ctx, "tcp", addr)
		if err != nil {
			return "", err
		}
		_ = conn.SetDeadline(time.Now().Add(timeout))
		got, _ := io.ReadAll(io.LimitReader(conn, int64(len(t.Nonce))))
		from, _, _ = net.SplitHostPort(conn.LocalAddr().String())
		conn.Close()
		if string(got) != t.Nonce {
			return "", fmt.Errorf("another program answers at %s", addr)
		}
	}
	return from, nil
}

// ownOptions are the options of a node that the user cannot change.
var ownOptions = []string{
	"name", "data-dir", "data-pool", "http", "gossip", "cluster", "advertise", "join", "bootstrap-expect", "temporary",
	"secret-file", "require-tls", "http-tls-cert", "http-tls-key",
}

// render returns the node's configuration file, and sets s.Applied. That leaves out whom to join, because a running
// node learns of new hosts by itself.
func (a *agent) render(s *spec) ([]byte, error) {
	local, err := textfile.Read(a.path(optionsFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	all := map[string]any{}
	for _, source := range [][2]string{{"--options", s.Options}, {a.path(optionsFile), string(local)}} {
		var options map[string]yaml.Node // keeps the spelling of the values
		if err := yaml.Unmarshal([]byte(source[1]), &options); err != nil {
			return nil, fmt.Errorf("%s: %w", source[0], err)
		}
		for key, value := range options {
			if key = strings.ReplaceAll(key, "_", "-"); slices.Contains(ownOptions, key) {
				return nil, fmt.Errorf("%s: remove %q, which `pytasks up` sets itself", source[0], key)
			}
			all[key] = &value
		}
	}
	listen := func(i int) string { return ":" + strconv.Itoa(s.Self.Ports[i]) }
	maps.Copy(all, map[string]any{
		"name": s.Self.Name, "data-dir": a.path(dataFolder), "secret-file": a.path(secretFile), "require-tls": true,
		"http": listen(httpPort), "gossip": listen(gossipPort), "cluster": listen(clusterPort),
	})
	if s.Self.Advertise {
		all["advertise"] = s.Self.Address
	}
	text, err := yaml.Marshal(all)
	s.Applied = digestOf(append([]byte(a.digest), text...))
	var join []string
	for _, m := range s.Layout.Members {
		if m.ID != s.Self.ID {
			join = append(join, m.addr(gossipPort))
		}
	}
	if join != nil {
		text = fmt.Appendf(text, "join: %s\nbootstrap-expect: %d\n", toJSON(join), s.Founders)
	}
	const header = "# `pytasks up` overwrites this file. Put options for this node into " + optionsFile + ".\n"
	return append([]byte(header), text...), err
}

// load reads a configuration as the node will.
func (a *agent) load(text []byte) (*config.Config, error) {
	file := a.path(configFile + ".check")
	defer os.Remove(file)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return nil, err
	}
	cfg, flags := config.Default(), pflag.NewFlagSet("", pflag.ContinueOnError)
	config.Bind(flags, &cfg)
	cfg.Secrets = []secret.Secret{secret.New()}
	if err := config.Load(flags, func(string) string { return "" }, file); err != nil {
		_, cause, _ := strings.Cut(strings.TrimPrefix(err.Error(), file), " ") // the user has not written that file
		return nil, fmt.Errorf("in the options: %s", cause)
	}
	return &cfg, cfg.Validate()
}

// check returns an error if the node cannot work here, and otherwise whether it differs from the installed one.
func (a *agent) check(_ context.Context, s spec) (differs bool, err error) {
	text, err := a.render(&s)
	if err != nil {
		return false, err
	}
	cfg, err := a.load(text)
	if err != nil {
		return false, err
	}
	const isRecent = "import sys; sys.exit(sys.version_info < (3, 8) and 'it is older than 3.8')"
	if _, err := command("", cfg.Python, "-c", isRecent); err != nil {
		a.note("warning: Python tasks cannot run here: %v; install Python, or set the option `python`", err)
	}
	var old record
	if readJSON(a.path(recordFile), &old) == nil {
		return old.Applied != s.Applied || !exists(a.path(programFile)), nil
	}
	if free, err := storage.FreeSpace(string(a.folder)); err == nil && free < cfg.MinFreeDisk {
		return false, fmt.Errorf("%s has %s free, and a node needs %s; make room, or choose a folder with --dir",
			a.folder, config.RoundSize(free), config.RoundSize(cfg.MinFreeDisk))
	}
	if isOnNetwork(string(a.folder)) {
		a.note("warning: %s is on a file server, so the node is slow and fails with it; --dir chooses a local disk", a.folder)
	}
	return true, nil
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

// writeFiles writes the configuration, the secret and the record. It keeps a secret that the user has put there.
func (a *agent) writeFiles(s *spec) (*config.Config, error) {
	text, err := a.render(s)
	if err != nil {
		return nil, err
	}
	cfg, err := a.load(text)
	if err != nil {
		return nil, err
	}
	var ring secret.SavedRing
	_ = readJSON(a.path(dataFolder+"/"+secret.RingFile), &ring) // a new node has none
	old, err := config.SecretFiles().ReadSecrets(a.path(secretFile))
	if err != nil || !exists(a.path(clusterFile)) || slices.Contains(ring.Replaced, old[0].ID()) {
		err = replace(a.path(secretFile), []byte(s.Secret+"\n"))
	}
	return cfg, errors.Join(err, replace(a.path(configFile), text), replace(a.path(recordFile), toJSON(s.record)))
}

// replace writes a private file in one step, unless it has that text.
func replace(path string, text []byte) error {
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, text) && config.CheckPrivate(path) == nil {
		return nil
	}
	return datadir.WriteDurably(path, text)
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
	} else if err := a.setDataAside(); err != nil {
		return err
	}
	undo := a.prepareUndo()
	err := a.launch(&s)
	if err == nil {
		err = a.awaitReady(ctx, s.Timeout)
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

func (a *agent) launch(s *spec) error {
	cfg, err := a.writeFiles(s)
	if err != nil {
		return err
	}
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		prefix, _, _ := strings.Cut(entry, "_") // of variables that end with the login, or override the configuration
		return slices.Contains([]string{"SSH", "DBUS", "PYTASKS", "WORKER"}, prefix)
	})
	run := service{append(env, "XDG_RUNTIME_DIR="+a.path(runFolder)), cfg.DrainTimeout + time.Minute}
	err = errors.Join(os.MkdirAll(a.path(runFolder), 0o700), replace(a.path(serviceFile), toJSON(run)),
		a.link(binaryFile(a.digest)))
	if err != nil {
		return err
	}
	_ = a.enable() // save reports it
	if a.endsAtLogout() {
		return errors.New("this machine ends all processes at logout; ask an administrator for `loginctl enable-linger`")
	}
	return a.start()
}

// prepareUndo returns a function that brings back the node as it is now, or removes it if there is none.
func (a *agent) prepareUndo() func() error {
	program, _ := os.Readlink(a.path(programFile))
	hadData, files := exists(a.path(dataFolder)), map[string][]byte{}
	for _, name := range []string{configFile, recordFile, serviceFile} {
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
			err = errors.Join(err, replace(a.path(name), text))
		}
		a.note("going back to the earlier program and options")
		return errors.Join(err, a.start())
	}
}

func (a *agent) awaitReady(ctx context.Context, timeout time.Duration) error {
	w := newWait(timeout, a.note)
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
	var r record
	_ = readJSON(a.path(recordFile), &r) // then no node answers
	api, _ := client.New(client.Options{ // cannot fail with these
		Addrs: []string{"127.0.0.1:" + strconv.Itoa(r.Self.Ports[httpPort])}, Token: strings.Join(strings.Fields(key), ""),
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

// save stores the layout, and repairs the autostart. It leaves alone what would need a restart.
func (a *agent) save(_ context.Context, s spec) error {
	var old record
	if err := readJSON(a.path(recordFile), &old); err != nil {
		return err
	}
	a.onTrial = nil
	if _, err := a.render(&s); err != nil || s.Applied != old.Applied || s.Secret == "" {
		old.Layout, old.Options = s.Layout, s.Options
		return replace(a.path(recordFile), toJSON(old))
	}
	if err := a.enable(); err != nil {
		a.note("the node will not start after a reboot; %v", err)
	}
	_, err := a.writeFiles(&s)
	return err
}

// remove takes another node out of the cluster.
func (a *agent) remove(ctx context.Context, name string) error {
	err := a.api("").RemoveNode(ctx, name, false)
	if refused, ok := errors.AsType[*client.APIError](err); ok && refused.Status == http.StatusNotFound {
		return nil
	}
	return err
}

func (a *agent) shutDown(_ context.Context, r removal) error {
	if err := errors.Join(a.disable(), a.stop()); err != nil {
		return err
	}
	switch {
	case r.DeleteData:
		old, _ := os.ReadDir(string(a.folder))
		err := a.uninstall(true)
		for _, e := range old {
			if strings.HasPrefix(e.Name(), dataFolder+".") || e.Name() == optionsFile {
				err = errors.Join(err, removeAll(a.path(e.Name())))
			}
		}
		return err
	case r.Retire:
		return errors.Join(a.setDataAside(), a.uninstall(false))
	}
	return nil
}

// setDataAside renames the data directory, because a removed node cannot use it again.
func (a *agent) setDataAside() error {
	if !exists(a.path(dataFolder)) {
		return nil
	}
	aside := a.path(dataFolder + time.Now().UTC().Format(".20060102-150405"))
	a.note("keeping the old data in %s", aside)
	return os.Rename(a.path(dataFolder), aside)
}

// uninstall removes the files of a node that has stopped. agentScript removes the program.
func (a *agent) uninstall(withData bool) (err error) {
	if withData {
		err = removeAll(a.path(dataFolder))
	}
	for _, name := range []string{recordFile, programFile, configFile, secretFile, runFolder, logFile, logFile + ".1"} {
		err = errors.Join(err, os.RemoveAll(a.path(name)))
	}
	return err
}

// removeAll also removes read-only folders, such as those of packs.
func removeAll(path string) error {
	_ = filepath.WalkDir(path, func(path string, e os.DirEntry, err error) error {
		if err == nil && e.IsDir() {
			_ = os.Chmod(path, 0o700) // RemoveAll reports what remains
		}
		return nil
	})
	return os.RemoveAll(path)
}
