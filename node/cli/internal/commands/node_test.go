package commands

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/node/cli/internal/console"
	"pytasks/node/client"
	"pytasks/node/client/clienttest"
)

// TestHealth checks nodes that are healthy, unhealthy and unreachable.
func TestHealth(t *testing.T) {
	answer := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/readyz" {
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = w.Write([]byte("[-]leader failed: no leader is known\n"))
			return
		}
		_, _ = w.Write([]byte("ok\n"))
	})
	plain, safe := httptest.NewServer(answer), httptest.NewTLSServer(answer)
	defer plain.Close()
	defer safe.Close()
	_, port, _ := strings.Cut(strings.TrimPrefix(plain.URL, "http://"), ":")
	everywhere := map[string]string{"PYTASKS_HTTP": "0.0.0.0:" + port}
	for name, c := range map[string]struct {
		env  map[string]string
		args []string
		code int
		says string
	}{
		"alive, as the node listens": {everywhere, nil, console.ExitOK, "ok"},
		"alive, without a host":      {map[string]string{"PYTASKS_HTTP": ":" + port}, nil, console.ExitOK, "ok"},
		"not ready":                  {everywhere, []string{"--ready"}, console.ExitFailed, "no leader is known"},
		"a given address wins":       {map[string]string{"PYTASKS_HTTP": strings.TrimPrefix(clienttest.DeadAddr(t), "http://")}, []string{"--addr", plain.URL}, console.ExitOK, "ok"},
		"with a certificate":         {map[string]string{"PYTASKS_HTTP": strings.TrimPrefix(safe.URL, "https://"), "PYTASKS_HTTP_TLS_CERT": "cert.pem"}, nil, console.ExitOK, "ok"},
		"nobody there":               {map[string]string{"PYTASKS_HTTP": strings.TrimPrefix(clienttest.DeadAddr(t), "http://")}, nil, console.ExitUnreachable, "cannot reach"},
		"no address":                 {map[string]string{"PYTASKS_HTTP": "no port"}, nil, console.ExitUsage, "--addr"},
		"an extra argument":          {everywhere, []string{"more"}, console.ExitUsage, "takes no arguments"},
	} {
		t.Run(name, func(t *testing.T) {
			code, out, errs := runCLI(t, c.env, append([]string{"node", "health"}, c.args...)...)
			if code != c.code || !strings.Contains(out+errs, c.says) {
				t.Errorf("exit code %d, %q, want %d and %q", code, out+errs, c.code, c.says)
			}
		})
	}
	if got := ownURL(func(string) string { return "" }); got != client.DefaultAddr {
		t.Errorf("without PYTASKS_HTTP: got %s, want %s", got, client.DefaultAddr)
	}
}

func TestResumeSaysWhetherTasksRun(t *testing.T) {
	for node, want := range map[string]string{
		`"status":"alive"`:                 "n2 takes tasks again",
		`"status":"alive","draining":true`: "n2 is shutting down",
		`"status":"failed"`:                "takes no tasks until it is back",
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.Write([]byte(`{"nodes":[{"name":"n2",` + node + `}]}`))
		}))
		defer server.Close()
		code, out, errs := runCLI(t, nil, "node", "resume", "n2", "--addr", server.URL)
		if code != 0 || !strings.Contains(out, want) {
			t.Errorf("%s: got exit code %d and %q, want 0 and %q", node, code, out+errs, want)
		}
	}
}
