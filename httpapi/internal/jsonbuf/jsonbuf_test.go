package jsonbuf

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestAppendString(t *testing.T) {
	for _, text := range []string{"", "plain", "<a&b>", "q\"b\\s\n\t\x00\x1f\x7f", "ü€😀", strings.Repeat("x\"", 50)} {
		var back string
		if err := json.Unmarshal(String(nil, text), &back); err != nil || back != text {
			t.Errorf("%q: back as %q, %v", text, back, err)
		}
	}
	if got := string(String([]byte("a:"), "x\xffy\xc3")); got != `a:"x\ufffdy\ufffd"` {
		t.Errorf("bad UTF-8: %s", got)
	}
}

func TestAppendSeconds(t *testing.T) {
	for ms, want := range map[int64]string{0: "0", 1: "0.001", 10: "0.01", 100: "0.1", 120: "0.12", 1500: "1.5", 60_000: "60", 1203: "1.203", 1005: "1.005"} {
		if got := string(Seconds(nil, ms)); got != want {
			t.Errorf("%d ms: got %s, want %s", ms, got, want)
		}
	}
}

func TestLabels(t *testing.T) {
	got := Labels([]byte(`"where":`), []string{"zone=eu", `a"b=c=d`})
	if want := `"where":{"zone":"eu","a\"b":"c=d"}`; string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
