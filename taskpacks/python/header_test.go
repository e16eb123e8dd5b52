package python

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

var headers = []struct{ source, problem string }{ // without a problem, the script depends on numpy
	{source: "\ufeff# /// script\r\n# dependencies = ['numpy'] # fast\r\n#\r\n# ///\r\n"},
	{source: "# coding: latin-1\r# /// script\r# dependencies = ['numpy'] # K\xf6ln\r# ///"},
	{source: "# /// script\n# note = '''\n# ///\n# '''\n# dependencies = ['numpy']\n# ///\n# more\n# ///\n"},
	{source: "\n# /// script\n# a = 1\n# dependencies = numpy\n# ///\n", problem: "s.py: line 4: "},
	{source: "# /// script\n#\n# dependencies = 'numpy'\n# ///\n", problem: "s.py: line 3: "},
}

func TestHeaderAsPeopleSaveIt(t *testing.T) {
	file := filepath.Join(t.TempDir(), "s.py")
	for _, tt := range headers {
		if err := os.WriteFile(file, []byte(tt.source), 0o600); err != nil {
			t.Fatal(err)
		}
		m, err := readMetadata(file, false)
		if tt.problem == "" && !slices.Equal(m.Dependencies, []string{"numpy"}) ||
			tt.problem != "" && (err == nil || !strings.HasPrefix(err.Error(), tt.problem)) {
			t.Errorf("%q: got %+v, %v, want numpy or the error %q", tt.source, m, err, tt.problem)
		}
	}
}

func TestRequirementsInUTF16(t *testing.T) {
	file := filepath.Join(t.TempDir(), requirementsFile)
	if err := os.WriteFile(file, []byte("\xff\xfe#\x00\r\x00\n\x00s\x00i\x00x\x00\r\x00\n\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := requirements(file); err != nil || !slices.Equal(got, []string{"six"}) {
		t.Errorf("got %q, %v, want six", got, err)
	}
}

// FuzzHeader checks that every error has a line.
func FuzzHeader(f *testing.F) {
	for _, tt := range headers {
		f.Add(tt.source)
	}
	f.Fuzz(func(t *testing.T, source string) {
		if _, err := parseMetadata(source, false); err != nil && !strings.HasPrefix(err.Error(), "line ") {
			t.Errorf("%q: got %v, want a line", source, err)
		}
	})
}
