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
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pytasks/httpapi"
	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// backends are three nodes behind a proxy: one works, one answers 503 because it has no leader, and
// one is down.
type backends struct {
	good, busy *httptest.Server
	down       string        // address of the node that is down
	posts      atomic.Int32  // POST requests that reached good or busy
	wrong      atomic.Value  // string: what is wrong with a request that arrived
	read       chan struct{} // receives a value when the client has read a line of the log
	host       string        // address of the proxy
}

// logLines is the output of a task. Each line is sent after the client has read the one before it,
// and the first together with the header.
var logLines = []string{"first\n", "second\n", "third\n"}

func newBackends(t *testing.T) *backends {
	p := &backends{read: make(chan struct{}, 1), down: ports.Free(t, 1)[0]}
	p.good = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.check(r)
		if strings.HasSuffix(r.URL.Path, "/logs") {
			for _, line := range logLines {
				_, _ = io.WriteString(w, line)
				_ = http.NewResponseController(w).Flush()
				select {
				case <-p.read:
				case <-time.After(10 * time.Second):
				}
			}
			return
		}
		if size, err := io.Copy(io.Discard, r.Body); err == nil && size > 2 {
			_, _ = io.Copy(w, io.LimitReader(zeros{}, size))
			return
		}
		_, _ = io.WriteString(w, "ok")
	}))
	p.busy = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.check(r)
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	t.Cleanup(p.good.Close)
	t.Cleanup(p.busy.Close)
	return p
}

// check checks that a request arrives the way the client sent it.
func (p *backends) check(r *http.Request) {
	if r.Method == http.MethodPost {
		p.posts.Add(1)
	}
	switch {
	case r.URL.Path == "/readyz": // a health check of the proxy
	case httpapi.IsLocal(r):
		p.wrong.Store(fmt.Sprintf("the node mistakes it for a request from its own machine: %v", r.Header))
	case r.Host != p.host:
		p.wrong.Store(fmt.Sprintf("the host is %s, want %s", r.Host, p.host))
	}
}

// config returns a file of deploy/ with the addresses of these nodes. words is pairs of further old
// and new strings.
func (p *backends) config(t *testing.T, name string, words ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../../deploy", name))
	if err != nil {
		t.Fatal(err)
	}
	for old, new := range map[string]string{"192.0.2.1:8080": p.down, "192.0.2.2:8080": p.good.Listener.Addr().String(),
		"192.0.2.3:8080": p.busy.Listener.Addr().String()} {
		words = append(words, old, new)
	}
	for i := 0; i < len(words); i += 2 {
		if !strings.Contains(string(text), words[i]) {
			t.Fatalf("%s has no %q", name, words[i])
		}
	}
	return strings.NewReplacer(words...).Replace(string(text))
}

// serve starts a proxy, and returns a client that trusts it.
func (p *backends) serve(t *testing.T, trust *x509.CertPool, listen string, cmd *exec.Cmd) *http.Client {
	t.Helper()
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			t.Logf("%s:\n%s", cmd.Path, out.String())
		}
	})
	p.host = listen
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: trust},
		ForceAttemptHTTP2: true}, Timeout: 20 * time.Second}
	harness.Eventually(t, 20*time.Second, "the proxy listens", func() error {
		conn, err := net.Dial("tcp", listen)
		if err == nil {
			conn.Close()
		}
		return err
	})
	return client
}

// send sends a request through the proxy, and returns the status.
func (p *backends) send(t *testing.T, client *http.Client, method, key string) int {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, "https://"+p.host+"/task",
		strings.NewReader(map[string]string{"POST": "{}"}[method]))
	if err != nil {
		t.Fatal(err)
	}
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	_, _ = io.Copy(io.Discard, resp.Body)
	return resp.StatusCode
}

// checkStreaming follows a log and checks that each line arrives while the task still runs.
func (p *backends) checkStreaming(t *testing.T, client *http.Client) {
	t.Helper()
	resp, err := client.Get("https://" + p.host + "/task/1/logs?follow=1")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	for _, want := range logLines {
		start := time.Now()
		if line, err := lines.ReadString('\n'); err != nil || line != want || time.Since(start) > 8*time.Second {
			t.Fatalf("after %s a line %q, %v, want %q at once", time.Since(start), line, err, want)
		}
		p.read <- struct{}{}
	}
	if wrong := p.wrong.Load(); wrong != nil {
		t.Error(wrong)
	}
}

type zeros struct{}

func (zeros) Read(p []byte) (int, error) { clear(p); return len(p), nil }

// checkLargeFile uploads a file that is larger than any --max-body, with a long URL, and gets as much back.
// Like our clients, it repeats the request after a 503, or the 502 of a node that did not read the body.
func (p *backends) checkLargeFile(t *testing.T, client *http.Client, route string) {
	t.Helper()
	const size = 129 << 20
	patient := &http.Client{Transport: client.Transport}
	harness.Eventually(t, time.Minute, "the file passes through "+route, func() error {
		resp, err := patient.Post("https://"+p.host+route+"?name="+strings.Repeat("n", 10_000),
			"application/octet-stream", io.LimitReader(zeros{}, size))
		if err != nil {
			return errors.Unwrap(err) // without the URL
		}
		defer resp.Body.Close()
		if got, _ := io.Copy(io.Discard, resp.Body); got != size {
			return fmt.Errorf("got the status %d with %d bytes, want %d", resp.StatusCode, got, size)
		}
		return nil
	})
}

// nginxWith returns the command that runs nginx in dir. config is the content of its block "http".
func nginxWith(t *testing.T, dir, config string) *exec.Cmd {
	t.Helper()
	nginx, err := exec.LookPath("nginx")
	if err != nil {
		nginx = filepath.Join(debianPackage(t, "nginx"), "usr/sbin/nginx")
	}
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
	new(backends).serve(t, nil, listen, nginxWith(t, dir, fmt.Sprintf(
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

// TestNginx runs nginx with deploy/nginx.conf. Requests go to the working node, except for a POST
// without an Idempotency-Key, which nginx must not repeat.
func TestNginx(t *testing.T) {
	p, dir, listen := newBackends(t), t.TempDir(), ports.Free(t, 1)[0]
	cert, key := filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")
	trust := harness.WriteCertificate(t, cert, key, 1)
	client := p.serve(t, trust, listen, nginxWith(t, dir, p.config(t, "nginx.conf", "listen 443 ", "listen "+listen+" ",
		"/etc/nginx/tls/tasks.crt", cert, "/etc/nginx/tls/tasks.key", key)))
	busy := 0
	for i := range 12 {
		if got := p.send(t, client, "GET", ""); got != http.StatusOK {
			t.Errorf("GET %d: %d, want 200 from the working node", i, got)
		}
		if got := p.send(t, client, "POST", "a key"); got != http.StatusOK {
			t.Errorf("POST %d with a key: %d, want 200 from the working node", i, got)
		}
		before := p.posts.Load()
		switch got := p.send(t, client, "POST", ""); got {
		case http.StatusServiceUnavailable:
			busy++
		case http.StatusOK:
		default:
			t.Errorf("POST %d: %d, want the status that a node returned", i, got)
		}
		if got := p.posts.Load() - before; got != 1 {
			t.Errorf("POST %d without a key was sent to %d nodes, want 1", i, got)
		}
	}
	if busy == 0 {
		t.Error("no request went to the busy node first, so this test proves nothing")
	}
	p.checkStreaming(t, client)
	for _, route := range []string{"/files", "/uploads/1", "/environments/parts"} {
		p.checkLargeFile(t, client, route)
	}
	if got := tooLarge(t, trust, p.host); got != http.StatusRequestEntityTooLarge {
		t.Errorf("a task of 129 MiB: %d, want 413", got)
	}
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
	fmt.Fprintf(conn, "POST /task HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n{", host, 129<<20)
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode
}

// TestCaddy runs Caddy with deploy/Caddyfile in front of the same nodes.
func TestCaddy(t *testing.T) {
	caddy, err := exec.LookPath("caddy")
	if err != nil {
		caddy = filepath.Join(debianPackage(t, "caddy"), "usr/bin/caddy")
	}
	p, dir, listen := newBackends(t), t.TempDir(), ports.Free(t, 1)[0]
	cert, key := filepath.Join(dir, "tls.crt"), filepath.Join(dir, "tls.key")
	trust := harness.WriteCertificate(t, cert, key, 1)
	conf := filepath.Join(dir, "Caddyfile")
	text := "{\n\tadmin off\n\tauto_https disable_redirects\n}\n" + p.config(t, "Caddyfile",
		"tasks.example.com {", "https://"+listen+" {\n\ttls "+cert+" "+key, "health_interval 2s", "health_interval 100ms")
	if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	run := exec.Command(caddy, "run", "--config", conf, "--adapter", "caddyfile")
	run.Env = append(os.Environ(), "XDG_DATA_HOME="+dir, "XDG_CONFIG_HOME="+dir, "HOME="+dir)
	client := p.serve(t, trust, listen, run)
	harness.Eventually(t, 20*time.Second, "Caddy stops using the busy node", func() error {
		for range 12 {
			for _, method := range []string{"GET", "POST"} {
				if got := p.send(t, client, method, ""); got != http.StatusOK {
					return fmt.Errorf("%s: %d", method, got)
				}
			}
		}
		return nil
	})
	p.checkStreaming(t, client)
	p.checkLargeFile(t, client, "/files")
}
