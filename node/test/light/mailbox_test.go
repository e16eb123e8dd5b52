package light

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/node/test/harness"
)

// mailboxProgram lets the initializer and the calls of a pool ask the program, on each node in its arguments. Then it
// moves the leadership while a call on each of them waits. The client repeats a request after "no_leader".
const mailboxProgram = `
import base64, json, sys, threading, pytasks

def post(path, **body):
    return json.loads(pytasks.cluster._queue.nodes.read("POST", path, json.dumps(body).encode()))

def ask(id, size=1):
    data, answer = base64.b64encode(b"x" * size).decode(), {}
    while "reply" not in answer:
        answer = post("/mailboxes/box/requests", id=id, data=data)
    assert answer == {"reply": data}
    return pytasks.current().id

def serve(senders, held):
    while True:
        replies = []
        for request in post("/mailboxes/box", wait=True)["requests"]:
            senders[request["id"]] = request["task"], request["attempt"]
            replies.append({"id": request["id"], "data": request["data"]})
        if not held:
            assert post("/mailboxes/box", replies=replies) == {"requests": []}
        elif senders.keys() >= held:
            held.clear()
            post("/cluster/stepdown")

if __name__ == "__main__":
    names, senders, held = sys.argv[1:], {}, set()
    threading.Thread(target=serve, args=(senders, held), daemon=True).start()
    pools = {n: pytasks.Executor(1, initializer=ask, initargs=("start " + n,), where={"at": n}) for n in names}
    for n, call in [(n, pool.submit(ask, n, 1 << 20)) for n, pool in pools.items()]:
        assert (call.result(), 1) == senders[n] == senders["start " + n], senders

    held.update("again " + n for n in names)
    for n, call in [(n, pool.submit(ask, "again " + n)) for n, pool in pools.items()]:
        assert (call.result(), 1) == senders["again " + n], senders
    for pool in pools.values():
        pool.shutdown()
`

func TestMailboxes(t *testing.T) {
	harness.NeedPython(t)
	voters := harness.StartClusterWith(t,
		[]string{"--label", "at=n1"}, []string{"--label", "at=n2"}, []string{"--label", "at=n3"})
	light := voters.StartTemporary("light", "--label", "at=light")
	invited := voters.StartInvited("invited", "--label", "at=invited")
	append(slices.Clone(voters), light, invited).WaitReady()
	voters.WaitVoters(3)
	light.Token = light.Login("admin", voters.AdminPassword())
	leader := voters.Leader()

	path := filepath.Join(t.TempDir(), "asking.py")
	must(t, os.WriteFile(path, []byte(mailboxProgram), 0o644))
	const run = `import os, sys; os.execv(sys.executable, [sys.executable, "-B"] + sys.argv[1:])` // a pool needs a file
	out, wait := startPython(light, run, path, leader.Name, voters.Without(leader)[0].Name, "light", "invited")
	check(t, "the output", out.rest(), "")
	wait()
}
