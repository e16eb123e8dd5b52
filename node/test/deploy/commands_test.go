package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
)

// beyondDrain is how much time a node needs to stop after its drain timeout, with some reserve.
const beyondDrain = 30 * time.Second

// composeVariables are used by compose.yaml itself and not by nodes.
var composeVariables = []string{"PYTASKS_IMAGE", "PYTASKS_PORTS"}

// referenceVariables are the environment variables of the Python implementation that nodes read.
// WORKER_NAME is missing, because replicas cannot share it.
var referenceVariables = []string{"FRONTEND_URL", "JWT_PRIVATE_PEM", "JWT_PUBLIC_PEM", "USE_JWT_EXPIRE",
	"JWT_EXPIRE_SEC", "pytasks_taskpacks_manager_INSTALL_PACKAGES"}

// TestDeployOptions checks that nodes know all variables in the files of deploy/, and that no file
// kills a node while it drains.
func TestDeployOptions(t *testing.T) {
	known := []string{"PYTASKS_SECRET", "PYTASKS_ADDR", "PYTASKS_TOKEN", "PYTASKS_CONFIG", "PYTASKS_DATA_POOL"}
	for _, o := range config.Options(&config.Config{}) {
		known = append(known, o.Env())
	}
	variable := regexp.MustCompile(`PYTASKS_[A-Z][A-Z_]*[A-Z]`)
	grace := regexp.MustCompile(`(?m)^ *(?:stop_grace_period: |terminationGracePeriodSeconds: |TimeoutStopSec=)([0-9]+)`)
	for file, kills := range map[string]bool{"Dockerfile": false, "compose.yaml": true, "kubernetes.yaml": true,
		"pytasks.service": true, "pytasks.yaml": false, "slurm.sh": false, "../" + deployPage: false} {
		text, err := os.ReadFile(filepath.Join("../../../deploy", file))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range variable.FindAllString(string(text), -1) {
			if !slices.Contains(known, name) && !slices.Contains(composeVariables, name) {
				t.Errorf("%s uses %s, which no node reads", file, name)
			}
		}
		if file == "compose.yaml" {
			for _, name := range referenceVariables {
				if !strings.Contains(string(text), " "+name+": ${"+name+":-}\n") {
					t.Errorf("%s does not pass %s to the nodes", file, name)
				}
			}
		}
		if !kills {
			continue
		}
		found := grace.FindStringSubmatch(string(text))
		if found == nil {
			t.Errorf("%s does not say how long a node has to stop", file)
			continue
		}
		d, err := time.ParseDuration(found[1] + "s")
		want := config.Default().DrainTimeout + beyondDrain
		if file == "kubernetes.yaml" { // the pause before SIGTERM counts, too
			pause, _ := time.ParseDuration(find(t, "deploy/"+file, `preStop:\s+sleep: \{seconds: ([1-9]\d*)\}`) + "s")
			want += pause
		}
		if err != nil || d < want {
			t.Errorf("%s gives a node %s to stop, want %s or more: %v", file, d, want, err)
		}
	}
}

// TestUnit checks deploy/pytasks.service with systemd-analyze: all options are valid, and the node
// has few permissions on its machine.
func TestUnit(t *testing.T) {
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Skip("no systemd-analyze on the PATH")
	}
	text, err := os.ReadFile("../../../deploy/pytasks.service")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	unit := filepath.Join(dir, "pytasks.service")
	analyzeUnit := func(text string) (verify, security string) {
		t.Helper()
		if err := os.WriteFile(unit, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(analyze, "--man=no", "verify", unit).CombinedOutput()
		if err != nil || len(out) > 0 {
			verify = fmt.Sprintf("%v\n%s", err, out)
		}
		if out, err := exec.Command(analyze, "--offline=true", "--no-pager", "--threshold=21", "security",
			unit).CombinedOutput(); err != nil {
			security = fmt.Sprintf("%v\n%s", err, out)
		}
		return verify, security
	}
	program, err := os.Executable() // any existing program will do
	if err != nil {
		t.Fatal(err)
	}
	here := strings.ReplaceAll(string(text), "/usr/bin/pytasks", program)
	if verify, security := analyzeUnit(here); verify != "" || security != "" {
		if strings.Contains(security, "unrecognized option") || strings.Contains(security, "Unknown operation") {
			t.Skip("this systemd-analyze is too old to check files")
		}
		t.Errorf("%s\n%s", verify, security)
	}
	open := strings.NewReplacer("ProtectSystem=strict", "ProtectSytem=strict", "NoNewPrivileges=yes",
		"NoNewPrivileges=no", "CapabilityBoundingSet=\n", "").Replace(here)
	if verify, security := analyzeUnit(open); verify == "" || security == "" {
		t.Errorf("a unit with a typo and too many permissions is accepted: %q, %q", verify, security)
	}
}
