package folders

import (
	"bufio"
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

var (
	firstSeed = flag.Int("folders.seed", 1, "the first seed")
	seedCount = flag.Int("folders.seeds", 0, "how many seeds each test tries; 0 means 1 with -short, and otherwise 5")
	only      = flag.String("folders.only", "", "run only the tests in check.py that have this in their names")
)

func TestMain(m *testing.M) { harness.Main(m) }

// run runs classes of testdata/check.py. That asks for a fault with a line such as "kill 0", and gets a line back.
func (c *cluster) run(t *testing.T, env []string, classes ...string) {
	t.Helper()
	c.start(t)
	var addrs, dirs []string
	for _, p := range c.nodes {
		addrs, dirs = append(addrs, p.URL), append(dirs, p.DataDir())
	}
	seeds := 5
	if testing.Short() {
		seeds = 1
	}
	args := append([]string{"-B", "check.py", "-v", "-k", *only}, classes...)
	if strings.HasSuffix(classes[0], ".py") { // another file has them
		args = append([]string{"-B", classes[0], "-v", "-k", *only}, classes[1:]...)
	}
	cmd := exec.CommandContext(t.Context(), libraries.Caller("python3"), args...)
	cmd.Dir = "testdata"
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+strings.Join(addrs, ","), "DATA_DIRS="+strings.Join(dirs, ","),
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"), "MACHINE="+c.traits(),
		"PROGRAM="+harness.Program(t),
		fmt.Sprint("FIRST_SEED=", *firstSeed), fmt.Sprint("SEEDS=", cmp.Or(*seedCount, seeds)))
	env = append(env, "PYTASKS_TOKEN="+c.nodes[0].Login(config.FirstUser, c.nodes.AdminPassword()))
	var report bytes.Buffer
	cmd.Env, cmd.Stderr = append(cmd.Env, env...), &report
	answers, inErr := cmd.StdinPipe()
	requests, outErr := cmd.StdoutPipe()
	check(t, inErr, outErr, cmd.Start())
	for lines := bufio.NewScanner(requests); lines.Scan(); fmt.Fprintln(answers) {
		var number int
		if _, err := fmt.Sscanf(lines.Text(), "kill %d", &number); err == nil {
			c.nodes[number].Kill()
		} else if lines.Text() == "start" {
			c.start(t)
		} else {
			t.Fatalf("got the request %q, want kill or start", lines.Text())
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Fatalf("%v\n%s", err, &report)
	}
	t.Log(&report)
}

func TestRandom(t *testing.T) {
	for _, m := range machines(t, root, user, translated, blindRoot, blindUser, blindTranslated) {
		t.Run(m.Name, func(t *testing.T) {
			if m != translated {
				harness.SkipIfShort(t)
			}
			if m == user || m == blindRoot || m == blindTranslated {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			m.newCluster(t, 1).run(t, nil, "Random")
		})
	}
}

func TestStories(t *testing.T) {
	for _, m := range machines(t, user, root, blindTranslated) {
		t.Run(m.Name, func(t *testing.T) {
			if harness.SkipIfShort(t); m != user {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			m.newCluster(t, 1).run(t, nil, "Attempts", "Oddities", "Safety")
		})
	}
}

func TestKilledProgram(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	user.orChosen(t).newCluster(t, 1).run(t, nil, "KilledProgram")
}

func TestReads(t *testing.T) {
	for _, m := range machines(t, user, root, translated, blindUser) {
		t.Run(m.Name, func(t *testing.T) {
			if harness.SkipIfShort(t); m != user {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			c := m.newCluster(t, 1)
			c.nodes[0].Env = append(c.nodes[0].Env, "GOMAXPROCS=1") // then a worker that waits before its exec stops the node
			c.run(t, nil, "reads.py")
		})
	}
}

// TestCacheWithoutWatching: a node that cannot watch uses its cache only if its sandbox hides all files.
func TestCacheWithoutWatching(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	blindUser.newCluster(t, 1).run(t, []string{"RUNS=1"}, "cached.py", "Cached")
	blindUser.newCluster(t, 1, "--task-read", openFolder(t)).run(t, []string{"RUNS=2"}, "cached.py", "Cached")
	blindUser.newCluster(t, 1, "--isolation", "off").run(t, []string{"RUNS=2"}, "cached.py", "Cached")
}

// TestCacheWithSubtasks: a task on a node that hides its files may still depend on those of another one.
func TestCacheWithSubtasks(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	for runs, flags := range map[string][]string{"1": nil, "2": {"--task-read", openFolder(t)}} {
		t.Run(runs, func(t *testing.T) {
			c := user.newCluster(t, 2)
			c.nodes[0].Flags = append(c.nodes[0].Flags, "--label", "place=closed")
			c.nodes[1].Flags = append(c.nodes[1].Flags, flags...)
			c.run(t, []string{"RUNS=" + runs}, "cached.py", "Subtasks")
		})
	}
}

func TestSubmit(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	user.orChosen(t).newCluster(t, 1, "--cpus", "1").run(t, nil, "submitted.py", "Programs")
}

func TestRestartedProgram(t *testing.T) {
	for _, m := range machines(t, translated, root, blindUser) {
		t.Run(m.Name, func(t *testing.T) {
			if harness.SkipIfShort(t); m != translated {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			c := m.newCluster(t, 1)
			c.run(t, nil, "submitted.py", "Restarts")
			c.run(t, nil, "unfinished.py", "Unfinished")
		})
	}
}

func TestExperiments(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	user.orChosen(t).newCluster(t, 3).run(t, nil, "experiments.py", "Live", "Chains", "Lists")
}

func TestChainsOnEachMachine(t *testing.T) {
	harness.LeaveToTestAll(t)
	for _, m := range machines(t, translated, root, blindUser) {
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			chains := "Chains"
			if m.IsBlind { // it cannot tell appends from other writes, so it refuses to join them
				chains += ".test_a_fetched_chain_and_an_edit"
			}
			m.newCluster(t, 1).run(t, nil, "experiments.py", chains, "ChainRestarts")
		})
	}
}

func TestRestartedNode(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	tests := "RestartedNode"
	if testing.Short() { // TestKilledNodes has a kill in the middle of a stage
		tests += ".test_it_keeps_the_folder_and_mends_it"
	}
	user.orChosen(t).newCluster(t, 1).run(t, nil, tests)
}

func TestKilledNodes(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	user.orChosen(t).newCluster(t, 3).run(t, nil, "KilledNodes")
}

func TestFullDisks(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	c, callerDisk := root.orChosen(t).newCluster(t, 1, "--min-free-disk", "16MiB"), t.TempDir()
	mountSmallDisk(t, callerDisk, 32)
	mountSmallDisk(t, c.nodes[0].DataDir(), 256)
	c.run(t, []string{"SMALL_DISK=" + callerDisk}, "FullDisks")
}
