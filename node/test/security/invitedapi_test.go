package security

import (
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

const familySource = `from pytasks import File, task


@task
def double(data: File) -> File:
    with open("twice.txt", "wb") as out:
        out.write(data.read_bytes() * 2)
    return File("twice.txt")


@task
def square(x: int) -> int:
    return x * x


@task
def parent() -> list:
    with open("once.txt", "wb") as out:
        out.write(b"x" * 200_000)
    return [len(double.remote(File("once.txt")).read_bytes()), sum(square.map(range(10)))]
`

// TestAPIOfInvitedNode uses a cluster only through an invited node, which has the only CPU.
func TestAPIOfInvitedNode(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 1)
	voter, tokens := ps[0], t.TempDir()
	voter.CLI("node", "drain", voter.Name, "--force", "--addr", voter.URL)
	p := ps.NewInvited("lent", voter.Invite("--temporary"), "--cpus", "1", "--anonymous", "none")
	p.Env = append(p.Env, "XDG_RUNTIME_DIR="+tokens)
	p.Start()
	p.WaitReady()

	if left, _ := filepath.Glob(filepath.Join(tokens, "*", "*")); len(left) > 0 {
		t.Errorf("the node has left %q for its user, want no token", left)
	}
	if err := pingOverTLS(p, string(p.Request(http.StatusOK, http.MethodGet, "/authority", "").Body)); err == nil {
		t.Error("the node has a certificate of the cluster's authority")
	}
	p.Request(http.StatusUnauthorized, http.MethodGet, "/nodes", "")
	p.Request(http.StatusUnauthorized, http.MethodGet, "/metrics", "")

	p.Token = p.Login(config.FirstUser, ps.AdminPassword())
	if got := p.Member("lent").HTTP; got != "" {
		t.Errorf("clients can discover the node at %s, want no URL", got)
	}
	harness.CheckContains(t, string(p.Request(http.StatusOK, http.MethodGet, "/metrics", "").Body), `node="lent"`)
	pack := harness.ArchiveOf(t, "package.json", `{"name":"family","version":"1"}`, "main.py", familySource)
	p.Request(http.StatusOK, http.MethodPost, "/packs", pack, "Content-Type", "application/gzip")
	task := p.WaitSucceeded(p.Submit(`{"type":"family.main.parent","args":{}}`), time.Minute)
	if got, want := strings.ReplaceAll(string(task.Result), " ", ""), "[400000,285]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	audit := string(p.Request(http.StatusOK, http.MethodGet, "/audit", "").Body)
	harness.CheckContains(t, audit, `"invited node lent"`, `"task `+task.ID+`"`)
}
