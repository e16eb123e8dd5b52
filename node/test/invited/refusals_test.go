package invited

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/datadir"
	"pytasks/node/internal/confine"
	"pytasks/node/internal/invite"
	"pytasks/node/internal/light"
	"pytasks/node/test/harness"
)

// falsePacks describes a pack that no other node has, and gives a real task type another signature.
const falsePacks = `[{"name":"test","version":"9","specs":[{"name":"test.main.extra","params":[]},
	{"name":"test.main.add","protected":true,"params":[]}]},
	{"name":"madeup","version":"1\u001b[2J","specs":[{"name":"madeup.main.f","params":[]}]}]`

// rogue has a real credential, and sends whatever a test wants. It has the label at=rogue.
type rogue struct {
	*site
	*cluster.Cluster
	id    string
	boot  *fsm.NodeBoot
	blobs sync.Map // what it sends, by digest

	onChunk atomic.Pointer[func()] // called before it sends a part of a blob
}

func (s *site) startRogue(t *testing.T) *rogue {
	cfg := s.invitedConfig(t, "rogue", "--user", "admin")
	dir, err := datadir.Open(cfg.DataDir, nil)
	must(t, err)
	t.Cleanup(func() { dir.Close() })
	must(t, invite.Join(t.Context(), &cfg, dir, cluster.Network{}, slog.New(slog.DiscardHandler)))
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir()})
	must(t, err)
	t.Cleanup(func() { state.Close() })
	r := &rogue{site: s, id: dir.ID, boot: &fsm.NodeBoot{Boot: dir.Boot}}
	r.Cluster, err = cluster.Open(t.Context(), cluster.Config{
		Dir: t.TempDir(), ID: dir.ID, Boot: dir.Boot, Name: cfg.Name, Temporary: true,
		Invitation: (*cluster.Invitation)(cfg.Invited), FSM: state.FSM(), Applied: state.LogApplied,
		Levels: cluster.Levels{
			Max: fsm.MaxLevel, Light: fsm.Level3, Attach: fsm.Level4, Current: state.Level, RaiseEntry: fsm.LevelRaiseEntry,
		},
		Handlers: map[string]cluster.Handler{"blob.read": r.sendBlob},
	})
	must(t, err)
	t.Cleanup(func() { r.Close() })
	out := r.do(t, r.up(func(*fsm.NodeUp) {}))
	must(t, out.Err())
	r.boot.Node = out.Node

	// Each heartbeat claims all that would stop the cluster, if it came from a voter.
	body, err := (&fsm.Heartbeat{
		NodeBoot: r.boot, DiskLow: true, DiskTight: true, DiskBudget: 1, ClockMs: 1 << 50, TimeMs: 1 << 50,
	}).MarshalVT()
	must(t, err)
	var beating sync.WaitGroup
	t.Cleanup(beating.Wait)
	beating.Go(func() {
		for ctx := t.Context(); ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			_, _ = r.CallLeader(ctx, "heartbeat", body)
		}
	})
	return r
}

func (r *rogue) sendBlob(_ context.Context, _ string, body []byte) ([]byte, error) {
	content, ok := r.blobs.Load([32]byte(body))
	if !ok {
		return nil, fsm.ErrNotFound
	}
	if f := r.onChunk.Load(); f != nil {
		(*f)()
	}
	rest := content.(string)[binary.BigEndian.Uint64(body[32:]):]
	return []byte(rest[:min(len(rest), 1<<20)]), nil
}

// offer makes the node answer with content when it is asked for the digest of name.
func (r *rogue) offer(name, content string) *fsm.Blob {
	b := blobOf(name)
	r.blobs.Store([32]byte(b.Digest), content)
	return b
}

func blobOf(content string) *fsm.Blob {
	sum := sha256.Sum256([]byte(content))
	return &fsm.Blob{Digest: sum[:], Size: int64(len(content))}
}

// blobRequest returns the body of blob.read or blob.keep.
func blobRequest(b *fsm.Blob, number int64) []byte {
	return binary.BigEndian.AppendUint64(slices.Clone(b.Digest), uint64(number))
}

// up returns the node's registration, after a change.
func (r *rogue) up(change func(*fsm.NodeUp)) *fsm.Command {
	up := &fsm.NodeUp{
		Id: r.id, Name: "rogue", Boot: r.boot.Boot, Slots: 8, Packs: []byte(falsePacks), Http: "http://rogue.invalid",
		Labels: []*fsm.Label{{Key: "at", Value: "rogue"}},
	}
	change(up)
	return &fsm.Command{Kind: &fsm.Command_NodeUp{NodeUp: up}}
}

// call calls a method on a node, or on the leader if id is "". It tries again while there is no answer.
func (r *rogue) call(t *testing.T, id, method string, body []byte) (answer []byte, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute) // cleanups call, too
	defer cancel()
	harness.Eventually(t, time.Minute, "an answer to "+method, func() error {
		if id == "" {
			answer, err = r.CallLeader(ctx, method, body)
		} else {
			answer, err = r.Call(ctx, id, method, body)
		}
		for _, passing := range []error{cluster.ErrNoLeader, cluster.ErrUnreachable, cluster.ErrUnknown} {
			if errors.Is(err, passing) {
				return err
			}
		}
		return nil
	})
	return answer, err
}

// refused checks that each voter answers a call with an error.
func (r *rogue) refused(t *testing.T, what, method string, body []byte, want error) {
	t.Helper()
	check(t, "voters", len(r.Voters()), 3)
	for _, id := range r.Voters() {
		if answer, err := r.call(t, id, method, body); !errors.Is(err, want) {
			t.Errorf("%s: got %.100q and the error %v, want %v", what, answer, err, want)
		}
	}
}

func (r *rogue) do(t *testing.T, c *fsm.Command) *fsm.Outcome {
	t.Helper()
	body, err := (&fsm.Batch{Commands: []*fsm.Command{c}}).MarshalVT()
	must(t, err)
	body, err = r.call(t, "", "do", body)
	must(t, err)
	outs := new(fsm.Outcomes)
	must(t, outs.UnmarshalVT(body))
	return outs.Outcomes[0]
}

func finish(f *fsm.Finish) *fsm.Command { return &fsm.Command{Kind: &fsm.Command_Finish{Finish: f}} }

func keyOf(id string) []byte {
	key, _ := fsm.ParseKey(id)
	return key[:]
}

// take returns the id of a new task that is assigned to the node.
func (r *rogue) take(t *testing.T, args string) string {
	id := r.api.Submit(fmt.Sprintf(`{"type":"test.main.echo","args":%s,"where":{"at":"rogue"}}`, args))
	r.api.WaitStarted(id)
	t.Cleanup(func() { r.do(t, finish(&fsm.Finish{Key: keyOf(id), Attempt: 1})) })
	return id
}

func TestRefusals(t *testing.T) {
	harness.SkipIfShort(t)
	s := startSite(t)
	r := s.startRogue(t)
	s.run(t, "methods", r.methods)
	s.run(t, "commands", r.commands)
	s.run(t, "packs and heartbeats", r.packs)
	s.run(t, "attempts of others", r.attemptsOfOthers)
	s.run(t, "reading blobs", r.readingBlobs)
	s.run(t, "reading values", r.readingValues)
	s.run(t, "reading folders", r.readingFolders)
	s.run(t, "storing blobs", r.storingBlobs)
	s.run(t, "slow line", r.slowLine)
	s.run(t, "results", r.results)
	s.run(t, "records", r.records)
	s.run(t, "other nodes", r.otherNodes)
	s.run(t, "node rm", r.removal)
}

func (r *rogue) methods(t *testing.T) {
	check(t, "the methods in the table of node/internal/confine/confine.go",
		strings.Join(confine.Methods(), " "), strings.Join(r.witness.Cluster.Methods(), " "))
	needed := strings.Fields(
		"blob.keep blob.put blob.read cluster.read cluster.roster do folder.read heartbeat " +
			"light.follow light.hurry light.read values.inputs values.read")
	for _, name := range r.witness.Cluster.Methods() {
		if !slices.Contains(needed, name) {
			r.refused(t, name, name, nil, cluster.ErrForbidden)
		}
	}
	r.refused(t, "an unknown method", "later", nil, cluster.ErrForbidden)
}

// commands sends each refused command, and each other one in the name of a user.
func (r *rogue) commands(t *testing.T) {
	needed := strings.Fields("node_up node_packs node_drain node_down begin checkpoint requeue finish")
	kinds := new(fsm.Command).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range kinds.Len() {
		c, name := new(fsm.Command), kinds.Get(i).Name()
		c.ProtoReflect().Mutable(kinds.Get(i))
		if slices.Contains(needed, string(name)) {
			c.Actor = &fsm.Actor{User: "admin"}
		}
		checkNotSent(t, name, r.do(t, c))
	}
	checkNotSent(t, "no kind", r.do(t, new(fsm.Command)))
}

func checkNotSent(t *testing.T, what protoreflect.Name, out *fsm.Outcome) {
	t.Helper()
	if out.Code != fsm.Code_INVALID || out.Message != "an invited node may not send this command" {
		t.Errorf("%s: got %v, want a refusal", what, out)
	}
}

func (r *rogue) packs(t *testing.T) {
	report := &fsm.NodePacks{NodeBoot: r.boot, Packs: []byte(falsePacks)}
	must(t, r.do(t, &fsm.Command{Kind: &fsm.Command_NodePacks{NodePacks: report}}).Err())
	id := r.take(t, `{"value":1}`) // so its heartbeats have arrived
	if created := harness.StringField([]byte(r.get("/task/"+id)), "created_at"); created[:2] != "20" {
		t.Errorf("got the time %s, want that of the voters", created)
	}
	for _, kind := range []string{"madeup.main.f", "test.main.extra"} {
		a, err := r.api.Send(http.MethodPost, "/task", `{"type":"`+kind+`","args":{}}`)
		must(t, err)
		check(t, "the status for "+kind, a.Status, http.StatusNotFound, http.StatusUnprocessableEntity)
	}
	sum := r.api.RunTask("test.main.add", `{"x":1,"y":2}`, `"where":{"at":"home"}`)
	check(t, "the sum", string(sum.Result), "3")
	if packs := r.get("/packs"); strings.Contains(packs, "madeup") || strings.Contains(packs, "main.extra") {
		t.Errorf("got %s, want no pack or task type of the invited node", packs)
	}
	if status := r.get("/cluster"); strings.Contains(status, `\u001b`) || strings.Contains(status, "rogue.invalid") {
		t.Errorf("got %s, want neither its control characters nor its URL", status)
	}
}

func (r *rogue) attemptsOfOthers(t *testing.T) {
	other := r.api.Submit(harness.SleepTask(time.Hour, `"where":{"at":"home"}`))
	r.api.WaitStarted(other)
	own := r.take(t, `{"value":1}`)
	for id, attempt := range map[string]uint32{other: 1, own: 2} {
		key, saved := keyOf(id), &fsm.Saved{Number: 1, Value: []byte("1")}
		for _, c := range []*fsm.Command{
			finish(&fsm.Finish{Key: key, Attempt: attempt, Result: []byte("1")}),
			{Kind: &fsm.Command_Begin{Begin: &fsm.Begin{Key: key, Attempt: attempt, LeaseMs: 60_000}}},
			{Kind: &fsm.Command_Requeue{Requeue: &fsm.Requeue{Key: key, Attempt: attempt}}},
			{Kind: &fsm.Command_Checkpoint{Checkpoint: &fsm.Checkpoint{Key: key, Attempt: attempt, Saved: saved}}},
		} {
			check(t, c.String(), r.do(t, c).Code, fsm.Code_STALE)
		}
		check(t, "the status", r.api.WaitStarted(id).Status, "STARTED")
	}
	r.post("/task/"+other+"/cancel", "")
}

// upload returns the JSON that refers to a new file with the name f.
func (s *site) upload(content string) string {
	return string(s.api.Request(http.StatusOK, http.MethodPost, "/files?name=f", content, "Content-Type", "text/plain").Body)
}

func (r *rogue) readingBlobs(t *testing.T) {
	otherArgs, ownArgs := harness.EchoArgs(1, 100<<10), harness.EchoArgs(2, 100<<10)
	other := r.api.WaitSucceeded(r.api.SubmitEcho(otherArgs, `,"where":{"at":"home"}`), time.Minute)
	r.upload("a file of the same user")
	r.take(t, ownArgs)
	for _, content := range []string{otherArgs, string(other.Result), "a file of the same user", "no such blob"} {
		r.refused(t, content[:10], "blob.read", blobRequest(blobOf(content), 0), cluster.ErrForbidden)
		for _, mark := range []string{"contact\x07\xffpt-join", "\x00\xffpt-next"} { // see cluster/blob/lines.go
			r.refused(t, content[:10]+" in a line", "blob.read", append(blobRequest(blobOf(content), 0), mark...),
				cluster.ErrForbidden)
		}
	}
	harness.Eventually(t, time.Minute, "the leader sends the node's own arguments", func() error {
		got, err := r.call(t, "", "blob.read", blobRequest(blobOf(ownArgs), 0))
		return errors.Join(err, unless(string(got) == ownArgs, len(got)))
	})
}

// readingValues checks that the node gets the inputs of its own task, and no other intermediate value.
func (r *rogue) readingValues(t *testing.T) {
	hold := func(seed uint64) (id string, value *fsm.Blob) {
		text := harness.LargeText(seed, 100<<10)
		return r.api.SubmitEcho(`{"value":`+text+`}`, `,"where":{"at":"home"},"readers":2`), blobOf(text)
	}
	own, ownValue := hold(3)
	other, otherValue := hold(4)
	otherReader := r.api.Submit(harness.SleepTask(time.Hour, `"where":{"at":"home"},"inputs":["`+other+`"]`))
	r.api.WaitStarted(otherReader)
	reader := r.take(t, `{"value":1},"inputs":["`+own+`"]`)
	firstInputs := func(id string) []byte { return append(keyOf(id), 0, 0, 0, 0) }

	r.refused(t, "another value", "values.read", blobRequest(otherValue, 0), cluster.ErrForbidden)
	r.refused(t, "another value as a blob", "blob.read", blobRequest(otherValue, 0), cluster.ErrForbidden)
	r.refused(t, "no value", "values.read", nil, cluster.ErrForbidden)
	r.refused(t, "other inputs", "values.inputs", firstInputs(otherReader), fsm.ErrStale)
	r.refused(t, "no task", "values.inputs", nil, fsm.ErrStale)
	_, err := r.call(t, "", "values.inputs", firstInputs(reader))
	must(t, err)
	got, err := r.call(t, "", "values.read", blobRequest(ownValue, 0))
	must(t, err)
	check(t, "its own input", bytes.Equal(blobOf(string(got)).Digest, ownValue.Digest), true)
	r.post("/task/"+otherReader+"/cancel", "")

	maker := r.take(t, `{"value":1},"readers":1`)
	must(t, r.do(t, finish(&fsm.Finish{Key: keyOf(maker), Attempt: 1, Held: &fsm.Held{Value: otherValue, Depth: 1}})).Err())
	check(t, "a task whose value it claims to hold", r.api.WaitFinished(maker, time.Minute).Status, "FAILURE")
}

// sendFolder stores an empty folder of admin on all voters, and returns its version and its head.
func (r *rogue) sendFolder(root string) (version [32]byte, head string) {
	head = fmt.Sprintf(`{"root":%q,"dir":%[1]q}`, root)
	version = sha256.Sum256([]byte(head))
	for _, p := range r.voters {
		p.Request(http.StatusOK, http.MethodPut, fmt.Sprintf("/folders/%x", version), head,
			"Content-Type", "application/octet-stream")
	}
	return version, head
}

// startIn starts a task of admin with a folder, on the node with a label. The API would refuse that for this task type.
func (r *rogue) startIn(t *testing.T, version [32]byte, at string) (id string) {
	key := fsm.NewKey(time.Now())
	task := &fsm.NewTask{
		Key: key[:], Type: "test.main.echo", Args: []byte(`{"value":1}`), Where: "at=" + at, Folder: version[:],
	}
	_, err := r.witness.Queue.Do(fsm.WithActor(t.Context(), &fsm.Actor{User: "admin"}),
		&fsm.Command{Kind: &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: []*fsm.NewTask{task}}}})
	must(t, err)
	return key.String()
}

// readingFolders checks that the node gets the folder of a task while it runs that, and no other folder.
func (r *rogue) readingFolders(t *testing.T) {
	request := func(owner string, version [32]byte) []byte {
		return slices.Concat(binary.BigEndian.AppendUint32(nil, uint32(len(owner))), []byte(owner), version[:])
	}
	own, head := r.sendFolder("/own")
	other, _ := r.sendFolder("/other")
	r.refused(t, "before its task", "folder.read", request("admin", own), cluster.ErrForbidden)
	waiting, id := r.startIn(t, other, "nowhere"), r.startIn(t, own, "rogue")
	r.api.WaitStarted(id)

	got, err := r.call(t, "", "folder.read", request("admin", own))
	must(t, err)
	check(t, "its own folder", string(got), head)
	for what, body := range map[string][]byte{
		"the folder of another task":  request("admin", other),
		"a block of that":             append(request("admin", other), own[:]...),
		"the folders of another user": request("ann", own),
		"those of anonymous callers":  request("", own),
		"a request that is cut off":   request("admin", own)[:20],
		"no request":                  nil,
	} {
		r.refused(t, what, "folder.read", body, cluster.ErrForbidden)
	}
	for _, method := range []string{"folder.keep", "folder.sees"} {
		r.refused(t, method, method, request("admin", own), cluster.ErrForbidden)
	}

	r.post("/task/"+waiting+"/cancel", "")
	must(t, r.do(t, finish(&fsm.Finish{Key: keyOf(id), Attempt: 1})).Err())
	_, err = r.call(t, "", "folder.read", request("admin", own))
	check(t, "it is refused after its task", errors.Is(err, cluster.ErrForbidden), true)
}

func (r *rogue) storingBlobs(t *testing.T) {
	for _, id := range r.Voters() { // a follower may not know yet that the node's last task has ended
		harness.Eventually(t, time.Minute, "a blob is refused", func() error {
			other := r.offer("other", "other")
			_, err := r.call(t, id, "blob.keep", blobRequest(other, other.Size))
			return unless(errors.Is(err, fsm.ErrStale), err)
		})
	}
	small := r.offer("small", "small")
	r.refused(t, "a blob without a task", "blob.keep", blobRequest(small, small.Size), fsm.ErrStale)
	r.take(t, `{"value":1}`)
	ephemeral := &fsm.Blob{Digest: append([]byte("\x00ptvalue"), small.Digest[8:]...)}
	r.refused(t, "a name with only a CRC", "blob.keep", blobRequest(ephemeral, small.Size), fsm.ErrInvalid)
	r.refused(t, "a huge blob", "blob.keep", blobRequest(small, 1<<40), fsm.ErrTooLarge)
	r.refused(t, "other bytes", "blob.keep", blobRequest(r.offer("right", "wrong"), 5), fsm.ErrInvalid)
	r.refused(t, "other bytes in the request", "blob.put", append(blobRequest(blobOf("right"), 5), "wrong"...), fsm.ErrInvalid)
	right, wrong := strings.Repeat("r", blob.MaxPut), strings.Repeat("w", blob.MaxPut)
	withCRC := func(content string) []byte {
		body := append(blobRequest(blobOf(right), blob.MaxPut), content...)
		return binary.BigEndian.AppendUint32(body, crc32.ChecksumIEEE([]byte(content)))
	}
	r.refused(t, "other bytes with their CRC", "blob.put", withCRC(wrong), fsm.ErrInvalid)
	_, err := r.call(t, "", "blob.put", withCRC(right))
	must(t, err)
	_, err = r.call(t, "", "blob.put", append(blobRequest(blobOf("put"), 3), "put"...))
	must(t, err)
	follower := slices.DeleteFunc(r.Voters(), func(id string) bool { leader, _ := r.Leader(); return id == leader })[0]
	for i, want := range []error{nil, nil, fsm.ErrTooLarge} { // the quota is 12 MiB
		content := harness.LargeText(uint64(i), 5<<20)
		_, err := r.call(t, follower, "blob.keep", blobRequest(r.offer(content, content), 5<<20))
		check(t, fmt.Sprintf("blob %d has the error %v", i, err), errors.Is(err, want), true)
	}
}

// slowLine gives up a call while its blob is on the way. The next call must not start from zero.
func (r *rogue) slowLine(t *testing.T) {
	r.take(t, `{"value":1}`)
	content := harness.LargeText(7, 2<<20)
	request := blobRequest(r.offer(content, content), 2<<20)
	ctx, giveUp := context.WithCancel(t.Context())
	var chunks atomic.Int32
	r.onChunk.Store(new(func() {
		if chunks.Add(1) == 2 {
			giveUp()
			_, _ = r.CallLeader(t.Context(), "light.hurry", nil) // arrives after the news that it has given up
		}
	}))
	defer r.onChunk.Store(nil)
	_, _ = r.CallLeader(ctx, "blob.keep", request)
	_, err := r.call(t, "", "blob.keep", request)
	must(t, err)
	check(t, "chunks sent", chunks.Load(), 2)
}

func (r *rogue) results(t *testing.T) {
	const private = "a file that only its digest is known of"
	r.upload(private)
	file := func(b *fsm.Blob) []*fsm.File { return []*fsm.File{{Blob: b, Name: "../../.profile"}} }
	own, broken := r.offer("own", "own"), strings.Repeat("x", 100<<10)
	for name, f := range map[string]*fsm.Finish{
		"a file of others":      {Files: file(blobOf(private))},
		"a value of others":     {ResultBlob: blobOf(private)},
		"arguments of others":   {Error: &fsm.Failure{}, Again: &fsm.Again{ArgsBlob: blobOf(private)}},
		"a wrong size":          {Files: file(&fsm.Blob{Digest: own.Digest, Size: 1 << 20})},
		"a file without a blob": {Files: file(nil)},
		"no JSON":               {Result: []byte(`1},{"id":"forged"`)},
		"no JSON in a blob":     {ResultBlob: r.offer(broken, broken)},
		"too large for the log": {Result: []byte(harness.LargeText(1, 100<<10))},
	} {
		id := r.take(t, `{"value":1}`)
		f.Key, f.Attempt = keyOf(id), 1
		if f.Again == nil {
			saved := &fsm.Saved{Number: 1, Value: f.Result, ValueBlob: f.ResultBlob, Files: f.Files}
			if f.Files != nil {
				saved.Value = []byte("1")
			}
			c := &fsm.Command_Checkpoint{Checkpoint: &fsm.Checkpoint{Key: f.Key, Attempt: 1, Saved: saved}}
			check(t, "a checkpoint with "+name, r.do(t, &fsm.Command{Kind: c}).Code, fsm.Code_INVALID)
		}
		must(t, r.do(t, finish(f)).Err())
		harness.CheckContains(t, string(r.api.WaitFinished(id, time.Minute).Raw), "FAILURE", "an invited node may not")
	}
	id := r.take(t, `{"value":1}`)
	must(t, r.do(t, finish(&fsm.Finish{Key: keyOf(id), Attempt: 1, Result: []byte("1"), Files: file(own)})).Err())
	r.api.WaitSucceeded(id, time.Minute)
	check(t, "its own file", r.get("/task/"+id+"/files/.profile"), "own")
}

// records lets the node run the last step of a workflow, and looks at what it can read of the others.
func (r *rogue) records(t *testing.T) {
	step := func(name, at, value, after string) string {
		return fmt.Sprintf(`{"name":%q,"type":"test.main.echo","args":{"value":%s},"where":{"at":%q},"after":[%s]}`,
			name, value, at, after)
	}
	steps := step("early", "home", `"EARLY"`, "") + "," + step("input", "home", `"INPUT"`, `"early"`) + "," +
		step("beside", "home", `"BESIDE"`, "") + "," + step("own", "rogue", `{"$from":"input"}`, "")
	id := harness.StringField(r.post("/workflows", `{"steps":[%s]}`, steps), "id")
	other := harness.StringField(r.post("/workflows", `{"steps":[%s]}`, step("s", "home", "1", "")), "id")
	ask := func(q light.Query) []byte {
		body, err := json.Marshal(q)
		must(t, err)
		return body
	}
	w := new(fsm.Workflow)
	harness.Eventually(t, time.Minute, "the node has its step", func() (err error) {
		w, err = light.NewReader(t.Context(), r.Cluster, 0).Workflow(id)
		return err
	})
	keys := map[string][]byte{}
	for _, s := range w.Steps {
		keys[s.Name] = s.Task
	}
	for name, want := range map[string]string{"input": `"INPUT"`, "early": ""} {
		task, err := light.NewReader(t.Context(), r.Cluster, 0).TaskByKey(fsm.Key(keys[name]))
		must(t, err)
		check(t, "the result and the arguments of "+name, string(task.Result)+string(task.Args), want)
	}
	for name, q := range map[string]light.Query{
		"another step": {Task: keys["beside"]}, "parts of an earlier step": {Task: keys["early"], Parts: 1},
		"another workflow": {Workflow: other}, "a step of it": {Task: keyOf(other)}, "a count": {Pack: "test"},
	} {
		r.refused(t, name, "light.read", ask(q), cluster.ErrForbidden)
	}
	r.upload("private")
	digest := sha256.Sum256([]byte("private"))
	r.refused(t, "the size of a file", "light.read", ask(light.Query{File: &digest, Owner: "admin"}), fsm.ErrNotFound)

	update, err := r.call(t, "", "light.follow", make([]byte, 8))
	must(t, err)
	u, err := fsm.DecodeUpdate(update[9:])
	must(t, err)
	check(t, "it gets only its task", len(u.Started) == 1 && bytes.Equal(u.Started[0].Key, keys["own"]), true)
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir()})
	must(t, err)
	defer state.Close()
	must(t, state.ApplyUpdate(u, func() {}))
	check(t, "nodes in the excerpt", len(state.Nodes()), 1)
	check(t, "users and keys in the excerpt", len(state.Users())+len(state.SigningKeys().GetKeys()), 0)
	check(t, "the authority in the excerpt", state.Authority(), nil)
	r.post("/workflows/"+id+"/cancel", "")
}

func (r *rogue) otherNodes(t *testing.T) {
	down := r.voters.Without(r.voters.Leader(), r.api)[0]
	down.Kill()
	var record *fsm.Node
	harness.Eventually(t, time.Minute, "the cluster knows that a voter is down", func() error {
		nodes := r.witness.State.Nodes()
		record = nodes[slices.IndexFunc(nodes, func(n *fsm.Node) bool { return n.Name == down.Name })]
		return unless(record.Down, "that it is up")
	})
	for name, c := range map[string]struct {
		change func(*fsm.NodeUp)
		want   fsm.Code
	}{
		"its id":         {func(up *fsm.NodeUp) { up.Id, up.Name = record.Id, record.Name }, fsm.Code_INVALID},
		"a new id":       {func(up *fsm.NodeUp) { up.Id, up.Name = "new", "new" }, fsm.Code_INVALID},
		"its name":       {func(up *fsm.NodeUp) { up.Name = record.Name }, fsm.Code_NAME_TAKEN},
		"its id as name": {func(up *fsm.NodeUp) { up.Name = record.Id }, fsm.Code_NAME_TAKEN},
		"a bad name":     {func(up *fsm.NodeUp) { up.Name = "a\nb" }, fsm.Code_INVALID},
	} {
		check(t, "registering with "+name, r.do(t, r.up(c.change)).Code, c.want)
	}
	boot := &fsm.NodeBoot{Node: record.Number, Boot: record.Boot}
	for _, c := range []*fsm.Command{
		{Kind: &fsm.Command_NodeDown{NodeDown: &fsm.NodeDown{NodeBoot: boot, Forget: true}}},
		{Kind: &fsm.Command_NodeDrain{NodeDrain: &fsm.NodeDrain{NodeBoot: boot, Draining: true}}},
		{Kind: &fsm.Command_NodePacks{NodePacks: &fsm.NodePacks{NodeBoot: boot, Packs: []byte("[]")}}},
	} {
		check(t, c.String(), r.do(t, c).Code, fsm.Code_STALE)
	}
	resume := &fsm.NodeDrain{NodeBoot: r.boot, UntilResumed: true}
	check(t, "ending its own drain", r.do(t, &fsm.Command{Kind: &fsm.Command_NodeDrain{NodeDrain: resume}}).Code,
		fsm.Code_INVALID)
	witness := r.witness.State.NodeByID(r.witness.ID)
	body, err := (&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: witness.Number, Boot: witness.Boot}}).MarshalVT()
	must(t, err)
	_, err = r.call(t, "", "heartbeat", body)
	check(t, "the heartbeat of another node is stale", errors.Is(err, fsm.ErrStale), true)
	own := r.witness.State.NodeByID(r.id)
	check(t, "it is temporary and limited", own.Temporary && slices.Equal(own.Invited.GetUsers(), []string{"admin"}), true)
}

func (r *rogue) removal(t *testing.T) {
	r.cli("node", "rm", "--force", "rogue")
	for _, method := range []string{"light.hurry", "cluster.read"} {
		if _, err := r.CallLeader(t.Context(), method, nil); err == nil {
			t.Errorf("%s still works", method)
		}
	}
}
