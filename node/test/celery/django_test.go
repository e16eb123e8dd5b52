package celery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

const cpusOfNode = 2

// shop is the Django project in testdata, with its database, its web server and the cluster that runs its tasks.
type shop struct {
	t     *testing.T
	dir   string
	db    *postgres
	nodes harness.Cluster
	url   string // of the web server

	orders []string // the ids of all orders that were committed
	total  int      // the sum of their amounts
}

// TestDjangoProject runs a project in which only the import of pytasks.celery and pyproject.toml mention pytasks.
// Each step continues with the state that the previous one has left.
func TestDjangoProject(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	flags := pythonFlags(t, "celery", "django")
	s := &shop{t: t, dir: copyProject(t, "shop"), db: startPostgres(t)}
	env := []string{"SECRET_KEY=not-so-secret", "DATABASE_PORT=" + s.db.port, "BROKER_URL=pytasks://"}

	t.Run("its unit tests need no cluster", func(t *testing.T) {
		out := run(t, pythonCommand(t, s.dir, append([]string{"EAGER=1"}, env...), "manage.py", "test"))
		harness.CheckContains(t, out, "Ran 5 tests", "OK")
	})

	run(t, pythonCommand(t, s.dir, env, "manage.py", "migrate", "--run-syncdb"))
	s.nodes = harness.StartCluster(t, 3, append(flags, "--cpus", strconv.Itoa(cpusOfNode))...)
	for _, variable := range env {
		name, value, _ := strings.Cut(variable, "=")
		set := exec.Command(harness.Program(t), "env", "set", name, "--pack", "shop", "--addr", s.nodes[0].URL)
		set.Stdin = strings.NewReader(value)
		run(t, set)
	}
	harness.CheckContains(t, s.install(), "worker_prefetch_multiplier has no effect")
	s.serve(env)

	for _, step := range []struct {
		name string
		run  func()
	}{
		{"on_commit", s.onCommit},
		{"a chord", func() { s.checkReport(s.ask("report").Text) }},
		{"a periodic task", func() { s.waitForNote("stock", "Hello main") }},
		{"a restart of the database", s.restartDatabase},
		{"a new release", s.newRelease},
		{"a killed leader", s.killLeader},
		{"a node that dies with tasks that it has not started", s.killFrozenNode},
	} {
		ok := t.Run(step.name, func(sub *testing.T) {
			s.t, s.db.t = sub, sub
			s.nodes.ReportTo(sub)
			step.run()
		})
		if !ok {
			return
		}
	}
}

func (s *shop) onCommit() {
	s.ask("order/0") // which is rolled back
	s.placeOrders(5)
	s.checkReceipts()
}

// restartDatabase breaks the connections that the workers have used. The tasks have no retries.
func (s *shop) restartDatabase() {
	s.db.stop()
	s.db.start()
	s.placeOrders(12)
	s.checkReceipts()
}

func (s *shop) newRelease() {
	const remind = "shop.orders.tasks.remind"
	s.nodes[0].CLI("limit", "pause", remind) // so that it is still waiting, however long the install takes
	delayed := s.ask("remind/Ann").Text

	file := filepath.Join(s.dir, "orders/tasks.py")
	code, err := os.ReadFile(file)
	if err == nil {
		err = os.WriteFile(file, bytes.Replace(code, []byte(`"Hello"`), []byte(`"Welcome"`), 1), 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	s.install()
	s.nodes[0].CLI("limit", "resume", remind)
	if got := s.ask("result/" + delayed).Text; got != "Welcome, Ann" {
		s.t.Errorf("the delayed task returned %q, want the greeting of the new release", got)
	}
	s.waitForNote("stock", "Welcome main")
}

// killLeader kills the leader while all CPUs run tasks with acks_late, and other tasks and a chord wait.
func (s *shop) killLeader() {
	s.ask("warehouse/stop")
	packed := slices.Clone(s.orders[:len(s.nodes)*cpusOfNode])
	for _, order := range packed {
		s.waitStarted(s.ask("pack/" + order).Text)
	}
	s.placeOrders(5)
	report, total := s.ask("report").Text, s.total

	leader := s.nodes.Leader()
	leader.Kill()
	s.placeOrders(5) // during the election
	s.ask("warehouse/start")

	if got := s.ask("result/" + report).Text; got != strconv.Itoa(total) {
		s.t.Errorf("the chord returned %s, want %d", got, total)
	}
	s.checkReceipts()
	s.waitForList("packed", packed)
	before := len(s.ask("notes/stock").List)
	harness.Eventually(s.t, patience, "the periodic task runs again", func() error {
		if got := len(s.ask("notes/stock").List); got == before {
			return fmt.Errorf("it has run %d times", got)
		}
		return nil
	})
	leader.Start()
	leader.WaitReady()
	s.nodes.WaitVoters(3)
}

// killFrozenNode checks both halves of Celery's default: a task that has started never runs twice, and one that has
// not started is not lost.
func (s *shop) killFrozenNode() {
	leader := s.nodes.Leader()
	leader.CLI("schedule", "pause", "shop.count-the-stock")
	s.ask("warehouse/stop")
	var calls []string
	victim := leader
	for victim == leader {
		calls = append(calls, s.ask("courier").Text)
		s.waitForList("notes/courier", slices.Repeat([]string{"called"}, len(calls)))
		name := s.waitStarted(calls[len(calls)-1]).Node
		victim = s.nodes[slices.IndexFunc(s.nodes, func(p *harness.Process) bool { return p.Name == name })]
	}
	started := calls[len(calls)-1]

	victim.Signal(syscall.SIGSTOP) // the leader still gives it a task; the web server may be stuck with it
	s.waitFrozen(victim)
	for len(calls) < len(s.nodes)*cpusOfNode {
		calls = append(calls, leader.Submit(`{"type": "shop.orders.tasks.call_courier", "args": {}}`))
	}
	victim.Kill()
	s.ask("warehouse/start")

	for _, id := range calls {
		if id != started {
			leader.WaitSucceeded(id, patience)
		} else if task := leader.WaitFinished(id, patience); task.Reason != "worker_lost" {
			s.t.Errorf("the task that had started is %s (%s), want it to fail with its node", task.Status, task.Reason)
		}
	}
	s.waitForList("notes/courier", slices.Repeat([]string{"called"}, len(calls)))
}

// waitFrozen waits until all threads of a node have stopped. On a busy machine, some go on for a while after SIGSTOP,
// and could start another task.
func (s *shop) waitFrozen(p *harness.Process) {
	harness.Eventually(s.t, patience, p.Name+" has stopped", func() error {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", p.Cmd.Process.Pid))
		for _, file := range threads {
			if text, err := os.ReadFile(file); err == nil && !bytes.Contains(text, []byte("\nState:\tT")) {
				return fmt.Errorf("%s is not that of a stopped thread", file)
			}
		}
		return nil
	})
}

// install installs the project, and returns what the command has printed.
func (s *shop) install() string {
	out := s.nodes[0].CLI("pack", "install", s.dir)
	s.nodes.WaitPackReady("shop", len(s.nodes))
	return out
}

// serve starts the web server, which runs until the test ends.
func (s *shop) serve(env []string) {
	t := s.t
	// The web server begins with the leader, so that it must move to another node.
	addrs := []string{s.nodes.Leader().URL}
	for _, p := range s.nodes.Without(s.nodes.Leader()) {
		addrs = append(addrs, p.URL)
	}
	s.url = unusedURL(t)
	env = append([]string{"PYTASKS_ADDR=" + strings.Join(addrs, ",")}, env...)
	server := pythonCommand(t, s.dir, env, "manage.py", "runserver", "--noreload", strings.TrimPrefix(s.url, "http://"))
	var log bytes.Buffer
	server.Stdout, server.Stderr = &log, &log
	if err := server.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = server.Wait() // the end of the test has killed it
		if t.Failed() {
			t.Logf("the log of the web server:\n%s", harness.LastLines(log.String(), 60))
		}
	})
	harness.Eventually(t, patience, "the web server answers", func() error {
		_, err := s.try("packed")
		return err
	})
}

// answer is what a view returns.
type answer struct {
	Text string
	List []string
}

func (s *shop) try(path string) (a answer, err error) {
	request, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.url+"/"+path, nil)
	if err != nil {
		return a, err
	}
	request.Close = true // the server has a connection to the database for each of its own
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return a, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return a, fmt.Errorf("POST /%s: %s", path, response.Status)
	}
	err = json.NewDecoder(response.Body).Decode(&a)
	return a, err
}

func (s *shop) ask(path string) answer {
	s.t.Helper()
	a, err := s.try(path)
	if err != nil {
		s.t.Fatal(err)
	}
	return a
}

func (s *shop) placeOrders(n int) {
	s.t.Helper()
	for amount := 1; amount <= n; amount++ {
		s.orders = append(s.orders, s.ask(fmt.Sprint("order/", amount)).Text)
		s.total += amount
	}
}

// checkReceipts checks that each order gets exactly one receipt, and that no other was attempted.
func (s *shop) checkReceipts() {
	s.t.Helper()
	var list struct{ Items []client.Task }
	node := s.nodes.Leader()
	if err := node.GetJSON("/task?limit=1000&type=shop.orders.tasks.send_receipt", &list); err != nil {
		s.t.Fatal(err)
	}
	if len(list.Items) != len(s.orders) {
		s.t.Fatalf("got %d tasks for %d orders", len(list.Items), len(s.orders))
	}
	for _, task := range list.Items {
		node.WaitSucceeded(task.ID, patience)
	}
	s.waitForList("notes/receipt", s.orders)
}

func (s *shop) checkReport(id string) {
	s.t.Helper()
	want := strconv.Itoa(s.total)
	if got := s.ask("result/" + id).Text; got != want {
		s.t.Errorf("the chord returned %s, want %s", got, want)
	}
	s.waitForList("notes/report", []string{want})
}

func (s *shop) waitStarted(id string) (task *client.Task) {
	s.t.Helper()
	harness.Eventually(s.t, patience, "task "+id+" starts", func() (err error) {
		if task, err = s.nodes.Running()[0].Task(id); err == nil && task.Status != "STARTED" {
			err = fmt.Errorf("it is %s", task.Status)
		}
		return err
	})
	return task
}

func (s *shop) waitForNote(kind, text string) {
	s.t.Helper()
	harness.Eventually(s.t, patience, "a task writes "+text, func() error {
		if got := s.ask("notes/" + kind).List; !slices.Contains(got, text) {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

// waitForList waits until a view lists exactly these texts, in any order.
func (s *shop) waitForList(path string, want []string) {
	s.t.Helper()
	want = slices.Sorted(slices.Values(want))
	harness.Eventually(s.t, patience, "/"+path+" is complete", func() error {
		if got := slices.Sorted(slices.Values(s.ask(path).List)); !slices.Equal(got, want) {
			return fmt.Errorf("got %q, want %q", got, want)
		}
		return nil
	})
}
