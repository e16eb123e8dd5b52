package deploy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/auth"
	"pytasks/node/test/harness"
	"pytasks/node/test/ports"
)

// TestDocker runs the image and compose.yaml on a real Docker engine, with the commands of
// the manual. It starts a node on scratch, one container, three replicas, five, and again
// three with different addresses. In between it kills the leader and checks that the cluster still
// works.
func TestDocker(t *testing.T) {
	e := needEngine(t)
	e.makeBase()
	e.onScratch()
	e.oneContainer(commandsOf(t, deployPage, "One container"))
	e.compose(commandsOf(t, deployPage, "Compose"))
	e.upgrade(commandsOf(t, "docs/operate/upgrades.md", "Compose"))
	e.sh("deploy", "docker compose --profile monitoring config --quiet")
}

// onScratch runs the program in an image that contains nothing else.
func (e *engine) onScratch() {
	image := e.project + ":scratch"
	e.sh(".", fmt.Sprintf("%s build -q -f deploy/Dockerfile --target prebuilt --build-arg BASE=scratch -t %s .",
		e.docker, image))
	if out := e.sh(".", "docker run --rm "+image+" version"); !strings.HasPrefix(out, "pytasks ") {
		e.t.Errorf("version on scratch: %q", out)
	}
	e.sh(".", fmt.Sprintf(`docker run -d --name %s-scratch --health-interval 1s -e PYTASKS_SECRET="$(docker run --rm %s secret new)" %[2]s`, e.project, image))
	node := e.healthy(1)[0]
	e.checkUser(node)
	e.sh(".", "docker rm -f -v "+node.ID)
}

// oneContainer runs the commands of the section about one container, with other names and another
// port.
func (e *engine) oneContainer(commands []string) {
	_, port, _ := strings.Cut(ports.Free(e.t, 1)[0], ":")
	names := strings.NewReplacer("-t pytasks ", "-t "+e.image+" ", "--name pytasks ", "--name "+e.project+" ", ":8080:",
		":"+port+":",
		"-v pytasks:", "-v "+e.project+":", "--rm pytasks ", "--rm "+e.image+" ", "exec pytasks ", "exec "+e.project+" ")
	if len(commands) != 4 {
		e.t.Errorf("found %d commands for one container, want 4: does commandsOf still understand the page?",
			len(commands))
	}
	for _, c := range commands {
		out := e.sh(".", regexp.MustCompile(` pytasks$`).ReplaceAllString(names.Replace(c), " "+e.image))
		if strings.Contains(c, "test.main.add") && out != "3\n" {
			e.t.Errorf("%s: %q, want 3", c, out)
		}
	}
	node := e.running()[0]
	e.checkUser(node)
	e.runTask(node)
	e.sh(".", "docker rm -f "+node.ID)
}

// compose runs the commands of the section about Compose. Between them it checks the cluster, kills
// its leader, and makes all containers change their addresses.
func (e *engine) compose(commands []string) {
	var ids, addrs []string // ids of tasks that must not be lost, addresses of containers
	scaled, down := false, false
	for _, c := range commands {
		if c == "cd deploy" {
			continue
		}
		_, port, _ := strings.Cut(ports.Free(e.t, 1)[0], ":")
		out := e.sh("deploy", strings.ReplaceAll(c, ":8080/", ":"+port+"/"))
		switch {
		case strings.HasSuffix(c, "up -d --wait") && !down:
			for _, node := range e.healthy(3) {
				e.checkUser(node)
				ids, addrs = append(ids, e.runTask(node)), append(addrs, node.addr())
			}
		case strings.Contains(c, "cluster status") && !strings.Contains(out, "Any one node can fail"):
			e.t.Errorf("%s:\n%s", c, out)
		case strings.Contains(c, "test.main.add") && out != "3\n":
			e.t.Errorf("%s: %q, want 3", c, out)
		case strings.Contains(c, "hello.main.average") && !strings.Contains(out, `"mean":3`):
			e.t.Errorf("%s: %q, want a mean of 3", c, out)
		case strings.HasSuffix(c, "node=5"):
			e.killLeader()
			e.checkAllRunTasks(5)
			scaled = true
		case strings.HasSuffix(c, "compose down"):
			e.takeAddresses()
			down = true
		case strings.HasSuffix(c, "up -d --wait") && down:
			for i, node := range e.healthy(3) {
				if slices.Contains(addrs, node.addr()) {
					e.t.Errorf("container %s got an old address again, %s, so this test proves nothing", node.ID,
						node.addr())
				}
				p := &harness.Process{T: e.t, Name: node.ID, URL: node.url()}
				p.Request(http.StatusOK, "GET", "/task/"+ids[i], "")
				e.runTask(node)
			}
		case strings.HasSuffix(c, "task ls") && strings.Count(out, "SUCCESS") < 10:
			e.t.Errorf("%s: %s", c, out)
		}
	}
	if !scaled || !down || len(ids) != 3 || len(commands) < 12 {
		e.t.Errorf("found %d commands for Compose, scaled %v, taken down %v: does commandsOf still understand the page?", len(commands), scaled, down)
	}
}

// upgrade runs the command of the section about upgrades, which replaces one container after
// another.
func (e *engine) upgrade(commands []string) {
	if len(commands) != 1 {
		e.t.Fatalf("found %d commands for upgrades, want 1: does commandsOf still understand the page?", len(commands))
	}
	before := e.healthy(3)
	e.sh("deploy", commands[0])
	for _, node := range e.healthy(3) {
		if slices.ContainsFunc(before, func(c container) bool { return c.ID == node.ID }) {
			e.t.Errorf("container %s was not replaced", node.ID)
		}
		e.runTask(node)
	}
	if slices.Contains(auth.Scopes(), "metrics:read") {
		e.sh("deploy", "docker exec "+e.running()[0].ID+" pytasks user add prometheus --scopes metrics:read")
	}
}

// healthy waits until want containers run and are healthy, and returns them.
func (e *engine) healthy(want int) (nodes []container) {
	e.t.Helper()
	harness.Eventually(e.t, time.Minute, fmt.Sprintf("%d healthy containers", want), func() error {
		nodes = e.running()
		for _, node := range nodes {
			if node.State.Health.Status != "healthy" {
				return fmt.Errorf("%s is %s", node.ID, node.State.Health.Status)
			}
		}
		if len(nodes) != want {
			return fmt.Errorf("%d containers", len(nodes))
		}
		return nil
	})
	return nodes
}

// checkUser checks that the node's process does not run as root and cannot become root.
func (e *engine) checkUser(node container) {
	e.t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.State.Pid))
	if err != nil {
		e.t.Logf("cannot see the process of container %s: %v", node.ID, err)
	} else if !strings.Contains(string(status), "\nUid:\t10001\t10001\t10001\t10001\n") {
		e.t.Errorf("container %s runs as\n%s\nwant 10001", node.ID, status)
	}
	if node.Config.User != "10001:10001" {
		e.t.Errorf("container %s is configured to run as %q, want 10001:10001", node.ID, node.Config.User)
	}
}

// runTask runs a task through the node's published port, and returns its id.
func (e *engine) runTask(node container) string {
	e.t.Helper()
	var task struct{ ID, Status string }
	p := &harness.Process{T: e.t, Name: node.ID, URL: node.url()}
	a := p.Request(http.StatusOK, "POST", "/task?wait=20s", `{"type": "test.main.add", "args": {"x": 1, "y": 2}}`,
		"Idempotency-Key", node.ID)
	if err := json.Unmarshal(a.Body, &task); err != nil || task.Status != "SUCCESS" {
		e.t.Fatalf("a task through %s: %v, %s", node.ID, err, a.Body)
	}
	return task.ID
}

// killLeader kills the leader's container, checks that the other nodes run tasks, and starts it
// again.
func (e *engine) killLeader() {
	nodes := e.healthy(5)
	leader := e.leader(nodes)
	e.sh(".", "docker kill "+leader.ID)
	for _, node := range nodes {
		if node.ID != leader.ID {
			e.sh(".", fmt.Sprintf("docker exec %s pytasks run test.main.add x=1 y=2 --wait", node.ID))
		}
	}
	e.sh(".", "docker start "+leader.ID)
	for _, node := range e.healthy(5) {
		if node.ID == leader.ID {
			e.sh(".", fmt.Sprintf("docker exec %s pytasks run test.main.add x=1 y=2 --wait", node.ID))
		}
	}
}

// leader returns the container of the leader.
func (e *engine) leader(nodes []container) container {
	e.t.Helper()
	var view struct {
		Leader string
		Nodes  []struct{ Name, HTTP string }
	}
	if err := json.Unmarshal([]byte(e.sh(".", "docker exec "+nodes[0].ID+" pytasks node ls --json")),
		&view); err != nil {
		e.t.Fatal(err)
	}
	for _, n := range view.Nodes {
		for _, c := range nodes {
			if n.Name == view.Leader && n.HTTP == "http://"+c.addr()+":8080" {
				return c
			}
		}
	}
	e.t.Fatalf("no container belongs to the leader: %+v", view)
	return container{}
}

// checkAllRunTasks submits tasks until every one of the nodes has run some.
func (e *engine) checkAllRunTasks(nodes int) {
	e.t.Helper()
	ran := map[string]bool{}
	p := &harness.Process{T: e.t, Name: "any node", URL: e.healthy(nodes)[0].url()}
	harness.Eventually(e.t, 30*time.Second, fmt.Sprintf("all %d nodes run tasks", nodes), func() error {
		var batch struct{ IDs []string }
		tasks := strings.Repeat(`{"type": "test.main.sleep", "args": {"seconds": 0.3}},`, 40)
		a := p.Request(http.StatusOK, "POST", "/tasks/batch", `{"tasks": [`+tasks[:len(tasks)-1]+`]}`)
		if err := json.Unmarshal(a.Body, &batch); err != nil {
			e.t.Fatal(err)
		}
		for _, id := range batch.IDs {
			var task struct{ Status, Node string }
			a := p.Request(http.StatusOK, "GET", "/task/"+id+"?wait=20s", "")
			if err := json.Unmarshal(a.Body, &task); err != nil || task.Status != "SUCCESS" {
				e.t.Fatalf("a task of five nodes: %v, %s", err, a.Body)
			}
			ran[task.Node] = true
		}
		if len(ran) != nodes {
			return fmt.Errorf("only %v have run tasks", ran)
		}
		return nil
	})
}

// takeAddresses occupies the network that the containers had, so that they get other addresses.
func (e *engine) takeAddresses() {
	e.t.Helper()
	for i := range 2 { // the engine assigns the first free network, so take one more than was used
		name := fmt.Sprintf("%s-taken-%d", e.project, i)
		if out, err := exec.Command(e.docker, "network", "create", name).CombinedOutput(); err != nil {
			e.t.Fatalf("network: %v\n%s", err, out)
		}
	}
}
