package python

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestReadMetadata(t *testing.T) {
	for _, tt := range []struct {
		source string
		want   []string
		python string
		err    string
	}{
		{"import os\n", nil, "", ""},
		{"#!/usr/bin/env python3\n# /// script\n# requires-python = \">=3.9\"\n# dependencies = [\n#   \"a>1\",  # why\n#   'b',\n# ]\n#\n# [tool.x]\n# y = 1\n# ///\n",
			[]string{"a>1", "b"}, ">=3.9", ""},
		{"# /// script\r\n# dependencies = [\"a\"]\r\n# ///\r\nimport a\r\n", []string{"a"}, "", ""},
		{"# /// script\n# dependencies = [\"a\"]\nimport a\n", nil, "", ""}, // it has no end
		{"# /// other\n# dependencies = [\"a\"]\n# ///\n", nil, "", ""},
		{"# /// script\n# dependencies = a\n# ///\n", nil, "", "sim.py: line 2: the block that begins with # /// script is not valid"},
		{"# /// script\n# x = 1\n# ///\n\n# /// script\n# x = 1\n# ///\n", nil, "", "two blocks"},
	} {
		dir := folder(t, "sim", map[string]string{"sim.py": tt.source})
		m, err := readMetadata(filepath.Join(dir, "sim.py"))
		if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%q: got the error %v, want %q", tt.source, err, tt.err)
		}
		if err == nil && (!slices.Equal(m.Dependencies, tt.want) || m.RequiresPython != tt.python) {
			t.Errorf("%q: got %+v, want %q and %q", tt.source, m, tt.want, tt.python)
		}
	}
}

func TestRequiresPython(t *testing.T) {
	for clauses, want := range map[string]bool{
		"": true, ">=3.8": true, ">=3.11, <3.12": true, ">=3.11.7": true, ">3.11.7": false, "<3.11": false, "<=3.11": false,
		"==3.11.*": true, "==3.10.*": false, "==3.11": false, "==3.11.7": true, "!=3.11.*": false, "!=3.12.*": true,
		"~=3.8": true, "~=3.11.2": true, "~=3.10.2": false, "~=2.7": false, ">=3,<4": true,
	} {
		if got, err := matches("3.11.7", clauses); err != nil || got != want {
			t.Errorf("%q allows Python 3.11.7: got %v, %v; want %v", clauses, got, err, want)
		}
	}
	if _, err := matches("3.11.7", "3.11"); err == nil {
		t.Error("a version without an operator is accepted")
	}
}
