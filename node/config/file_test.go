package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"pytasks/cluster/secret"
)

func TestFileAsPeopleSaveIt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "c.yaml")
	for text, problem := range map[string]string{
		"\ufeff---\r\nkeep-finished: 1w\r\nmemory: 2G\r\nmax-queued: 010\r\n---\r\n": "",
		"cpus: 1\n---\nmax-queued: 7": "c.yaml: line 2: a second document",
		"cpus: 1\nname: K\xf6ln":      "c.yaml: line 2: the text is not valid UTF-8",
		"cpus: 1\ntoken-ttl: 10:30":   `c.yaml:2: token-ttl: "10:30" is ambiguous`,
		"name: a\ncpus: [1, 2]":       "c.yaml:2: cpus: write a single value",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, flags := new(Config), pflag.NewFlagSet("", pflag.ContinueOnError)
		Bind(flags, cfg)
		err := Load(flags, func(string) string { return "" }, path)
		if problem != "" && !strings.Contains(fmt.Sprint(err), problem) {
			t.Errorf("%q: got %v, want %q", text, err, problem)
		}
		if problem == "" && (err != nil || cfg.KeepFinished != 168*time.Hour || cfg.Memory != 2<<30 || cfg.MaxQueued != 10) {
			t.Errorf("%q: got %v, %d, %d, %v, want a week, 2 GiB and 10", text, cfg.KeepFinished, cfg.Memory, cfg.MaxQueued, err)
		}
	}
}

func TestSecretFileInUTF16(t *testing.T) {
	want, data := secret.New(), []byte("\xff\xfe")
	for _, b := range []byte(want.Text() + "\r\n") {
		data = append(data, b, 0)
	}
	cfg := &Config{SecretFile: filepath.Join(t.TempDir(), "secret")}
	if err := os.WriteFile(cfg.SecretFile, data, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := cfg.LoadCredentials(func(string) string { return "" }); err != nil || cfg.Secrets[0] != want {
		t.Errorf("got %v, %v, want %v", cfg.Secrets, err, want)
	}
}
