package userpython

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFind(t *testing.T) {
	home := t.TempDir()
	for _, name := range strings.Fields("system/bin/python3 active/bin/python3 conda/bin/python3 .venv/bin/python3 " +
		"top/.venv/bin/python3 top/pyproject.toml top/member/pyproject.toml top/member/a.py loose/a.py") {
		path := filepath.Join(home, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	type env = map[string]string
	both := env{"VIRTUAL_ENV": home + "/active", "CONDA_PREFIX": home + "/conda"}
	for _, c := range []struct {
		source, first string
		env           env
		want          string
	}{
		{"top/member/a.py", "system", nil, "top/.venv"},
		{"loose/a.py", "system", nil, "system"},
		{"top", "active", both, "active"},
		{"top", "conda", both, "conda"},
		{"top", "conda", env{"CONDA_PREFIX": home + "/conda", "CONDA_DEFAULT_ENV": "base"}, "top/.venv"},
		{"top", "system", env{"UV_PROJECT_ENVIRONMENT": "../active"}, "active"},
	} {
		t.Setenv("PATH", filepath.Join(home, c.first, "bin"))
		got := Find(filepath.Join(home, c.source), func(name string) string { return c.env[name] })
		if want := filepath.Join(home, c.want, "bin/python3"); got.Path != want {
			t.Errorf("%v: got %s, want %s", c, got, want)
		}
	}
}
