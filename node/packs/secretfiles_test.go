package packs

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestSecretWarnings(t *testing.T) {
	for names, want := range map[string]string{
		"main.py .env.example .env.local.sample env.py credentials/__init__.py": "",
		"token.json .aws/config tokenizer.json":                                 "with .aws/config, token.json, which",
		"main.py .env":                                                          "with .env, which",
		".env.local .envrc deep/down/.env prod.env":                             "with .env.local, .envrc, deep/down/.env, prod.env, which",
		"a.env b.env c.env d.env e.env f.env g.env":                             "e.env and 2 more, which",
	} {
		files := fstest.MapFS{}
		for name := range strings.FieldsSeq(names) {
			files[name] = &fstest.MapFile{}
		}
		got := strings.Join(secretWarnings(files), "\n")
		if want == "" && got != "" || want != "" && !(strings.Contains(got, want) && strings.Contains(got, ".pytasksignore")) {
			t.Errorf("%s: got %q, want %q", names, got, want)
		}
	}
}
