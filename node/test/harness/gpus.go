package harness

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// smi answers the queries of nvidia-smi in the format of NVIDIA's manual: the asked fields in their order, separated
// by a comma and a space. For an unknown field or format, it exits with 2. Its data is in files with a header.
const smi = `#!/bin/sh
[ "$*" != "--query -u -x" ] || exec echo '<nvidia_smi_log><cuda_version>12.4</cuda_version></nvidia_smi_log>'
[ "$2" = --format=csv,noheader,nounits ] || exit 2
query=${1#--query-}
exec awk -F '|' -v asked="${query#*=}" '
NR == 1 {
	for (i = 1; i <= NF; i++) column[$i] = i
	for (i = n = split(asked, fields, ","); i > 0; i--)
		if (!(fields[i] in column)) { print "Field \"" fields[i] "\" is not a valid field to query."; exit 2 }
	next
}
{ for (i = 1; i <= n; i++) printf "%s%s", $column[fields[i]], i < n ? ", " : "\n" }' "${0%/*}/${query%%=*}"
`

// MockGPUs is a mock of nvidia-smi with two cards. The first is 60 % busy and has 300 MiB in use. The second does not
// know how busy it is, like a card with MIG.
type MockGPUs struct {
	t   *testing.T
	dir string
}

// NewMockGPUs returns cards on which no process computes.
func NewMockGPUs(t *testing.T) *MockGPUs {
	m := &MockGPUs{t, t.TempDir()}
	m.write("nvidia-smi", smi)
	m.SetMode("Default")
	m.Use(nil)
	return m
}

// Path returns a value of PATH with the mock.
func (m *MockGPUs) Path() string { return m.dir + ":" + os.Getenv("PATH") }

// SetMode sets the compute mode of both cards.
func (m *MockGPUs) SetMode(mode string) {
	m.write("gpu", "index|uuid|utilization.gpu|memory.used|memory.total|compute_mode\n"+
		"0|GPU-a0|60|300|24576|"+mode+"\n1|GPU-a1|[N/A]|4|24576|"+mode+"\n")
}

// Use sets the processes that hold a model. cards has the card of each process id.
func (m *MockGPUs) Use(cards map[int]int) {
	text := "gpu_uuid|pid|used_memory\nGPU-a0|1|54\n" // a file manager
	for pid, card := range cards {
		text += fmt.Sprintf("GPU-a%d|%d|2000\n", card, pid)
	}
	m.write("compute-apps", text)
}

func (m *MockGPUs) write(name, text string) {
	m.t.Helper()
	path := filepath.Join(m.dir, name)
	if err := os.WriteFile(path+".new", []byte(text), 0o755); err != nil {
		m.t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		m.t.Fatal(err)
	}
}
