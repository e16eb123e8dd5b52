package deploy

import (
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// find returns what the group of a regular expression matches in a file of the repository.
func find(t *testing.T, file, pattern string) string {
	t.Helper()
	text, err := os.ReadFile("../../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	found := regexp.MustCompile("(?m)" + pattern).FindSubmatch(text)
	if found == nil {
		t.Fatalf("%s has nothing that matches %s", file, pattern)
	}
	return string(found[1])
}

// TestUnitForOldSystemd checks that the unit uses no specifier that systemd 247 lacks. systemd
// ignores the whole line then, and only that version's systemd-analyze would notice.
func TestUnitForOldSystemd(t *testing.T) {
	unit := find(t, "deploy/pytasks.service", `(?s)(.*)`)
	for _, line := range regexp.MustCompile(`(?m)^[^#\n].*%[AdDMqyY].*`).FindAllString(unit, -1) {
		t.Errorf("systemd 247 ignores %s", line)
	}
}

// TestReleaseUsesNewestGo checks that releases are built with the newest patch release of the Go in
// go.mod.
func TestReleaseUsesNewestGo(t *testing.T) {
	const workflow = ".github/workflows/release.yml"
	got := find(t, workflow, `^ *go-version: (\S+)`) + " " + find(t, workflow, `^ *check-latest: (\S+)`)
	if want := find(t, "go.mod", `^go (\d+\.\d+)`) + ".x true"; got != want {
		t.Errorf("go-version and check-latest are %q, want %q", got, want)
	}
}

// TestPodMemory checks that the node and as many tasks as it runs at once fit into the pod's memory.
func TestPodMemory(t *testing.T) {
	number := func(pattern string) int {
		n, _ := strconv.Atoi(find(t, "deploy/kubernetes.yaml", strings.Replace(pattern, "#", `(\d+)`, 1)))
		return n
	}
	tasks := number(`PYTASKS_CPUS, value: "#"`) * number(`PYTASKS_TASK_MAX_MEMORY, value: #MiB`)
	node, limit := number(`requests: .*memory: #Mi`), number(`limits: .*memory: #Gi`)<<10
	if tasks+node > limit {
		t.Errorf("tasks may use %d MiB and the node %d MiB, but the pod has %d MiB", tasks, node, limit)
	}
}
