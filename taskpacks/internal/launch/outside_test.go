package launch

import (
	"testing"
)

func TestLostName(t *testing.T) {
	const missing, exists = false, true
	for _, tt := range []struct {
		folder, file string
		hasParent    bool
		want         string
	}{
		{"/home/ann/p", "/home/ann/results/a", missing, "/home/ann/results/a"},
		{"/home/ann/p", "/node/tree/home/ann/a", exists, "/home/ann/a"},
		{"/home/ann/p", "/scratch/a", exists, "/scratch/a"},
		{"/home/ann/p", "/node/home/plots/a", missing, "~/plots/a"},
		{"/home/ann/p", "/node/home/a", exists, ""}, // it may be gone when the call ends
		{"/home/ann/p", "/node/home/.config/a", missing, ""},
		{"/home/ann/p", "/home/ann/.cache/a", missing, ""},
		{"/home/ann/p", "/opt/lib/__pycache__/a", missing, ""},
		{"/home/ann/p", "/data/a", exists, ""},
		{"/home/ann/p", "/database/a", exists, "/database/a"},
		{"/home/ann/p", "/var/cache/fontconfig/a", exists, ""},
		{"/home/ann/.work/p", "/home/ann/.work/a", exists, "/home/ann/.work/a"},
		{"/usr/src/app", "/usr/src/out/a", missing, "/usr/src/out/a"},
		{"/tmp/ann/p", "/tmp/ann/a", exists, "/tmp/ann/a"},
		{"/tmp/ann/p", "/tmp/a", exists, ""},
		{"/var/tmp/ann/p", "/var/tmp/a", exists, ""},
	} {
		o := outsideWrites{
			home: "/node/home", own: []string{"/node/home", "/node/tree", ""}, hasSandbox: true,
			shared: func() []string { return []string{"/data"} },
		}
		if got := o.lostName("/node/tree", tt.folder, tt.file, tt.hasParent); got != tt.want {
			t.Errorf("%s from %s: got %q, want %q", tt.file, tt.folder, got, tt.want)
		}
	}
}
