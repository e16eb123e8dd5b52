package invited

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"io/fs"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node"
	"pytasks/node/client"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

const workSource = `
import os, time
from pytasks import File, current, task

GUEST, HOME = {"at": "guest"}, {"at": "home"}

def write(text):
    with open("out.txt", "w") as out:
        out.write(text)
    return File("out.txt")

@task(where=GUEST, secrets=["COLOUR"])
def colour() -> str:
    return os.environ["COLOUR"][::-1]

@task(where=HOME, secrets=["UNDECLARED"])
def make(text: str, times: int = 1) -> dict:
    return {"file": write(text), "padding": "p" * times}

@task(where=GUEST)
def shout(data: File, times: int = 1) -> dict:
    return {"same": data, "loud": write(data.read_bytes().decode().upper() * times)}

@task(where=GUEST)
def join(made: dict, parts: list) -> dict:
    return {"text": made["file"].read_bytes().decode(), "size": len(made["padding"]), "sum": sum(parts), "file": made["file"]}

@task(where=GUEST)
def double(n: int) -> int:
    return 2 * n

@task(where=GUEST)
def ask_home() -> File:
    return make.remote("from home")["file"]

@task(where=GUEST, cache=True)
def now(key: str) -> float:
    return time.time()

@task(where=GUEST)
def too_much() -> File:
    return write("x" * (13 << 20))

@task(where=GUEST, max_attempts=2)
def resume() -> str:
    call = current()
    if not call.saved:
        call.save({"file": write("saved"), "padding": "s" * 100_000})
        raise ValueError("again")
    return call.saved["file"].read_bytes().decode()

@task(where=GUEST)
def gated(path: str, data: File):
    print("waiting", flush=True)
    yield "first"
    while not os.path.exists(path):
        time.sleep(0.02)
    yield data
    yield write("after the gate")
`

// story is a cluster with an invited node, guest. All that the node receives is recorded.
type story struct {
	*site
	cfg      config.Config
	guest    *node.Node
	received recording
	private  map[string]string // texts that the node must not learn, by what they are
	colour   string            // a variable that it needs
}

func TestStory(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	s := &story{site: startSite(t), private: map[string]string{}, colour: rand.Text()}
	s.cfg = s.invitedConfig(t, "guest", "--pack", "work", "--pack", "app", "--pack", "unused", "--pack", "test")
	host := node.ThisMachine()
	host.Network.Dial = s.received.dialer(t, s.site)
	s.guest = startHere(t, host, s.cfg)
	s.install(t)

	s.run(t, "health", s.health)
	s.run(t, "variables", s.variables)
	s.run(t, "files", s.files)
	s.run(t, "features", s.features)
	s.run(t, "workflow", s.workflow)
	s.run(t, "cancel", s.cancel)
	s.run(t, "new secret", s.newSecret)
	s.run(t, "new leader", s.newLeader)
	s.run(t, "what it has learned", s.learned)
}

// hide returns a new text that the node must not learn.
func (s *story) hide(what string) string {
	s.private[what] = rand.Text()
	return s.private[what]
}

func (s *story) setEnv(pack, name, value string) {
	s.post("/env", `{"name":%q,"pack":%q,"value":%q}`, name, pack, value)
}

// install installs packs, of which the node needs only work and app.
func (s *story) install(t *testing.T) {
	s.setEnv("work", "COLOUR", s.colour)
	s.setEnv("work", "UNDECLARED", s.hide("a variable of another task type"))
	s.setEnv("other", "COLOUR", s.hide("a variable of another pack"))
	s.setEnv("app", "RATE", "0.25")
	hook := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(hook.Close)
	s.api.Request(http.StatusOK, http.MethodPut, "/webhooks/hook", `{"url":"`+hook.URL+"/"+s.hide("a webhook")+`"}`)
	s.cli("pack", "install",
		harness.WriteFolder(t, "work", "package.json", `{"name":"work","version":"1"}`, "main.py", workSource))
	s.cli("pack", "install", harness.WriteFolder(t, "app",
		"pyproject.toml", "[project]\nname = 'app'\nversion = '1'\n[tool.pytasks]\napplication = true\n",
		"rates.py", "import os\nfrom pytasks import task\nRATE = float(os.environ['RATE'])\n@task\ndef rate(): return RATE\n"))
	for _, name := range []string{"other", "unused"} {
		source := fmt.Sprintf("from pytasks import File, task\n@task(secrets=['COLOUR'])\ndef f(data: File):\n    %q\n",
			s.hide("the code of the pack "+name))
		s.cli("pack", "install",
			harness.WriteFolder(t, name, "package.json", `{"name":"`+name+`","version":"1"}`, "main.py", source))
	}
	// These wait for ever: the invitation does not allow the first, and the node lacks the label for the second.
	file := s.upload(s.hide("a file of another task"))
	s.setEnv("unused", "COLOUR", s.hide("a variable of a pack without work"))
	s.api.Submit(`{"type":"other.main.f","args":{"data":` + file + `},"where":{"at":"guest"}}`)
	s.api.Submit(`{"type":"unused.main.f","args":{"data":` + file + `},"where":{"at":"nowhere"}}`)
	s.api.RunTask("test.main.echo", `{"value":"`+s.hide("arguments of another task")+`"}`, `"where":{"at":"home"}`)
}

// runThere runs a task, and checks that it has succeeded on the node.
func (s *story) runThere(t *testing.T, kind, args string) *client.Task {
	t.Helper()
	task := s.api.RunTask(kind, args, `"where":{"at":"guest"}`)
	if task.Status != "SUCCESS" || task.Node != "guest" {
		t.Fatalf("got %.2000s, want a success on guest", task.Raw)
	}
	return task
}

func (s *story) health(t *testing.T) {
	harness.Eventually(t, time.Minute, "the cluster has no problems", func() error {
		out, err := s.api.TryCLI("cluster", "status", "--addr", s.api.URL)
		return unless(err == nil && !strings.Contains(out, "! ") && !strings.Contains(out, "did not answer"), out)
	})
	if view := s.get("/packs/work"); strings.Contains(view, "guest") {
		t.Errorf("got %s, want no word about a node without work in the pack", view)
	}
}

func reversed(text string) string {
	b := []byte(text)
	slices.Reverse(b)
	return `"` + string(b) + `"`
}

func (s *story) variables(t *testing.T) {
	check(t, "the variable", string(s.runThere(t, "work.main.colour", "{}").Result), reversed(s.colour))
	s.setEnv("work", "COLOUR", s.hide("a value that no task has needed"))
	s.runThere(t, "work.main.double", `{"n":1}`)
	s.setEnv("work", "COLOUR", s.colour+"2")
	check(t, "its new value", string(s.runThere(t, "work.main.colour", "{}").Result), reversed(s.colour+"2"))
	check(t, "the variable of an application", string(s.runThere(t, "app.rates.rate", "{}").Result), "0.25")
}

func (s *story) files(t *testing.T) {
	for i := range 3 { // together more than it may have sent without a task that refers to it
		task := s.runThere(t, "work.main.shout", fmt.Sprintf(`{"data":%s,"times":%d}`, s.upload("quiet"), 1<<20+i))
		check(t, "the new file", s.get("/task/"+task.ID+"/files/out.txt") == strings.Repeat("QUIET", 1<<20+i), true)
		check(t, "the file that it returns again", s.get("/task/"+task.ID+"/files/f"), "quiet")
	}
	args := harness.EchoArgs(1, 3<<20)
	s.voters.CheckEcho(s.runThere(t, "test.main.echo", args).ID, args)
	harness.CheckContains(t, string(s.api.RunTask("work.main.too_much", "{}").Raw), "FAILURE", "--max-user-upload-bytes")
}

// features checks a sub-task, a checkpoint and the cache.
func (s *story) features(t *testing.T) {
	parent := s.runThere(t, "work.main.ask_home", "{}")
	check(t, "the file of a sub-task", s.get("/task/"+parent.ID+"/files/out.txt"), "from home")
	check(t, "the checkpoint", string(s.runThere(t, "work.main.resume", "{}").Result), `"saved"`)
	args := `{"key":"` + rand.Text() + `"}`
	first := s.runThere(t, "work.main.now", args)
	check(t, "a cached result", string(s.api.RunTask("work.main.now", args).Result), string(first.Result))
}

func (s *story) workflow(t *testing.T) {
	answer := s.post("/workflows", `{"steps":[
		{"name":"made","type":"work.main.make","args":{"text":"passed on","times":100000}},
		{"name":"beside","type":"work.main.make","args":{"text":%q}},
		{"name":"parts","type":"work.main.double","each":[1,2,3],"args":{"n":{"$item":""}}},
		{"name":"all","type":"work.main.join","args":{"made":{"$from":"made"},"parts":{"$from":"parts"}}}]}`,
		s.hide("another step"+rand.Text()))
	harness.Eventually(t, time.Minute, "the workflow ends", func() error {
		w := s.get("/workflows/" + harness.StringField(answer, "id"))
		return unless(strings.Contains(w, `"text":"passed on","size":100000,"sum":12`), w[max(0, len(w)-1500):])
	})
}

// startGated starts a task that runs until open is called, and checks its log, its first item and its stack.
func (s *story) startGated(t *testing.T) (id string, open func()) {
	path := filepath.Join(t.TempDir(), "gate")
	id = s.api.Submit(fmt.Sprintf(`{"type":"work.main.gated","args":{"path":%q,"data":%s}}`, path, s.upload("input")))
	s.look(t, id)
	return id, func() { must(t, os.WriteFile(path, nil, 0o600)) }
}

func (s *story) look(t *testing.T, id string) {
	t.Helper()
	for path, want := range map[string]string{"logs": "waiting", "items": "first", "stack": "in gated"} {
		harness.Eventually(t, time.Minute, "the "+path+" of a running task", func() error {
			a, err := s.api.Send(http.MethodGet, "/task/"+id+"/"+path, "")
			return unless(err == nil && bytes.Contains(a.Body, []byte(want)), a)
		})
	}
}

func (s *story) cancel(t *testing.T) {
	id, _ := s.startGated(t)
	s.post("/task/"+id+"/cancel", "")
	harness.Eventually(t, time.Minute, "the node has stopped the task", func() error {
		a, err := s.guestAPI().Send(http.MethodGet, "/metrics", "")
		return unless(err == nil && bytes.Contains(a.Body, []byte("pytasks_node_slots_busy 0\n")), a)
	})
}

func (s *story) guestAPI() *harness.Process {
	return &harness.Process{T: s.api.T, URL: s.guest.URL(), Token: s.api.Token}
}

// noteKeys adds what an ordinary light node knows to the private texts.
func (s *story) noteKeys(t *testing.T, current secret.Secret) {
	state := s.witness.State
	note := func(what string, value []byte) { s.private[what+" "+current.ID()] = string(value) }
	note("the secret", []byte(current.Text()))
	note("the hash of a password", []byte(state.User("admin").PasswordHash))
	note("the signing key", state.SigningKeys().Keys[0].Sealed)
	note("the key of the authority", state.Authority().Sealed)
	note("the key of a webhook", state.Webhooks()[0].Sealed)
	note("the URL of a node", []byte(s.api.URL))
	for _, v := range state.EnvVariables() {
		note("the sealed variable "+v.Pack+v.Name, v.Sealed)
	}
	for _, name := range []string{"other", "unused"} {
		digest := state.Pack(name).Releases[0].Digest
		archive, err := os.ReadFile(filepath.Join(s.api.DataDir(), "blobs", fmt.Sprintf("%x", digest)))
		must(t, err)
		note("the digest of "+name, digest)
		note("the archive of "+name, archive[len(archive)/2:][:32])
	}
}

func (s *story) newSecret(t *testing.T) {
	s.noteKeys(t, harness.DefaultSecret())
	next := secret.New()
	s.cli("keys", "rotate")
	s.cli("secret", "rotate", "--secret-file", harness.WriteSecretFile(t, next))
	harness.Eventually(t, time.Minute, "the secret has changed", func() error {
		state := s.witness.State
		return unless(state.SecretRotation() == nil && state.Authority().SealedBy == next.ID(), state.SecretRotation())
	})
	s.noteKeys(t, next)
	check(t, "the variable", string(s.runThere(t, "work.main.colour", "{}").Result), reversed(s.colour+"2"))
}

func (s *story) newLeader(t *testing.T) {
	id, open := s.startGated(t)
	leader := s.voters.Leader()
	leader.Kill()
	s.voters = s.voters.Without(leader)
	s.api = s.voters.Without(s.voters.Leader())[0]
	s.look(t, id)
	open()
	task := s.api.WaitSucceeded(id, time.Minute)
	check(t, "its earlier attempts", len(task.Attempts), 0)
	check(t, "its file", s.get("/task/"+id+"/files/out.txt"), "after the gate")
	s.workflow(t)
	s.cancel(t)
	s.features(t)
	check(t, "the variable", string(s.runThere(t, "work.main.colour", "{}").Result), reversed(s.colour+"2"))
	check(t, "the variable of an application", string(s.runThere(t, "app.rates.rate", "{}").Result), "0.25")
}

// learned searches all that the node has received, stored and logged.
func (s *story) learned(t *testing.T) {
	places := map[string][]byte{"the connections": s.received.bytes()}
	must(t, filepath.WalkDir(filepath.Dir(s.cfg.DataDir), func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type().IsRegular() {
			places[path], _ = os.ReadFile(path) // the node may just have removed it
		}
		return nil
	}))
	// Frames can split a text, and compression can replace some of it, so either end counts.
	has := func(content []byte, text string) bool {
		n := min(len(text), 22)
		return bytes.Contains(content, []byte(text[len(text)-n:])) ||
			len(text) >= 2*n && bytes.Contains(content, []byte(text[len(text)-2*n:][:n]))
	}
	check(t, "the search finds the variable that it needs", has(places["the connections"], s.colour), true)
	for place, content := range places {
		for what, text := range s.private {
			if has(content, text) {
				t.Errorf("found %s in %s", what, place)
			}
		}
		if place != "the connections" && has(content, s.colour) {
			t.Errorf("found a variable on the disk, in %s", place)
		}
	}
	_, err := os.Stat(filepath.Join(s.cfg.DataDir, secret.RingFile))
	check(t, "it has no file for secrets", os.IsNotExist(err), true)
}

// recording has the clear text that a node has received from the cluster.
type recording struct {
	mu    sync.Mutex
	texts []*bytes.Buffer // by connection; guarded by mu
}

func (r *recording) bytes() (all []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, text := range r.texts {
		all = append(all, text.Bytes()...)
	}
	return all
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// dialer returns a cluster.Network.Dial that records. It ends the node's TLS with a certificate of the test's
// own cluster, and opens a second connection to the real port.
func (r *recording) dialer(t *testing.T, s *site) func(context.Context, string) (net.Conn, error) {
	authority := s.witness.State.Authority()
	parent, err := x509.ParseCertificate(authority.Certificate)
	must(t, err)
	der, err := harness.DefaultSecret().Open("authority", authority.Sealed)
	must(t, err)
	parsed, err := x509.ParsePKCS8PrivateKey(der)
	must(t, err)
	key := parsed.(*ecdsa.PrivateKey)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: parent.NotBefore, NotAfter: parent.NotAfter}
	leaf, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), key)
	must(t, err)
	settings := &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{leaf, parent.Raw}, PrivateKey: key}},
		NextProtos:   []string{"pytasks-visitor/1"}, InsecureSkipVerify: true, SessionTicketsDisabled: true,
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		far, err := (&tls.Dialer{Config: settings}).DialContext(ctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		own, other := net.Pipe()
		near, text := tls.Server(other, settings), new(bytes.Buffer)
		r.mu.Lock()
		r.texts = append(r.texts, text)
		r.mu.Unlock()
		record := writerFunc(func(p []byte) (int, error) {
			r.mu.Lock()
			defer r.mu.Unlock()
			return text.Write(p)
		})
		pass := func(to io.Writer, from io.Reader) { // ends with either connection
			_, _ = io.Copy(to, from)
			far.Close()
			other.Close()
		}
		go pass(far, near)
		go pass(io.MultiWriter(record, near), far)
		return own, nil
	}
}
