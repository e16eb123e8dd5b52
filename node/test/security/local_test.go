package security

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestOwnMachine checks that programs on the node's machine may do nothing without a token, and
// that the user who runs the node has one without a login.
func TestOwnMachine(t *testing.T) {
	p := harness.StartCluster(t, 1, "--anonymous", "none")[0]
	add := (&harness.Sum{Number: 1}).Body()
	for _, r := range [][3]string{
		{http.MethodPost, "/task", add}, {http.MethodGet, "/task", ""}, {http.MethodGet, "/tasks", ""},
		{http.MethodGet, "/cluster", ""}, {http.MethodGet, "/metrics", ""},
	} {
		if a := p.Request(http.StatusUnauthorized, r[0], r[1], r[2]); !strings.Contains(string(a.Body), "$(pytasks token)") {
			t.Errorf("%s %s: %s does not say how to get a token", r[0], r[1], a.Body)
		}
	}
	if got := p.CLI("run", "test.main.add", "x=1", "y=2", "--wait"); got != "3\n" {
		t.Errorf("pytasks run printed %q, want 3", got)
	}
	token := strings.TrimSpace(p.CLI("token"))
	p.Request(http.StatusOK, http.MethodPost, "/task?wait=30s", add, harness.Bearer(token)...)
}

// TestNoClusterSecret checks that nodes of one user on one machine need no cluster secret, and that
// other programs, such as the code of tasks, cannot connect to the cluster port as if they were nodes.
func TestNoClusterSecret(t *testing.T) {
	harness.SkipIfShort(t)
	var ps harness.Cluster
	start := func(name string, env ...string) *harness.Process {
		p := harness.NewProcess(t, name)
		p.Env = env
		if len(ps) > 0 {
			p.Flags = ps.JoinFlags()
		}
		p.Start()
		return p
	}
	file := filepath.Join(client.LocalTokenDir(os.Getenv), "local-secret")
	for _, name := range []string{"n1", "n2", "n3"} {
		if name == "n3" { // it must be able to join even if the file is gone
			if err := os.Remove(file); err != nil {
				t.Fatal(err)
			}
		}
		ps = append(ps, start(name))
		ps.WaitReady()
	}

	stranger := start("stranger", "XDG_RUNTIME_DIR="+t.TempDir())
	harness.Eventually(t, time.Minute, "the stranger is refused", func() error {
		if !strings.Contains(stranger.Log(), "a node closed the connection when this one tried to join") {
			return errors.New("its log does not say so")
		}
		return nil
	})
	if members, err := ps[0].GetMembers(); err != nil || len(members) != len(ps) {
		t.Errorf("got the members %v and %v, want only the nodes of this user", members, err)
	}

	shared, err := secret.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for s, want := range map[secret.Secret]bool{shared[0]: true, secret.New(): false} {
		identity := secret.NewIdentity(secret.NewRing(s), "11111111-2222-3333-4444-555555555555", time.Now).Client()
		identity.VerifyConnection = nil // an attacker does not verify the server
		if got := accepted(t, ps[0].ClusterAddr, identity); got != want {
			t.Errorf("a connection to the cluster port is accepted: %t, want %t", got, want)
		}
	}
}

// callerPack has a task that calls the cluster.
const callerPack = `
import json
import os
import subprocess
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from pytasks import task


def send(addr, path, body):
    headers = {"Authorization": "Bearer " + os.environ["PYTASKS_TOKEN"], "Content-Type": "application/json"}
    try:
        with urlopen(Request(addr + path, json.dumps(body).encode(), headers)) as answer:
            return json.load(answer)
    except HTTPError as err:
        return json.load(err)


@task
def call(program: str, other: str) -> dict:
    here = os.environ["PYTASKS_ADDR"]
    command = [program, "run", "test.main.add", "x=3", "y=4", "--wait"]
    return {
        "result": send(here, "/run/test.main.add?wait=30s", {"x": 1, "y": 2}).get("result"),
        "printed": subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout.decode(),
        "install": send(here, "/packs", {"name": "hello"}).get("code"),
        "other": send(other, "/run/test.main.add", {"x": 1, "y": 2}).get("code") if other else "token_ended",
        "token": os.environ["PYTASKS_TOKEN"],
    }
`

// callFromTask installs callerPack, runs its task at p, and returns the token that the task had.
// The task must be able to run tasks, but not to install packs or to use its token at another node.
func callFromTask(p *harness.Process, other string) (token string) {
	t := p.T
	t.Helper()
	dir := filepath.Join(t.TempDir(), "caller")
	p.CLI("pack", "init", dir)
	if err := os.WriteFile(filepath.Join(dir, "main.py"), []byte(callerPack), 0o600); err != nil {
		t.Fatal(err)
	}
	p.CLI("pack", "install", dir)
	var got struct {
		Result                         int
		Printed, Install, Other, Token string
	}
	out := p.CLI("run", "caller.main.call", "program="+p.Program, "other="+other, "--wait")
	if err := json.Unmarshal([]byte(out), &got); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if got.Result != 3 || got.Printed != "7\n" || got.Install != "forbidden" || got.Other != "token_ended" {
		t.Errorf("the task got %+v", got)
	}
	return got.Token
}

// TestTaskCallsCluster checks that the code of a task can run other tasks with the token that it
// gets, and that the token is void when the task has ended.
func TestTaskCallsCluster(t *testing.T) {
	harness.NeedPython(t)
	// n2 is drained, so that the task always runs at n1.
	ps := harness.StartCluster(t, 2, "--anonymous", "none", "--cpus", "2", "--task-read", harness.Program(t))
	ps[0].CLI("node", "drain", "n2")
	token := callFromTask(ps[0], ps[1].URL)
	for _, p := range ps {
		if a := p.Request(http.StatusUnauthorized, http.MethodGet, "/task", "", harness.Bearer(token)...); a.Code() != "token_ended" {
			t.Errorf("%s: after the end of the task, its token gets %v", p.Name, a)
		}
	}
}

// TestTaskCallsHTTPS checks that tasks need no certificates to call a node that uses HTTPS.
func TestTaskCallsHTTPS(t *testing.T) {
	harness.NeedPython(t)
	cert, key := filepath.Join(t.TempDir(), "cert.pem"), filepath.Join(t.TempDir(), "key.pem")
	harness.WriteCertificate(t, cert, key, 1)
	t.Setenv("PYTASKS_CA", cert) // for our commands, not for the node
	p := harness.NewProcess(t, "n1", "--anonymous", "none", "--cpus", "2", "--task-read", harness.Program(t),
		"--http-tls-cert", cert, "--http-tls-key", key)
	p.Start()
	p.URL = strings.Replace(p.URL, "http:", "https:", 1)
	harness.Eventually(t, harness.ReadyTimeout, "the node runs tasks", func() error {
		_, err := p.TryCLI("run", "test.main.add", "x=1", "y=2", "--wait")
		return err
	})
	callFromTask(p, "")
}
