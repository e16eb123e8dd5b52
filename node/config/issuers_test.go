package config

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

const issuersFile = `issuers:
  - name: corp
    url: https://login.example.com/realms/main
    audience: 0123
    grants:
      - {claim: groups, value: "a, b", allow: [physics.*], scopes: "tasks:read,packs:write"}
`

func loadIssuers(t *testing.T, text string) (*Config, error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "node.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	cfg, flags := Default(), pflag.NewFlagSet("", pflag.ContinueOnError)
	Bind(flags, &cfg)
	return &cfg, Load(flags, func(string) string { return "" }, file)
}

// TestIssuers reads the option as a list, as Write prints it, and as the text that `pytasks up` stores.
func TestIssuers(t *testing.T) {
	cfg, err := loadIssuers(t, issuersFile)
	var written bytes.Buffer
	if err != nil || Write(&written, cfg) != nil {
		t.Fatal(err)
	}
	const want = `[{"corp" "https://login.example.com/realms/main" "0123" ` +
		`[{"groups" "a, b" ["tasks:read" "packs:write"] ["physics.*"]}]}]`
	for _, text := range []string{issuersFile, written.String(), "issuers: " + strconv.Quote(string(cfg.Issuers))} {
		cfg, err := loadIssuers(t, text)
		issuers, _ := cfg.Issuers.Parse()
		if got := fmt.Sprintf("%q", issuers); err != nil || got != want {
			t.Errorf("%s: got %s, %v, want %s", text, got, err, want)
		}
	}
}

func TestWrongIssuers(t *testing.T) {
	for _, c := range [][3]string{
		{"name: corp", "name: a:b", `:2: issuers: issuer "a:b": name needs`},
		{"https://", "http://", "must begin with https://"},
		{"https://login.example.com", "http://127.0.0.1.example.com", "must begin with https://"},
		{"https://", "", "must be the iss claim"},
		{"https://", "https://ann:secret@", "must be the iss claim"},
		{"audience: 0123", "audience:", "audience is missing"},
		{"audience", "audiance", `:4: issuers: an issuer has no key "audiance"`},
		{"- {claim", "{claim", "grants must list"},
		{"claim: groups, ", "", `:6: issuers: issuer "corp": a grant needs a claim`},
		{`"a, b"`, "[a, b]", "value: write a single value"},
		{"tasks:read", "admin", "cannot give admin or users:write"},
		{"tasks:read", "users:write", "cannot give admin or users:write"},
		{"tasks:read", "read", `there is no scope "read"`},
		{"physics.*", "phys*", "invalid pattern"},
		{"issuers:\n", strings.Replace(issuersFile, "corp", "other", 1), "the same name or url"},
		{"issuers:\n", strings.Replace(issuersFile, "main", "other", 1), "the same name or url"},
		{issuersFile, "issuers: https://login.example.com", "write a list"},
	} {
		if _, err := loadIssuers(t, strings.Replace(issuersFile, c[0], c[1], 1)); !strings.Contains(fmt.Sprint(err), c[2]) {
			t.Errorf("%q instead of %q: got %v, want %q", c[1], c[0], err, c[2])
		}
	}
}
