package node

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/internal/authority"
	"pytasks/node/internal/light"
	"pytasks/node/internal/loops"
	"pytasks/node/packs"
	"pytasks/node/security"
	"pytasks/node/storage"
	"pytasks/taskpacks/fetch"
)

// writeTimeout is how long a request may take, from the end of its headers to the end of the
// answer, unless its handler extends it. It disconnects clients that do not read their answers.
const writeTimeout = 2 * time.Minute

// openListeners binds the port of the API, which speaks both TLS and plain HTTP. With --http-tls-cert it speaks
// only TLS, and a second port has plain HTTP for the tasks on this machine. They could not use HTTPS: the name in
// the certificate may lead to other nodes, but only this node accepts the tokens of its tasks.
func (n *Node) openListeners() (err error) {
	if n.listener, err = n.listen(n.cfg.HTTP); err != nil {
		return err
	}
	if n.cfg.HTTPTLSCert == "" {
		// n.authority does not exist yet.
		n.listener = authority.NewListener(n.listener, func() (*tls.Certificate, error) { return n.authority.Certificate() })
		return nil
	}
	if n.certificate, err = security.OpenCertificate(n.cfg.HTTPTLSCert, n.cfg.HTTPTLSKey); err != nil {
		return err
	}
	n.listener = tls.NewListener(n.listener, n.certificate.TLS())
	n.taskListener, err = n.listen("127.0.0.1:0")
	return err
}

// listen binds a port for HTTP, and limits its connections.
func (n *Node) listen(addr string) (net.Listener, error) {
	bound, err := n.host.Listen(addr)
	if err != nil {
		return nil, cluster.ListenError("--http", addr, err)
	}
	n.onClose(func() error {
		if err := bound.Close(); !errors.Is(err, net.ErrClosed) {
			return err
		}
		return nil
	})
	return newLimitListener(bound, n.cfg.MaxConnections), nil
}

// taskURL returns the URL at which the tasks of this node reach its API.
func (n *Node) taskURL() string {
	addr := cmp.Or(n.taskListener, n.listener).Addr().String()
	host, port, _ := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); ip != nil && ip.IsUnspecified() {
		addr = net.JoinHostPort("127.0.0.1", port)
	}
	return "http://" + addr
}

// Reload reads the certificate files again.
func (n *Node) Reload() {
	reload := func(what string, f func() error) {
		if err := f(); err != nil {
			n.log.Error("certificate not reloaded, the old one stays in use", "of", what, "err", err)
			return
		}
		n.log.Info("certificate reloaded", "of", what)
	}
	if n.certificate != nil {
		reload("HTTPS", n.certificate.Reload)
	}
	if n.identity != nil {
		reload("the cluster port", n.identity.Reload)
	}
}

// URL returns the URL at which other machines reach the node's API.
func (n *Node) URL() string {
	scheme := "http://"
	if n.certificate != nil || n.cfg.RequireTLS && !n.isInvited() {
		scheme = "https://"
	}
	host, port, err := net.SplitHostPort(n.listener.Addr().String())
	if ip := net.ParseIP(host); err != nil || ip == nil || !ip.IsUnspecified() || n.cluster == nil {
		return scheme + n.listener.Addr().String()
	}
	_, addr := n.cluster.Addrs()
	if advertised, _, err := net.SplitHostPort(addr); err == nil {
		host = advertised
	}
	return scheme + net.JoinHostPort(host, port)
}

// isInvited reports whether this node has a credential instead of the cluster's secret.
func (n *Node) isInvited() bool { return n.cfg.Invited != nil }

// openAuthority creates the source of this node's certificates.
func (n *Node) openAuthority() error {
	cfg := authority.Config{State: n.state, Hosts: n.hosts, Now: n.host.Now}
	if !n.isInvited() {
		cfg.OpenKey = n.secrets.OpenAuthorityKey
	}
	n.authority = authority.New(cfg)
	return nil
}

// hosts returns the names and addresses under which clients may know this node.
func (n *Node) hosts() []string {
	machine, _ := os.Hostname() // an empty name is ignored
	hosts := []string{"localhost", n.cfg.Name, machine}
	addrs := []string{n.cfg.HTTP, n.cfg.Advertise}
	if loops.IsClosed(n.link.ready) { // the cluster port may need a certificate before that
		_, advertised := n.cluster.Addrs()
		addrs = append(addrs, advertised)
	}
	for _, addr := range addrs {
		host, _, _ := net.SplitHostPort(addr)
		hosts = append(hosts, cmp.Or(host, addr))
	}
	own, _ := net.InterfaceAddrs() // without them, clients can still verify authority.Name
	for _, addr := range own {
		if network, ok := addr.(*net.IPNet); ok && !network.IP.IsLinkLocalUnicast() {
			hosts = append(hosts, network.IP.String())
		}
	}
	return hosts
}

// secretProblem returns what is wrong with the cluster secret, or "". A cluster that was restored with another
// secret cannot open the key of its authority.
func (n *Node) secretProblem() string {
	problem := n.secrets.Problem()
	if a := n.state.Authority(); problem == "" && a != nil && !n.isInvited() {
		if _, err := n.secrets.OpenAuthorityKey(a); err != nil {
			return err.Error()
		}
	}
	return problem
}

// ownAuthority implements httpapi.Authority.
type ownAuthority struct {
	*authority.Authority
	*security.Upkeep
}

// environments returns where the Python packages of callers go. They are uploads with another size limit.
func (n *Node) environments() packs.EnvironmentConfig {
	size, quota := n.cfg.EnvironmentLimits()
	parts := storage.NewFiles(n.blobs, n.queue, n.state, size)
	parts.Quota, parts.Flag = n.files.Quota, "--max-environment"
	return packs.EnvironmentConfig{
		MaxSize: size, Quota: quota, CheckSpace: n.disk.ReserveSpare,
		Upload: func(ctx context.Context, r io.Reader) (*fsm.Blob, error) { return parts.Upload(blob.ToRead(ctx), r) },
		Renew:  parts.Renew,
		EndUpload: func(ctx context.Context, b *fsm.Blob) error {
			_, err := n.queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_FilePut{FilePut: &fsm.FilePut{Blob: b, End: true}}})
			return err
		},
		Uploaded: func(ctx context.Context, digest [32]byte, user string) (int64, error) {
			return taskFiles{n.files, n.link}.FindFile(ctx, digest, user, func(owner string) bool { return owner == user })
		},
	}
}

// openAPI creates the HTTP server, and the parts that answer its requests.
func (n *Node) openAPI() error {
	cfg := &n.cfg
	n.installer = packs.NewInstaller(packs.InstallerConfig{
		Node: cfg.Name, Queue: n.queue, Indexes: cfg.Indexes, MaxSize: cfg.MaxPack, CatchUp: n.link.CatchUp,
		Level: n.state.Level, WatchPacks: n.state.WatchPacks,
		Fetch: fetch.New(fetch.Config{
			AllowPrivate: cfg.AllowPrivate, MaxBytes: cfg.MaxPack, Timeout: cfg.PackTimeout,
			UserAgent: "pytasks/" + buildVersion(),
		}),
		Wanted: cfg.Packs, Registered: n.registration.registered, Fault: n.host.Fault, Environments: n.environments(),
	}, n.packs)
	context.AfterFunc(n.accepting, func() { _ = n.installer.Close() }) // before the loops that installations need end
	n.onClose(n.installer.Close)
	options := httpapi.Options{
		Tasks: n.taskAPI, Workflows: n.taskAPI, Runs: n.taskAPI, Cluster: n.nodeAPI, State: n.state, Do: n.queue.Do,
		Ledgers:    n.state,
		KeepRuns:   max(n.cfg.KeepRuns, n.cfg.KeepFinished),
		CatchUpEnv: n.link.catchUpEnv, Started: n.registration.registered, Leader: n.cluster.Leader,
		Files: apiFiles{taskFiles{n.files, n.link}}, Events: n.events, Webhooks: n.webhooks,
		Schedules: stateAndQueue{n.state, n.queue}, Planner: n.planner,
		Libraries: n.runtime.Libraries,
		Catalog:   n.catalog, Packs: n.installer, Environments: n.installer, Folders: n.folders, Env: n.env,
		CheckOutside: n.outside.Check,
		Limits:       stateAndQueue{n.state, n.queue},
		Snapshots:    n.saver, Stats: n.stats, Pools: n.pools.Problems,
		MaxBody: cfg.MaxBody, MaxArgs: cfg.MaxArgs, MaxPack: cfg.MaxPack, CORSOrigins: cfg.CORSOrigins,
		WorkDir: filepath.Join(cfg.DataDir, "work"), CheckSpace: n.blobs.CheckSpace,
		Now: n.host.Now, Logger: n.log, Registry: n.registry, Version: buildVersion(),
	}
	if err := n.setAccess(&options); err != nil {
		return err
	}
	if cfg.Pprof {
		options.Debug = debugHandler(n.state)
	}
	upstream := light.NewUpstream(n.cluster, n.state, &n.link.confirmed)
	options.Upstream, options.Node = upstream, cfg.Name
	options.OnStop = func(f func()) func() bool { return context.AfterFunc(n.accepting, f) }
	api := httpapi.New(options)
	n.server = &http.Server{
		Handler:           closingClients(&n.closeClients, api),
		ErrorLog:          slog.NewLogLogger(n.log.With("component", "http").Handler(), slog.LevelDebug),
		MaxHeaderBytes:    16 << 10,
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       time.Minute,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       cfg.IdleTimeout(),
	}
	authority.ShowTLS(n.server)
	n.tunnelServer = light.NewServer(n.server, n.link.confirmed.Serve(httpapi.ForLightNodes(api)))
	n.tunnelServer.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
		if id, ok := cluster.InvitedCaller(conn); ok {
			return httpapi.FromInvitedNode(ctx, id, n.state)
		}
		return ctx
	}
	return nil
}

// setAccess sets the options that decide who may use the API.
func (n *Node) setAccess(o *httpapi.Options) error {
	o.Users = security.NewUsers(n.state, n.queue, n.link)
	o.Keys, o.Secrets, o.Audit = n.keys, n.upkeep, n.state
	o.Authority, o.RequireTLS, o.Invited = ownAuthority{n.authority, n.upkeep}, n.cfg.RequireTLS, n.isInvited()
	host, _, _ := net.SplitHostPort(n.cfg.HTTP)
	o.LoopbackOnly = config.IsLoopback(host)
	o.Anonymous = httpapi.Anonymous(n.cfg.Anonymous)
	if !o.LoopbackOnly && n.certificate == nil && !o.RequireTLS {
		n.log.Warn("the API accepts plain HTTP, so passwords and tokens can be read on the network; "+
			"set --require-tls or --http-tls-cert, or use a proxy with HTTPS", "http", n.cfg.HTTP)
	}
	var err error
	if o.TrustedProxies, err = config.ParseNetworks(n.cfg.TrustedProxies); err != nil {
		return err
	}
	o.RateLimit, o.TokenTTL = n.cfg.RateLimit, n.cfg.TokenTTL
	o.TaskOf, o.LendCPUs = n.exec.TaskOf, n.exec.LendCPUs
	if n.host.TokenDir == "" || o.Invited { // the owner of a borrowed machine is no administrator
		return nil
	}
	token, remove, err := client.WriteLocalToken(n.host.TokenDir, n.listener.Addr().String())
	if err != nil {
		n.log.Warn("cannot write the token for command lines on this machine, so they need a password", "err", err)
		return nil
	}
	o.LocalToken = token
	n.onClose(remove)
	return nil
}

// closingClients adds "Connection: close" to every answer once closing is true.
func closingClients(closing *atomic.Bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if closing.Load() {
			w.Header()["Connection"] = []string{"close"}
		}
		next.ServeHTTP(w, r)
	})
}

// debugHandler returns the profiler and a digest of the state.
func debugHandler(state *fsm.State) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/state", digest(state))
	return mux
}

// digest answers with the log index that the node has applied, and the SHA-256 of its state at that
// index. Nodes at the same index must have the same digest.
func digest(state *fsm.State) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		applied, sum, err := state.Digest()
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]any{"applied": applied, "sha256": fmt.Sprintf("%x", sum)})
	}
}

// stateAndQueue implements httpapi.Limits and httpapi.Schedules. It reads from this node's state, and
// writes through the log.
type stateAndQueue struct {
	*fsm.State
	*fsm.Queue
}

// limitListener accepts a connection only while fewer than a limit are open. The one in x/net/netutil hides
// ReadFrom of its connections, without which net/http copies files in steps of 32 KiB.
type limitListener struct {
	net.Listener
	open   chan struct{} // has an element for each connection
	closed chan struct{}
	once   sync.Once
}

func newLimitListener(l net.Listener, limit int) *limitListener {
	return &limitListener{Listener: l, open: make(chan struct{}, limit), closed: make(chan struct{})}
}

func (l *limitListener) Accept() (net.Conn, error) {
	select {
	case l.open <- struct{}{}:
	case <-l.closed:
		return nil, net.ErrClosed
	}
	conn, err := l.Listener.Accept()
	if err != nil {
		<-l.open
		return nil, err
	}
	return &limitConn{conn, sync.OnceFunc(func() { <-l.open })}, nil
}

func (l *limitListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// limitConn is a connection of a limitListener.
type limitConn struct {
	net.Conn
	release func()
}

func (c *limitConn) Close() error {
	defer c.release()
	return c.Conn.Close()
}

// ReadFrom lets the kernel send a file without a copy.
func (c *limitConn) ReadFrom(r io.Reader) (int64, error) { return io.Copy(c.Conn, r) }
