package executor

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestManyLargeValues: programs finish although their arguments exceed the quota for uploads, and their results
// what the cluster keeps.
func TestManyLargeValues(t *testing.T) {
	harness.SkipIfShort(t)
	nodes := harness.StartCluster(t, 3, "--python", libraries.Python(), "--cpus", "1",
		"--max-user-upload-bytes", "8MiB", "--max-finished-file-bytes", "48MiB")
	run(t, program(t, libraries.Python(), nodes, "large_values.py"))
}

// TestDroppedValueIsSentAgain: a program goes on using a value whose upload has ended to make room, and whose
// tasks are gone.
func TestDroppedValueIsSentAgain(t *testing.T) {
	harness.SkipIfShort(t)
	nodes := harness.StartCluster(t, 1, "--python", libraries.Python(),
		"--max-user-upload-bytes", "8MiB", "--max-finished-file-bytes", "8MiB")
	run(t, program(t, libraries.Python(), nodes, "dropped_value.py"))
}

// TestEphemeralValues runs programs on three voters, a light node and an invited one. They count what each byte costs,
// and take the only copy of values away. They read and change the nodes' folders, which they get in PYTASKS_TEST_NODES.
func TestEphemeralValues(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	flags := func(label string) []string {
		return []string{"--python", libraries.Python(), "--cpus", "2", "--label", "at=" + label}
	}
	voters := harness.StartClusterWith(t, flags("a"), flags("b"), flags("c"))
	voters.WaitVoters(3)
	light := voters.StartTemporary("light", flags("light")...)
	invited := voters.StartInvited("invited", flags("invited")...)
	light.WaitReady()
	var nodes []map[string]string
	for _, p := range append(slices.Clone(voters), light, invited) {
		nodes = append(nodes, map[string]string{"url": p.URL, "dir": p.DataDir()})
	}
	described, err := json.Marshal(nodes)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range []string{"byte_costs.py", "lost_values.py"} {
		t.Run(file, func(t *testing.T) {
			cmd := program(t, libraries.Python(), voters[:1], file, "-v")
			cmd.Env = append(cmd.Env, "PYTASKS_TEST_NODES="+string(described), "XDG_CACHE_HOME="+t.TempDir())
			run(t, cmd)
		})
	}
}

// TestMemoryOfHugeValue sends 2 GB there and back, through a node that passes it on.
func TestMemoryOfHugeValue(t *testing.T) {
	harness.LeaveToTestAll(t)
	flags := []string{"--python", libraries.Python(), "--max-file", "2GiB"}
	nodes := harness.StartClusterWith(t, flags, append(flags, "--label", "at=b"))
	cmd := program(t, libraries.Python(), nodes[:1], "huge_value.py", "-v")
	cmd.Env = append(cmd.Env, fmt.Sprintf("PYTASKS_TEST_PIDS=%d %d", nodes[0].Cmd.Process.Pid, nodes[1].Cmd.Process.Pid))
	run(t, cmd)
}
