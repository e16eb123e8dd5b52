package environments

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/ports"
)

var nodesHaveTorch = flag.Bool("models.torch", false, "the nodes of TestRealModels have PyTorch, which saves 40 GB of disk")

var sentBytes = regexp.MustCompile(`(?m)^pytasks_blob_sent_bytes_total (\S+)`)

// TestRealModels runs MiniLM, ResNet-18 and Whisper-tiny twice on three nodes without Python. Each node must get the weights
// once, and give the answers of the laptop. Each case has another user, and so begins with empty caches.
func TestRealModels(t *testing.T) {
	harness.LeaveToTestAll(t)
	torch, environment, hubs := libraries.Program("pytorch", "python3"), "local", ports.Free(t, 3)
	var nodes harness.Cluster
	for i, hub := range hubs {
		p := harness.NewProcess(t, fmt.Sprint("n", i), "--cpus", "2", "--label", fmt.Sprint("n=", i), "--bootstrap-expect", "3",
			"--task-env", "HF_ENDPOINT=http://"+hub, "--pack-timeout", "1h")
		if nodes = append(nodes, p); *nodesHaveTorch {
			p.Flags, environment = append(p.Flags, "--python", torch), "nodes"
		} else {
			p.Env = append(append(p.Env, withoutPython(t)...), "PIP_NO_INDEX=1")
		}
	}
	for _, p := range nodes {
		p.Flags = append(nodes.JoinFlags(), p.Flags...)
		p.Start()
	}
	nodes.WaitReady()
	source, err := os.ReadFile("testdata/three_models.py")
	must(t, err)
	l, cache := newLaptop(t, python, nodes...), filepath.Join(filepath.Dir(torch), "../../models")
	l.env = append(l.env, "OMP_NUM_THREADS=1", "PYTHONPYCACHEPREFIX=", "HF_HOME="+cache, "VIRTUAL_ENV="+filepath.Dir(filepath.Dir(torch)))
	l.write(l.home, files{"three.py": string(source), "warm.py": fmt.Sprintf("import pytasks, torch\nif __name__ == '__main__':\n"+
		"    for n in '012': pytasks.Executor(where={'n': n}, environment=%q).submit(abs, 1).result()\n", environment)})
	want, _ := l.sh(true, torch+" three.py") // downloads the models the first time
	models, weights := map[string]string{}, 0.0
	for _, name := range []string{"sentence-transformers/all-MiniLM-L6-v2", "timm/resnet18.a1_in1k", "openai/whisper-tiny"} {
		folder := cache + "/hub/models--" + strings.ReplaceAll(name, "/", "--")
		commit, err := os.ReadFile(folder + "/refs/main")
		must(t, err)
		models[name] = folder + "/snapshots/" + string(commit)
		info, err := os.Stat(models[name] + "/model.safetensors")
		must(t, err)
		weights += float64(info.Size())
	}
	if !*nodesHaveTorch {
		l.sh(true, torch+" warm.py") // so that the counts below are those of the models
	}
	// between returns how often the nodes have sent the weights to each other.
	between := func() (times float64) {
		for _, p := range nodes {
			sent, _ := strconv.ParseFloat(string(sentBytes.FindSubmatch(p.Request(200, "GET", "/metrics", "").Body)[1]), 64)
			times += sent / weights
		}
		return times
	}

	isStored := false
	for i, c := range []struct {
		name      string
		hub       map[string]string // nil means that nothing listens
		laptop    string
		workers   int
		downloads int // by each node
	}{
		{name: "without a hub", laptop: cache, workers: 1},
		{name: "with a hub", hub: models, laptop: cache, workers: 1},
		{name: "private", hub: map[string]string{}, laptop: cache, workers: 1},
		{name: "only on the hub", hub: models, laptop: l.home + "/empty", workers: 2, downloads: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			nodes.ReportTo(t)
			var started []*hub
			for _, addr := range hubs {
				if c.hub != nil {
					started = append(started, startHubAt(t, addr, c.hub))
				}
			}
			user, l := fmt.Sprint("user", i), &laptop{t: t, home: l.home, env: l.env}
			password := nodes[0].CLI("user", "add", user, "--scopes", "tasks:write,packs:write")
			l.write(l.home, files{user + "/three.py": string(source) + "# " + user + "\n"})
			run := fmt.Sprintf("cd %s; HF_HOME=%s PYTASKS_TOKEN=%s %s three.py %d %s",
				user, c.laptop, nodes[0].Login(user, strings.TrimSpace(password)), torch, c.workers, environment)

			before, copies := between(), 0.0
			stderr := l.prints(run, want)
			if got := strings.Count(stderr, "sending your models to"); got != 1-c.downloads {
				t.Errorf("the laptop has sent its models %d times, want %d:\n%s", got, 1-c.downloads, stderr)
			}
			if stderr := l.prints(run, want); strings.Contains(stderr, "sending") {
				t.Errorf("the second run has sent something:\n%s", stderr)
			}
			if c.downloads == 0 && !isStored { // the laptop sends to one node; later, all have the same files already
				copies, isStored = 2, true
			}
			got := between() - before
			if t.Logf("%.3f transfers between nodes; %s", got, stderr); got < copies || got > copies+0.1 {
				t.Errorf("nodes have sent each other the weights %.2f times, want %.0f", got, copies)
			}
			for _, h := range started {
				for name := range models {
					h.wantDownloads(t, name+"/model.safetensors", c.downloads)
				}
			}
		})
	}
}
