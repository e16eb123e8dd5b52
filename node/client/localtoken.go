package client

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"

	"pytasks/node/internal/local"
)

// While a node runs, it keeps a token in a file, so that the user who runs the node can use
// commands on the same machine without logging in. This is safe, because anyone who can read the
// file can also read the node's data directory. The file is named after the node's HTTP address.
// The token works only on this machine, and only until the node stops.

// LocalTokenDir returns the folder of these files.
func LocalTokenDir(getenv func(string) string) string {
	if dir := getenv("XDG_RUNTIME_DIR"); dir != "" {
		return filepath.Join(dir, "pytasks")
	}
	return filepath.Join(os.TempDir(), fmt.Sprintf("pytasks-%d", os.Geteuid()))
}

// localTokenFile returns the file name for the node that listens on addr, a host:port. The name is
// the same for all addresses at which clients on this machine reach the node.
func localTokenFile(addr string) string {
	host, port, _ := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); host == "localhost" || ip != nil && (ip.IsUnspecified() || ip.IsLoopback()) {
		host = "local"
		if ip != nil && ip.IsLoopback() && !ip.Equal(net.IPv4(127, 0, 0, 1)) && !ip.Equal(net.IPv6loopback) {
			host = ip.String()
		}
	}
	return strings.ReplaceAll(host, ":", "_") + "_" + port
}

// WriteLocalToken writes a new token for the node that listens on addr. Call remove when the node
// stops.
func WriteLocalToken(dir, addr string) (token string, remove func() error, err error) {
	if err := local.MakeOwnDir(dir); err != nil {
		return "", nil, err
	}
	token = "local-" + rand.Text()
	file := filepath.Join(dir, localTokenFile(addr))
	if err := os.WriteFile(file+".new", []byte(token+"\n"), 0o600); err != nil {
		return "", nil, err
	}
	if err := os.Rename(file+".new", file); err != nil {
		return "", nil, err
	}
	return token, func() error {
		if text, err := os.ReadFile(file); err != nil || strings.TrimSpace(string(text)) != token {
			return nil // another node listens on this address now
		}
		return os.Remove(file)
	}, nil
}

// ReadLocalToken returns the token for the node at a base URL, or "" if there is none.
func ReadLocalToken(dir, base string) string {
	u, err := url.Parse(base)
	if err != nil || !local.IsLoopback(u.Hostname()) || local.CheckOwnDir(dir) != nil {
		return ""
	}
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	text, err := os.ReadFile(filepath.Join(dir, localTokenFile(net.JoinHostPort(u.Hostname(), port))))
	if errors.Is(err, os.ErrNotExist) {
		return ""
	}
	return strings.TrimSpace(string(text))
}
