//go:build linux

package openapi

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/lan"
)

// lastOperations matches the ids of the operations that can lock out the admin, keep the node from working,
// or delete what the others need.
const lastOperations = `^(delete|remove|revoke|rotate|replace|drain|stepDown|putUser|changePassword)`

// TestSchemathesis sends generated requests for every operation, as admin.
//
// The node and Schemathesis have a network with only loopback, so a generated URL leads nowhere. The node has only the
// built-in task types and those of testdata/kinds, none of which runs its arguments.
func TestSchemathesis(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	program := filepath.Join(filepath.Dir(install(t, "schemathesis")), "schemathesis")
	host := lan.New(t).Switch // it has no address and no route
	node := harness.NewProcess(t, "n1", "--anonymous", "none", "--cpus", "2", "--bootstrap-expect", "1")
	node.Prepare = host.Enter
	host.Expose(strings.TrimPrefix(node.URL, "http://"))
	node.Start()
	node.WaitReady()
	node.Token = node.Login("admin", harness.Cluster{node}.AdminPassword())
	seeded := seed(node)

	dir := t.TempDir()
	document := node.Request(http.StatusOK, http.MethodGet, "/openapi.json", "").Body
	must(t, os.WriteFile(filepath.Join(dir, "openapi.json"), document, 0o600))
	hooks, err := filepath.Abs("testdata/hooks.py")
	must(t, err)
	search := []string{"--phases", "fuzzing", "--max-examples", "3"}
	if !testing.Short() {
		search = []string{"--phases", "examples,coverage,fuzzing", "--max-examples", "50"}
	}
	for _, part := range []struct{ filter, token string }{
		{"--exclude-operation-id-regex", node.Token},
		{"--include-operation-id-regex", strings.TrimSpace(node.CLI("token"))}, // nothing revokes the local token
	} {
		cmd := host.Command(program, append([]string{
			"run", "openapi.json", "--url", node.URL, "--header", "Authorization: Bearer " + part.token,
			part.filter, lastOperations, "--checks", "no_internal_error", "--seed", cmp.Or(os.Getenv("SCHEMATHESIS_SEED"), "1"),
			"--generation-with-security-parameters", "false", "--generation-database", "none", "--no-shrink",
			"--suppress-health-check", "all", "--warnings", "off", "--request-timeout", "120", "--no-color",
		}, search...)...)
		cmd.Dir = dir
		cmd.Env = append(seeded, "PATH="+os.Getenv("PATH"), "HOME="+dir, "PYTHONDONTWRITEBYTECODE=1", "SCHEMATHESIS_HOOKS="+hooks)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	}
	checkReached(t, document, filepath.Join(dir, "statuses"))
	for line := range strings.Lines(node.Log()) {
		if strings.Contains(line, "request failed") || strings.Contains(line, "panic") {
			t.Errorf("the node has logged %.2000s", line)
		}
	}
}

// seed creates an object of each kind. testdata/hooks.py uses their names, because generated ones would get only 404.
// It returns variables with the names that the node has chosen.
func seed(node *harness.Process) []string {
	node.CLI("pack", "install", "testdata/kinds")
	const call = `"type":"kinds.main.square","args":{"x":2}`
	for _, r := range [][3]string{
		{"POST", "/task?wait=60s", `{"id":"seeded","run":"seeded",` + call + `}`},
		{"POST", "/task?wait=60s", `{"id":"failed","run":"seeded","type":"kinds.main.refuse","args":{"why":"no"}}`},
		{"POST", "/task", `{"id":"waiting","delay":"1d",` + call + `}`},
		{"POST", "/schedules", `{"name":"seeded","cron":"@yearly","task":{` + call + `}}`},
		{"POST", "/users", `{"name":"seeded","password":"a password for the test"}`},
		{"POST", "/apikeys", `{"name":"seeded","user":"seeded"}`},
		{"POST", "/ledgers/seeded", `{"entry":"first"}`},
		{"POST", "/env", `{"name":"seeded","pack":"kinds","value":"v"}`},
		{"PUT", "/webhooks/seeded", `{"url":"http://127.0.0.1:1/","tag":"unused"}`},
		{"PUT", "/limits/test.main.fail", `{"running":1}`},
	} {
		node.Request(http.StatusOK, r[0], r[1], r[2])
	}
	workflow := node.Request(http.StatusOK, "POST", "/workflows", `{"steps":[{"name":"a",`+call+`}]}`).Body
	file := node.Request(http.StatusOK, "POST", "/files?name=seeded", "content").Body
	return []string{"WORKFLOW=" + harness.StringField(workflow, "id"), "FILE=" + harness.StringField(file, "$file")}
}

// checkReached fails unless each operation has had a request that got past the login. Otherwise a search could
// find nothing because an early request has locked it out.
func checkReached(t *testing.T, document []byte, file string) {
	text, err := os.ReadFile(file)
	must(t, err)
	reached, succeeded, requests := map[string]bool{}, map[string]bool{}, 0
	for line := range strings.Lines(string(text)) {
		status, operation, _ := strings.Cut(strings.TrimSpace(line), " ")
		if requests++; status != "locked" {
			reached[operation] = true
		}
		if status < "300" {
			succeeded[operation] = true
		}
	}
	var doc struct{ Paths map[string]map[string]any }
	must(t, json.Unmarshal(document, &doc))
	var refused []string
	for _, path := range slices.Sorted(maps.Keys(doc.Paths)) {
		for method := range doc.Paths[path] {
			operation := fmt.Sprintf("%s %s", strings.ToUpper(method), path)
			if !reached[operation] {
				t.Errorf("no request has reached %s", operation)
			} else if !succeeded[operation] {
				refused = append(refused, operation)
			}
		}
	}
	t.Logf("%d requests for %d operations; these refused all: %s", requests, len(reached), strings.Join(refused, ", "))
}
