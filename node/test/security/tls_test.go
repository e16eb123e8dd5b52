package security

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
)

// pingOverTLS calls a node like a client that pins an authority.
func pingOverTLS(p *harness.Process, authority string) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(authority))
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "pytasks.internal"}}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, Timeout: time.Minute}
	answer, err := client.Get(strings.Replace(p.URL, "http:", "https:", 1) + "/ping")
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	_, err = io.Copy(io.Discard, answer.Body)
	return err
}

// TestAuthority follows the authority of a node with the log, and of one without, through a new secret and its
// own replacement.
func TestAuthority(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 1)
	first := string(ps[0].Request(http.StatusOK, http.MethodGet, "/authority", "").Body)
	password := ps.AdminPassword()
	ps = append(ps, ps.StartTemporary("light"))
	for _, p := range ps {
		p.WaitReady()
		if err := pingOverTLS(p, first); err != nil {
			t.Fatalf("%s is ready, but: %v", p.Name, err)
		}
	}

	next := secret.New()
	admin := harness.Bearer(ps[0].Login(config.FirstUser, password))
	ps[0].Request(http.StatusOK, http.MethodPost, "/cluster/secret", fmt.Sprintf(`{"secret":%q}`, next.Text()), admin...)
	waitAccepts(t, ps[0], next)
	restartWith(t, ps[0], next) // so that it must open the key again
	if err := pingOverTLS(ps[0], first); err != nil {
		t.Fatalf("with a new secret: %v", err)
	}

	ps[0].Request(http.StatusUnauthorized, http.MethodPost, "/authority", "")
	ps[0].Request(http.StatusOK, http.MethodPost, "/authority", "", admin...)
	second := ps[0].CLI("authority", "show", "--addr", ps[0].URL)
	for _, p := range ps {
		harness.Eventually(t, time.Minute, p.Name+" uses the new authority", func() error { return pingOverTLS(p, second) })
		if err := pingOverTLS(p, first); !errors.As(err, new(x509.UnknownAuthorityError)) {
			t.Errorf("%s with the old authority: got %v, want an unknown authority", p.Name, err)
		}
	}
}

// TestRequireTLS calls a node from another machine, and from its own.
func TestRequireTLS(t *testing.T) {
	harness.SkipIfShort(t)
	network, dir := lan.New(t), t.TempDir()
	host, laptop := network.Add("a"), network.Add("laptop")
	addr := host.IP + ":8080"
	host.Start("env", "XDG_RUNTIME_DIR="+dir, harness.Program(t), "start", "--data-dir", filepath.Join(dir, "data"),
		"--http", addr, "--gossip", host.IP+":7946", "--cluster", host.IP+":7947",
		"--secret-file", harness.WriteSecretFile(t, secret.New()), "--require-tls", "--anonymous", "read")
	curl := []string{"--silent", "--show-error", "--noproxy", "*"}
	harness.Eventually(t, time.Minute, "the node is ready", func() error {
		return laptop.Command("curl", append(curl, "--fail", "http://"+addr+"/readyz")...).Run()
	})
	ca := filepath.Join(dir, "ca.pem")
	if err := os.WriteFile(ca, []byte(laptop.Run("curl", append(curl, "http://"+addr+"/authority")...)), 0o600); err != nil {
		t.Fatal(err)
	}
	nodes := `"http":"https://` + addr + `"`
	harness.CheckContains(t, laptop.Run("curl", append(curl, "http://"+addr+"/nodes")...), `"code":"tls_required"`)
	harness.CheckContains(t, host.Run("curl", append(curl, "http://"+addr+"/nodes")...), nodes)
	harness.CheckContains(t, laptop.Run("curl", append(curl, "--cacert", ca, "https://"+addr+"/nodes")...), nodes)
	harness.CheckContains(t, laptop.Run("curl", append(curl, "--cacert", ca, "--connect-to", "::"+host.IP+":",
		"https://pytasks.internal:8080/nodes")...), nodes)
}
