package python

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/taskpacks"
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
		m, err := readMetadata(filepath.Join(dir, "sim.py"), false)
		if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%q: got the error %v, want %q", tt.source, err, tt.err)
		}
		if err == nil && (!slices.Equal(m.Dependencies, tt.want) || m.RequiresPython != tt.python) {
			t.Errorf("%q: got %+v, want %q and %q", tt.source, m, tt.want, tt.python)
		}
	}
}

func TestApplyMetadata(t *testing.T) {
	const needsA = "# dependencies = ['a']\n"
	for _, tt := range []struct{ header, err string }{
		{header: "# requires-python = '>=3.9.0rc1,'\n"},
		{header: "# requires-python = '>=3.12'\n", err: "sim.py requires Python >=3.12, and this node has 3.11.7"},
		{header: "# requires-python = '3.11'\n", err: `sim.py: requires-python "3.11": use versions such as`},
		{header: needsA + "# [tool.other]\n# x = 1\n"},
		{header: needsA + "# [[tool.uv.index]]\n# url = 'http://127.0.0.1/'\n"}, // an installed script keeps loading
	} {
		dir := folder(t, "sim", map[string]string{"sim.py": "# /// script\n" + tt.header + "# ///\n"})
		err := applyMetadata(&Options{Dir: dir, Manifest: &taskpacks.Manifest{Script: "sim.py"}},
			interpreter{Version: "3.11.7"})
		if (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%q: got %v, want %q", tt.header, err, tt.err)
		}
	}
}
