//go:build unix

package remembered

import (
	"encoding/pem"
	"errors"
	"net/http/httptest"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckSSH(t *testing.T) {
	for destination, want := range map[string]bool{
		"a": true, "ann@a.example.com": true, "ann@corp@a": true, "ssh://ann@[::1]:22": true, "fd00::1": true,
		"": false, "-oProxyCommand=x": false, "ann@-a": false, "-ann@a": false, "ssh://-a": false, "a b": false,
		"a\n": false, "$(x)@a": false, "a;x": false, "a`x`": false, "%h": false, strings.Repeat("a", 300): false,
	} {
		if err := CheckSSH(destination); (err == nil) != want {
			t.Errorf("%.40q: got %v, want valid: %v", destination, err, want)
		}
	}
}

func TestChoose(t *testing.T) {
	server := httptest.NewTLSServer(nil) // for a certificate
	server.Close()
	authority := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	env, tokenDir := map[string]string{"HOME": t.TempDir()}, filepath.Join(t.TempDir(), "tokens")
	getenv := func(name string) string { return env[name] }
	store := StoreOf(getenv)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	want := func(variable, want string) {
		t.Helper()
		env[Variable] = variable
		c, got, err := Choose(getenv, tokenDir)
		if must(err); c != nil {
			got = c.Name
		}
		if got != want {
			t.Errorf("with %q: got %q, want %q", variable, got, want)
		}
	}
	for _, name := range []string{"a", "b"} {
		must(store.Save(&Cluster{Name: name, Authority: authority, Nodes: []Node{{URL: "https://192.0.2.1:1"}}}))
	}
	want("", "")
	must(store.Use("b"))
	want("a", "a")
	want(None, "")
	want("", "b")
	stop, err := AnnounceDev(tokenDir, "http://dev")
	must(err)
	want("", "http://dev")
	want("b", "b")
	stop()
	want("", "b")

	must(os.WriteFile(store.Path("b"), []byte("{"), 0o600))
	if _, _, err := Choose(getenv, tokenDir); err == nil || !strings.Contains(err.Error(), "cluster forget b") {
		t.Errorf("a damaged file: got %v, want advice", err)
	}
	must(store.Forget("b"))
	want("", "")
	if err := store.Forget("b"); !errors.Is(err, ErrUnknown) {
		t.Errorf("got %v, want ErrUnknown", err)
	}
	if err := store.Forget("../clusters/a"); err == nil {
		t.Error("a path counts as a name")
	}
}

func TestWithoutHome(t *testing.T) {
	account, err := user.Current()
	if err != nil {
		t.Skip("needs an account")
	}
	if got := StoreOf(func(string) string { return "" }); got != "" && os.Getenv("HOME") != "" {
		t.Errorf("a caller that hides HOME: got %q, want no store", got)
	}
	t.Setenv("HOME", "")
	t.Setenv("XDG_CONFIG_HOME", "")
	if got, want := StoreOf(os.Getenv), Store(filepath.Join(account.HomeDir, ".config/pytasks")); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
