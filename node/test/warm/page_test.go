package warm

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/manual"
)

// TestModelsPage runs the guide with real models, which it downloads. Its node has mock GPUs.
func TestModelsPage(t *testing.T) {
	harness.LeaveToTestAll(t)
	page, err := os.ReadFile(filepath.Join(harness.Repository(t), "docs/guide/models.md"))
	if err != nil {
		t.Fatal(err)
	}
	blocks, err := manual.Parse(string(page))
	if err != nil || len(blocks) == 0 {
		t.Fatalf("got %d blocks, %v", len(blocks), err)
	}
	python := libraries.Program("pytorch", "python3")
	node := harness.NewProcess(t, "n1", "--python", python, "--cpus", "2", "--gpus", "2", "--bootstrap-expect", "1")
	node.Env = append(node.Env, "PATH="+harness.NewMockGPUs(t).Path())
	for _, variable := range os.Environ() { // how this machine reaches the hub
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "HF_HUB_") || name == "SSL_CERT_FILE" {
			node.Flags = append(node.Flags, "--task-env", name)
		}
	}
	node.Start()
	harness.Cluster{node}.WaitReady()
	dir, hydraFix := t.TempDir(), filepath.Join(harness.Repository(t), "node/test/sweeps/testdata/site")
	env := append(os.Environ(), "PYTASKS_ADDR="+node.URL, "PYTHONPATH="+node.InstallClient()+":"+hydraFix,
		"PATH="+filepath.Dir(python)+":"+os.Getenv("PATH"), "HF_HOME="+t.TempDir(), "PYTHONDONTWRITEBYTECODE=1")
	for _, block := range blocks {
		if block.File != "" {
			if err := os.WriteFile(filepath.Join(dir, block.File), []byte(block.Text), 0o600); err != nil {
				t.Fatal(err)
			}
			continue
		}
		var stderr bytes.Buffer
		cmd := exec.CommandContext(t.Context(), "bash", "-ec", block.Text)
		cmd.Dir, cmd.Env, cmd.Stderr = dir, env, &stderr
		out, err := cmd.Output()
		isShown := block.Output == "" || manual.Shows(block.Output, string(out))
		if err != nil || !isShown || strings.Contains(stderr.String(), "Warning: ") {
			t.Errorf("%sprinted %s%s%v\nwant %s", block.Text, out, &stderr, err, block.Output)
		}
	}
	var list wire.TaskList
	if err := node.GetJSON("/task", &list); err != nil || len(list.Items) == 0 {
		t.Fatalf("got the tasks %v, %v", list, err)
	}
	for _, task := range list.Items {
		if log := node.CLI("task", "logs", task.ID); strings.Contains(log, "cannot take this call") {
			t.Errorf("a kept worker could not take a call:\n%s", log)
		}
	}
}
