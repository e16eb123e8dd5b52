package invite

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/invitetext"
)

func example(temporary bool, addrs ...string) *config.Invitation {
	return &config.Invitation{
		ID: "000b2c3d4e", Secret: hash([]byte("secret"))[:invitetext.SecretBytes], Temporary: temporary,
		Expires: time.Unix(1_800_000_000, 0), Addrs: addrs, Authority: [32]byte(hash([]byte("authority"))),
	}
}

func TestText(t *testing.T) {
	for _, want := range []*config.Invitation{
		example(true, "192.0.2.1:7947", "192.0.2.2:7947", "192.0.2.3:7947"),
		example(false, "[2001:db8::1]:1", "a.example:7947", "[fe80::1%eth0]:7947"),
	} {
		text := invitetext.Format(want)
		wrapped := " " + text[:40] + "\r\n  " + text[40:] + "\n"
		for _, given := range []string{text, wrapped} {
			if got, err := invitetext.Parse(given); err != nil || !reflect.DeepEqual(got, want) || !invitetext.IsInvitation(given) {
				t.Errorf("invitetext.Parse(%q) = %+v, %v; want %+v", given, got, err, want)
			}
		}
		if !regexp.MustCompile(`^\w+$`).MatchString(text) || want.Temporary && len(text) > 150 {
			t.Errorf("got %s, want one short word", text)
		}
	}
}

// TestReleasedText checks that an invitation can still be read after an upgrade.
func TestReleasedText(t *testing.T) {
	const text = "pti1_317Rczcw49wA6zy40dw8uBllBi7vIEQ0BlA5pZvW1a1U3mC9fzNypBZfi5jt5C7SFqsHgaoB9P9zDUdzAenos6jPNMdG8vJxDjF63t6J4X4AimDmP0IAiRhkkUN"
	if got := invitetext.Format(example(true, "192.0.2.1:7947", "a.example:7947")); got != text {
		t.Errorf("got %s, want %s", got, text)
	}
}

func TestDamagedText(t *testing.T) {
	text := invitetext.Format(example(true, "192.0.2.1:7947"))
	damaged := []string{text + "0", text + ".", "'" + text, text[2:], text[20:], invitetext.Prefix + strings.Repeat("z", 1<<20)}
	for i := len(invitetext.Prefix); i < len(text); i++ {
		damaged = append(damaged, text[:i], text[:i]+"-"+text[i+1:])
		if text[i] != 'x' {
			damaged = append(damaged, text[:i]+"x"+text[i+1:])
		}
	}
	for _, given := range damaged {
		if err := Take(&config.Config{Join: []string{given}}); !errors.Is(err, invitetext.ErrDamaged) {
			t.Errorf("%.200s: got %v, want %v", given, err, invitetext.ErrDamaged)
		}
	}
}

func TestTake(t *testing.T) {
	permanent, temporary := invitetext.Format(example(false, "192.0.2.1:7947")), invitetext.Format(example(true, "192.0.2.1:7947"))
	withSecret := config.Credentials{Secrets: []secret.Secret{secret.New()}}
	for want, cfg := range map[string]config.Config{
		"takes one invitation":    {Join: []string{temporary, permanent}},
		"nothing beside it":       {Join: []string{"a.example", temporary}},
		"omit --secret-file":      {Join: []string{temporary}, Credentials: withSecret},
		"omit --bootstrap-expect": {Join: []string{permanent}, BootstrapExpect: 3},
		"for a permanent node":    {Join: []string{permanent}, Temporary: true},
	} {
		if err := Take(&cfg); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), invitetext.Prefix) {
			t.Errorf("got %v, want %q without the invitation", err, want)
		}
	}
	cfg := config.Config{Join: []string{temporary}}
	if err := Take(&cfg); err != nil || !cfg.Temporary || cfg.Join != nil || len(cfg.Invited.Addrs) != 1 {
		t.Errorf("got %v, %+v; want an invited node", err, cfg)
	}
	for _, host := range []string{"a", "optiplex_1:7946", "opti7_b", "[::1]:7946", strings.Repeat("a.", 60) + "example"} {
		if invitetext.IsInvitation(host) {
			t.Errorf("%s counts as an invitation", host)
		}
	}
}

func TestDamagedFile(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, datadir.InvitationFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := load(dir); err == nil || !strings.Contains(err.Error(), "is damaged") {
		t.Errorf("got %v, want an error that says so", err)
	}
}
