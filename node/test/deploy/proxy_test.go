package deploy

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pytasks/httpapi"
	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// proxy is a running nginx or Caddy with its file of deploy/.
type proxy struct {
	host   string // its address
	url    string // under which it serves the nodes, without a last slash
	plain  string // the same without TLS, for a browser, which does not trust cert; only nginx has it
	cert   string // file with its certificate
	trust  *x509.CertPool
	client *http.Client
	log    string // file with all that it logs
}

// forProxies runs a test for each proxy, at the same time.
func forProxies(t *testing.T, test func(t *testing.T, program string)) {
	for _, program := range []string{"nginx", "caddy"} {
		t.Run(program, func(t *testing.T) {
			t.Parallel()
			test(t, program)
		})
	}
}

// startProxy starts a proxy in front of three addresses. path is "/", or for example "/pytasks/".
func startProxy(t *testing.T, program, path string, nodes ...string) *proxy {
	t.Helper()
	dir, host := t.TempDir(), ports.Free(t, 1)[0]
	p := &proxy{host: host, url: "https://" + host + strings.TrimSuffix(path, "/"),
		cert: filepath.Join(dir, "tasks.crt"), log: filepath.Join(dir, "log")}
	key := filepath.Join(dir, "tasks.key")
	p.trust = harness.WriteCertificate(t, p.cert, key, 1)
	p.client = &http.Client{Timeout: 20 * time.Second,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: p.trust}, ForceAttemptHTTP2: true}}
	edits := []string{`(?m)^([^#/\n]*)/(.*# PATH)$`, "${1}" + path + "${2}"} // as the files tell their readers
	for i, addr := range nodes {
		edits = append(edits, fmt.Sprintf(`192\.0\.2\.%d:8080`, i+1), addr)
	}
	if program == "nginx" {
		plain := ports.Free(t, 1)[0]
		p.plain = "http://" + plain + strings.TrimSuffix(path, "/")
		serve(t, host, p.log, nginxWith(t, dir, deployFile(t, "nginx.conf", append(edits,
			"listen 443 ", "listen "+plain+"; listen "+host+" ", "/etc/nginx/tls", dir,
			`/var/log/nginx/\w+\.log`, p.log)...)))
		return p
	}
	conf := filepath.Join(dir, "Caddyfile")
	text := deployFile(t, "Caddyfile", append(edits, `(?m)^\{$`, "{\n\tadmin off\n\tauto_https disable_redirects",
		`tasks\.example\.com \{`, "https://"+host+" {\n\tbind 127.0.0.1\n\ttls "+p.cert+" "+key)...)
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(needCaddy(t), "run", "--config", conf, "--adapter", "caddyfile")
	cmd.Env = append(os.Environ(), "XDG_DATA_HOME="+dir, "XDG_CONFIG_HOME="+dir, "HOME="+dir)
	serve(t, host, p.log, cmd)
	return p
}

// serve starts a server until the test ends, and waits until it listens. Its output goes to the file log.
func serve(t *testing.T, listen, log string, cmd *exec.Cmd) {
	t.Helper()
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		late := time.AfterFunc(10*time.Second, func() { _ = cmd.Process.Kill() }) // Caddy waits for open requests
		defer late.Stop()
		_ = cmd.Wait()
		if t.Failed() {
			text, _ := os.ReadFile(log)
			t.Logf("%s:\n%.10000s", cmd.Path, harness.LastLines(string(text), 20))
		}
	})
	harness.Eventually(t, 30*time.Second, filepath.Base(cmd.Path)+" listens", func() error {
		conn, err := net.Dial("tcp", listen)
		if err == nil {
			conn.Close()
		}
		return err
	})
}

// send sends a request through the proxy. headers are pairs of names and values. After an error, the
// status is 0, and the body has the error.
func (p *proxy) send(method, path, body string, headers ...string) harness.Response {
	req, err := http.NewRequest(method, p.url+path, strings.NewReader(body))
	if err != nil {
		return harness.Response{Body: []byte(err.Error())}
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := p.client.Do(req)
	if err != nil {
		return harness.Response{Body: []byte(err.Error())}
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return harness.Response{Status: resp.StatusCode, Header: resp.Header, Body: text}
}

// silence makes a free address answer no connection, like a machine without power. It fills the
// queue of a listener, after which the kernel drops further attempts.
func silence(t *testing.T, addr string) {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	raw, err := l.(*net.TCPListener).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	_ = raw.Control(func(fd uintptr) { err = syscall.Listen(int(fd), 0) })
	if err != nil {
		t.Fatal(err)
	}
	for range 200 {
		conn, err := net.DialTimeout("tcp", addr, 200*time.Millisecond)
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			return
		} else if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
	}
	t.Fatalf("%s still answers", addr)
}

// mockNodes makes servers that stand in for nodes, and notes the requests that they get.
type mockNodes struct {
	read chan struct{} // receives a value when the client has read a line of a stream

	mu       sync.Mutex
	requests []*http.Request // guarded by mu
}

func newMockNodes() *mockNodes { return &mockNodes{read: make(chan struct{}, 1)} }

// start starts a node that passes health checks, and leaves other requests to answer.
func (m *mockNodes) start(t *testing.T, answer http.HandlerFunc) net.Listener {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			return
		}
		m.mu.Lock()
		m.requests = append(m.requests, r)
		m.mu.Unlock()
		answer(w, r)
	}))
	t.Cleanup(server.Close)
	return server.Listener
}

// got returns the requests that have reached any node with this path and query.
func (m *mockNodes) got(uri string) []*http.Request {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(m.requests), func(r *http.Request) bool { return r.RequestURI != uri })
}

// logLines is the output of a task. Each line is sent after the client has read the one before it,
// and the first together with the header.
var logLines = []string{"first\n", "second\n", "third\n"}

// work answers like a healthy node. It streams logs and events, and returns as many bytes as it gets.
func (m *mockNodes) work(w http.ResponseWriter, r *http.Request) {
	if kind := map[string]string{"logs": "text/plain", "events": "text/event-stream"}[filepath.Base(r.URL.Path)]; kind != "" {
		w.Header().Set("Content-Type", kind)
		for _, line := range logLines {
			_, _ = io.WriteString(w, line)
			_ = http.NewResponseController(w).Flush()
			select {
			case <-m.read:
			case <-r.Context().Done():
			}
		}
		return
	}
	size, _ := io.Copy(io.Discard, r.Body)
	_, _ = io.Copy(w, io.LimitReader(zeros{}, size))
}

// checkStreaming follows a stream. With a proxy that buffers, no line would arrive.
func (m *mockNodes) checkStreaming(t *testing.T, p *proxy, path string) {
	t.Helper()
	resp, err := p.client.Get(p.url + path)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	for _, want := range logLines {
		if line, err := lines.ReadString('\n'); err != nil || line != want {
			t.Fatalf("%s: got the line %q, %v, want %q", path, line, err, want)
		}
		m.read <- struct{}{}
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// checkLargeFile uploads a file that is larger than any --max-body, with a long URL, and gets as much back.
func (p *proxy) checkLargeFile(t *testing.T, route string) {
	t.Helper()
	const size = 129 << 20
	patient := &http.Client{Transport: p.client.Transport}
	resp, err := patient.Post(p.url+route+"?name="+strings.Repeat("n", 10_000),
		"application/octet-stream", io.LimitReader(zeros{}, size))
	if err != nil {
		t.Fatalf("%s: %v", route, errors.Unwrap(err)) // without the URL
	}
	defer resp.Body.Close()
	if got, _ := io.Copy(io.Discard, resp.Body); got != size {
		t.Errorf("%s: got the status %d with %d bytes, want %d", route, resp.StatusCode, got, size)
	}
}

// nginxWith returns the command that runs nginx in dir. config is the content of its block "http".
func nginxWith(t *testing.T, dir, config string) *exec.Cmd {
	t.Helper()
	nginx := harness.NeedProgram(t, "nginx", "usr/sbin/nginx")
	conf := filepath.Join(dir, "nginx.conf")
	user := ""
	if os.Geteuid() == 0 {
		user = "user root;\n" // otherwise nginx could not read this test's folder
	}
	text := user + "daemon off; pid " + dir + "/pid; error_log stderr;\nevents {}\nhttp {\naccess_log off;\n"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		text += kind + "_temp_path " + filepath.Join(dir, kind) + ";\n"
	}
	if err := os.WriteFile(conf, []byte(text+config+"}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(nginx, "-t", "-p", dir, "-c", conf, "-e", "stderr").CombinedOutput(); err != nil {
		t.Fatalf("nginx -t: %v\n%s", err, out)
	}
	return exec.Command(nginx, "-p", dir, "-c", conf, "-e", "stderr")
}

// slowScript takes longer than the proxy of TestImpatientProxy allows, to import and between two lines of its log.
const slowScript = `import time
from pytasks import task
time.sleep(2.5)

@task
def quiet() -> int:
    print("before", flush=True)
    time.sleep(5)
    print("after")
    return 42
`

// TestImpatientProxy runs commands through an nginx that ends each of their slow requests.
func TestImpatientProxy(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	node, dir, listen := harness.StartCluster(t, 1)[0], t.TempDir(), ports.Free(t, 1)[0]
	timeouts, script := filepath.Join(dir, "errors"), filepath.Join(dir, "slow.py")
	serve(t, listen, filepath.Join(dir, "log"), nginxWith(t, dir, fmt.Sprintf(
		"server { listen %s; error_log %s; location / { proxy_read_timeout 1500ms; proxy_pass %s; } }\n",
		listen, timeouts, node.URL)))
	if err := os.WriteFile(script, []byte(slowScript), 0o600); err != nil {
		t.Fatal(err)
	}
	token := node.Login("admin", harness.Cluster{node}.AdminPassword())
	proxied := func(args ...string) string {
		return node.CLI(append(args, "--addr", listen, "--token", token)...)
	}
	harness.CheckContains(t, proxied("pack", "install", script), "installed slow")
	harness.CheckContains(t, proxied("run", "slow.main.quiet", "--wait"), "42")
	id := node.Submit(`{"type":"slow.main.quiet","args":{}}`)
	if got := proxied("task", "logs", "-f", id); got != "before\nafter\n" {
		t.Errorf("got the log %q, want each line once", got)
	}
	ended, err := os.ReadFile(timeouts)
	if err != nil {
		t.Fatal(err)
	}
	harness.CheckContains(t, string(ended), "POST /packs", "wait=", "/logs?")
}

// TestProxyPasses checks that requests, streams and large files pass a proxy unchanged, under a path.
func TestProxyPasses(t *testing.T) {
	forProxies(t, func(t *testing.T, program string) {
		m, down := newMockNodes(), ports.Free(t, 2)
		p := startProxy(t, program, "/pytasks/", down[0], m.start(t, m.work).Addr().String(), down[1])
		for _, method := range []string{"GET", "POST", "PUT", "DELETE"} {
			uri := "/runs/a%2Fb%20c%25?tag=x%26y&method=" + method
			a := p.send(method, uri, "")
			got := m.got(uri)
			if a.Status != http.StatusOK || len(got) != 1 {
				t.Fatalf("%s: got %v, and the node got it %d times, want once", uri, a, len(got))
			}
			if httpapi.IsLocal(got[0]) {
				t.Errorf("the node mistakes it for a request from its own machine: %v", got[0].Header)
			}
			if got[0].Host != p.host {
				t.Errorf("the host is %s, want %s", got[0].Host, p.host)
			}
		}
		m.checkStreaming(t, p, "/task/1/logs?follow=1")
		m.checkStreaming(t, p, "/task/1/events?ticket=abc")
		p.checkLargeFile(t, "/files")
		if program != "nginx" { // only nginx has limits for each route
			return
		}
		p.checkLargeFile(t, "/uploads/1")
		p.checkLargeFile(t, "/environments/parts")
		if got := tooLarge(t, p.trust, p.host); got != http.StatusRequestEntityTooLarge {
			t.Errorf("a task of 129 MiB: %d, want 413", got)
		}
	})
}

// TestSilentMachine takes the power from a node that a proxy has used. No request may fail or hang.
func TestSilentMachine(t *testing.T) {
	forProxies(t, func(t *testing.T, program string) {
		m := newMockNodes()
		var off, used atomic.Bool
		failing := m.start(t, func(w http.ResponseWriter, r *http.Request) {
			if used.Store(true); off.Load() { // on a connection from before
				<-t.Context().Done()
			}
			m.work(w, r)
		})
		p := startProxy(t, program, "/", failing.Addr().String(),
			m.start(t, m.work).Addr().String(), m.start(t, m.work).Addr().String())
		for !used.Load() {
			if a := p.send("GET", "/ping", ""); a.Status != http.StatusOK {
				t.Fatalf("got %v, want 200", a)
			}
		}
		off.Store(true)
		failing.Close()
		silence(t, failing.Addr().String())
		kinds := []string{"POST /task", "POST /token", "POST /files", "GET /task/1", "DELETE /task/1"}
		harness.InParallel(12*len(kinds), func(i int) {
			method, path, _ := strings.Cut(kinds[i%len(kinds)], " ")
			uri, body := fmt.Sprint(path, "?n=", i), map[string]string{"POST": `{"x":1}`}[method]
			a := p.send(method, uri, body)
			if got := len(m.got(uri)); a.Status != http.StatusOK || len(a.Body) != len(body) || got != 1 {
				t.Errorf("%s %s: got %d with %d bytes from %d nodes, want 200 with %d bytes from one",
					method, uri, a.Status, len(a.Body), got, len(body))
			}
		})
	})
}

// TestProxyRepeats sends each kind of POST to nodes that read it and then fail. A proxy may repeat only
// a request with an Idempotency-Key, and only if its route accepts one. nginx must do that.
func TestProxyRepeats(t *testing.T) {
	acceptsKey := map[string]bool{}
	for _, section := range strings.Split(readPage(t, "docs/reference/rest.md"), "\n### ") {
		if path, ok := strings.CutPrefix(strings.SplitN(section, "\n", 2)[0], "POST "); ok {
			path = strings.NewReplacer("{", "", "}", "").Replace(path)
			acceptsKey[path] = strings.Contains(section, "| header `Idempotency-Key` |")
		}
	}
	if accepts, ok := acceptsKey["/token"]; !ok || accepts || !acceptsKey["/task"] {
		t.Fatalf("misread the reference: %v", acceptsKey)
	}
	forProxies(t, func(t *testing.T, program string) {
		m := newMockNodes()
		fail := func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Query().Get("end") == "crash" {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		p := startProxy(t, program, "/pytasks/", m.start(t, fail).Addr().String(), m.start(t, fail).Addr().String(),
			m.start(t, fail).Addr().String())
		for _, end := range []string{"busy", "crash"} {
			for path, accepts := range acceptsKey {
				if program == "caddy" && end == "crash" && path != "/task" {
					continue // it would exclude all nodes for a while, and has no rules for routes
				}
				for _, key := range []string{"", "abc"} {
					uri, want := path+"?end="+end+"&key="+key, 1
					if accepts && key != "" && program == "nginx" {
						want = 3
					}
					if a := p.send("POST", uri, "{}", "Idempotency-Key", key); len(m.got(uri)) != want {
						t.Errorf("POST %s: got %d, after it was sent to %d nodes, want %d", uri, a.Status, len(m.got(uri)), want)
					}
				}
			}
		}
		if p.send("GET", "/packs", ""); program == "nginx" && len(m.got("/packs")) != 3 {
			t.Errorf("after a 503, a GET was sent to %d nodes, want 3", len(m.got("/packs")))
		}
	})
}

// TestProxyLogsNoTicket checks the logs of a request that succeeds, and of one that no node answers.
func TestProxyLogsNoTicket(t *testing.T) {
	forProxies(t, func(t *testing.T, program string) {
		m, down := newMockNodes(), ports.Free(t, 2)
		node := m.start(t, func(_ http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPost {
				panic(http.ErrAbortHandler)
			}
		})
		p := startProxy(t, program, "/", down[0], down[1], node.Addr().String())
		for _, method := range []string{"GET", "POST"} {
			path := "/task/" + method + "/events"
			p.send(method, path+"?after=1&ticket=top-secret", "")
			harness.Eventually(t, 10*time.Second, "the log has "+path, func() error {
				log, err := os.ReadFile(p.log)
				if bytes.Contains(log, []byte("top-secret")) {
					t.Fatal("the log has the ticket")
				}
				if err == nil && !bytes.Contains(log, []byte(path)) {
					err = errors.New("it is missing")
				}
				return err
			})
		}
	})
}

// tooLarge announces a body of 129 MiB, sends its first byte, and returns the status.
func tooLarge(t *testing.T, trust *x509.CertPool, host string) int {
	t.Helper()
	conn, err := tls.Dial("tcp", host, &tls.Config{RootCAs: trust})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
	fmt.Fprintf(conn, "POST /pytasks/task HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n{", host, 129<<20)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode
}

// needCaddy returns the path of conda-forge's Caddy. Debian's is older than deploy/Caddyfile allows.
func needCaddy(t *testing.T) string {
	t.Helper()
	version := find(t, "deploy/Caddyfile", `Caddy ([\d.]+) or later`)
	return filepath.Join(harness.Download(t, "caddy-"+version,
		`micromamba create -q -y -p "$PWD/root" -c conda-forge --override-channels caddy=`+version), "bin/caddy")
}
