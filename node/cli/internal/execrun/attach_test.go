package execrun

import (
	"strings"
	"testing"

	"pytasks/httpapi/wire"
)

func TestOutputAcrossRestarts(t *testing.T) {
	for printed, want := range map[string]string{ // R is a restart, C a checkpoint, and ! the line about a difference
		"a\nb\n R a \nb\nc\n":           "a\nb\nc\n",
		"a\nb\n R a\n R a\nb\nc\n":      "a\nb\nc\n",
		"a\n C b\n R b\nc\n":            "a\nb\nc\n",
		"a\nb\n R a\n C R b\nc\n":       "a\nb\nc\n",
		"a\ntook1\n R a\ntook 2\nend\n": "a\ntook1\n!took2\nend\n",
		"a\nb\n R a\n":                  "a\nb\n!",
	} {
		var got strings.Builder
		v := &viewer{stdout: &got, run: &run{Config: &Config{Say: func(line string) {
			got.WriteString(strings.Repeat("!", strings.Count(line, "differs")))
		}}}}
		var out wire.Output
		for text := range strings.SplitSeq(printed, " ") {
			stream, ok := map[string]string{"R": wire.OutputRestart, "C": wire.OutputCheckpoint}[text]
			if !ok {
				stream = wire.OutputStdout
			}
			out.Parts = append(out.Parts, wire.OutputPart{Stream: stream, Data: []byte(text)})
		}
		if v.show(&out) != nil || v.flush() != nil || got.String() != want {
			t.Errorf("%q: got %q, want %q", printed, &got, want)
		}
	}
}
