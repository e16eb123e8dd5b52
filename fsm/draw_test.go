package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"pgregory.net/rapid"
)

// Only a few of each, so that commands often refer to the same things.
const (
	drawnKeys  = 16
	drawnNodes = 3
	// drawnReleases is more than the number of releases that are kept.
	drawnReleases = 8
)

// drawCommand draws a random command. Half of them have an actor.
func drawCommand(rt *rapid.T, m *model) *Command {
	c := drawKind(rt, m)
	c.Actor = rapid.SampledFrom([]*Actor{
		nil, nil, nil, nil, {User: "ann", Addr: "10.0.0.1"}, {User: "ann", Addr: "10.0.0.1"}, {User: "bob"}, {Addr: "::1"},
		{User: strings.Repeat("s", 65)},
	}).Draw(rt, "actor")
	if u := m.users[c.Actor.GetUser()]; u != nil && m.level >= Level4 { // as a node sees it, perhaps long ago
		c.Actor = &Actor{
			User: u.Name, ByPassword: rapid.Bool().Draw(rt, "by password"),
			Epoch:      rapid.SampledFrom([]uint64{u.Epoch, u.Epoch, u.Epoch, u.FirstEpoch, 1}).Draw(rt, "epoch"),
			Narrowed:   rapid.SampledFrom([]uint64{u.Narrowed, u.Narrowed, u.Narrowed, 0}).Draw(rt, "narrowed"),
			SigningKey: rapid.SampledFrom([]string{"", "", "", "k"}).Draw(rt, "signing key"),
		}
	}
	if c.Actor != nil && m.level >= Level5 {
		c.Actor.OwnOnly = rapid.Bool().Draw(rt, "own only")
	}
	return c
}

// drawKind draws a command that is usually valid in the model's state.
func drawKind(rt *rapid.T, m *model) *Command {
	reason := rapid.SampledFrom([]string{ReasonWorkerLost, ReasonWorkerLost, ReasonWorkerLost, ReasonDrain, ReasonNotStarted})
	kinds := []int{1, 3, 2, 1, 3, 2, 1, 3, 2, 1, 3, 2, 2, 4, 4, 5, 6, 6, 7, 8, 8, 9, 10, 11, 11, 12, 13, 13, 14, 15, 15, 16, 17, 18, 18, 19, 20, 21, 22, 22, 22, 23, 24, 24, 30, 30, 31, 32, 32, 32, 33, 33, 33, 34, 25, 25, 26, 26, 26, 26, 26, 27, 28, 29, 29, 39, 36, 36, 37, 38, 38, 44, 44, 44, 44, 44, 35, 35, 35, 47, 47, 47, 47, 47, 51, 51, 52, 52, 53, 53, 53}
	switch kind := rapid.SampledFrom(kinds).Draw(rt, "command"); kind {
	case 1:
		return drawSubmit(rt, m)
	case 2:
		key, attempt := drawTask(rt, m, Status_PENDING, Status_SCHEDULED, Status_RETRY)
		return assign(key, attempt+1, drawPlace(rt, m))
	case 3:
		key, attempt := drawTask(rt, m, Status_STARTED)
		if rapid.Bool().Draw(rt, "success") {
			return finish(key, attempt, "3", logged(drawLog(rt)), func(f *Finish) {
				f.Files, f.Usage = drawFiles(rt), drawUsage(rt, m)
				if f.ResultBlob = drawBlob(rt); f.ResultBlob != nil {
					f.Result = nil
				}
			})
		}
		return fail(key, attempt, retryIn(rapid.Int64Range(-1, 400).Draw(rt, "retry in")), func(f *Finish) {
			f.Permanent = rapid.IntRange(0, 5).Draw(rt, "permanent") == 5
			f.WantsRetry = rapid.Bool().Draw(rt, "wants retry")
			f.Log, f.Usage = drawLog(rt), drawUsage(rt, m)
		})
	case 4:
		key, attempt := drawTask(rt, m, Status_STARTED)
		return release(key, attempt, reason.Draw(rt, "reason"))
	case 5:
		key, _ := drawTask(rt, m, Status_PENDING, Status_SCHEDULED, Status_RETRY, Status_STARTED)
		return cancel(rapid.SampledFrom([]string{key.String(), key.String(), "a", "b", "none"}).Draw(rt, "id"))
	case 6:
		return tick(rapid.Uint32Range(0, 4).Draw(rt, "limit"))
	case 7:
		usedBytes := uint64(0)
		if m.level >= Level4 {
			usedBytes = rapid.SampledFrom([]uint64{0, 1, MinUploadSize}).Draw(rt, "used uploads")
		}
		return purge(&Purge{
			MaxUsedUploadBytes: usedBytes,
			FinishedBeforeMs:   m.now - rapid.Int64Range(0, 2000).Draw(rt, "age"),
			MaxCount:           rapid.Uint64Range(0, 6).Draw(rt, "count"), MaxBytes: rapid.Uint64Range(0, 600).Draw(rt, "bytes"),
			Limit:         rapid.Uint32Range(0, 5).Draw(rt, "limit"),
			AuditBeforeMs: m.clock() - rapid.Int64Range(0, 20_000).Draw(rt, "audit age"),
			MaxAuditBytes: rapid.SampledFrom([]uint64{0, 0, 100, 1000}).Draw(rt, "audit bytes"),
			MaxFileBytes:  rapid.SampledFrom([]uint64{0, 0, 100, 750}).Draw(rt, "file bytes"),
			MaxEventBytes: rapid.SampledFrom([]uint64{0, 0, 0, 100, 500}).Draw(rt, "event bytes"),
		})
	case 8:
		return drawUp(rt, m)
	case 9:
		return down(drawPlace(rt, m), reason.Draw(rt, "reason"), rapid.IntRange(0, 3).Draw(rt, "forget") == 3)
	case 10:
		c := drain(drawPlace(rt, m), rapid.IntRange(0, 3).Draw(rt, "draining") == 3)
		if d := c.GetNodeDrain(); rapid.Bool().Draw(rt, "until resumed") {
			d.UntilResumed, d.TimeoutMs = true, rapid.Int64Range(0, 2).Draw(rt, "drain timeout")*1000
			d.Force = rapid.Bool().Draw(rt, "force")
		}
		return c
	case 11:
		name := rapid.SampledFrom([]string{"p", "p", "p", "p", "q", "p.f", "p@1", ""}).Draw(rt, "pack")
		release := fmt.Sprint(rapid.IntRange(1, drawnReleases).Draw(rt, "release"))
		digest := rapid.SampledFrom([]string{"", "", "", "", "", "", "", "other"}).Draw(rt, "digest")
		script := m.level > 1 && rapid.Bool().Draw(rt, "script")
		var parts []*Blob
		if m.level >= Level4 && rapid.Bool().Draw(rt, "parts") {
			parts = []*Blob{{Digest: digestOf("part"), Size: 1024}}
		}
		return packPut(name, release, func(p *PackPut) { p.Digest, p.Script, p.Parts = digestOf(release+digest), script, parts })
	case 12:
		name, release := drawRelease(rt, m)
		return packUse(name, release)
	case 13:
		name, release := drawRelease(rt, m)
		return packRemove(&PackRemove{
			Name: name, Release: rapid.SampledFrom([]string{release, release, release, ""}).Draw(rt, "release or all"),
			Force: rapid.Bool().Draw(rt, "force"), Limit: rapid.Uint32Range(0, 3).Draw(rt, "limit"),
			Resume: rapid.IntRange(0, 2).Draw(rt, "resume") == 2,
		})
	case 15:
		return drawUserPut(rt, m)
	case 16:
		return userRemove(rapid.SampledFrom(drawnUsers).Draw(rt, "user"))
	case 17:
		version := rapid.SampledFrom([]uint64{m.signing.GetVersion(), m.signing.GetVersion(), 0, m.index + 9}).Draw(rt, "version")
		ids := rapid.SampledFrom([]string{"a", "b", "ba", "", "abcdefghi"}).Draw(rt, "keys")
		return keysPut(version, strings.Split(ids, "")...)
	case 18:
		version := rapid.SampledFrom([]uint64{m.rotation.GetVersion(), m.rotation.GetVersion(), 0, m.index + 9}).Draw(rt, "version")
		return secretPut(version, rapid.SampledFrom([]*SecretRotation{
			{From: "s1", To: "s2", Sealed: []byte("s2"), Phase: 1}, {From: "s1", To: "s2", Sealed: []byte("s2"), Phase: 2}, nil,
			{From: "s1", To: "s3", Sealed: []byte("s3"), Phase: 1}, {From: "s1", Phase: 1},
		}).Draw(rt, "rotation"))
	case 21:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		return clockStep(rapid.SampledFrom([]int64{0, -5000, 5000, -86_400_000}).Draw(rt, "ahead"))
	case 22:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		name, pack := drawVariable(rt)
		old := m.env[[2]string{name, pack}].GetVersion()
		version := rapid.SampledFrom([]uint64{0, 0, old, old, m.index + 9}).Draw(rt, "version")
		return envPut(name, pack, rapid.SampledFrom([]string{"v1", "v2", "v3", "v4", ""}).Draw(rt, "value"), version)
	case 23:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		name, pack := drawVariable(rt)
		return envRemove(name, rapid.SampledFrom([]string{pack, pack, ""}).Draw(rt, "pack or all"))
	case 24:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		c := filePut(rapid.SampledFrom([]*Blob{blobOf("a", 700), blobOf("d", 0), {Digest: []byte("short")}, nil}).Draw(rt, "upload"),
			rapid.Int64Range(0, 600).Draw(rt, "keep"))
		c.GetFilePut().End = m.level >= Level3 && rapid.IntRange(0, 3).Draw(rt, "end") == 0
		return c
	case 30, 31, 32:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		return drawSchedule(rt, m, kind)
	case 35:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		key, _ := drawTask(rt, m, Status_SUCCESS, Status_FAILURE, Status_REVOKED)
		if m.level >= Level4 && rapid.Bool().Draw(rt, "only files") {
			key, _ = drawTask(rt, m, Status_SUCCESS)
			values := rapid.SampledFrom([][]byte{nil, []byte(`{"rest":1}`)})
			rest := &TaskRest{Id: key.String(), Args: values.Draw(rt, "args"), Result: values.Draw(rt, "result")}
			return &Command{Kind: &Command_FilesDelete{FilesDelete: &FilesDelete{Tasks: []*TaskRest{rest, {Id: "a"}, {Id: "b"}}}}}
		}
		return taskDelete(rapid.SampledFrom([]string{key.String(), key.String(), "a", "b"}).Draw(rt, "id"))
	case 33:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		return drawLimitPut(rt)
	case 34:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		return &Command{Kind: &Command_LimitRemove{LimitRemove: &LimitRemove{Type: rapid.SampledFrom(drawnLimits).Draw(rt, "limited type")}}}
	case 25, 26, 27, 28, 29:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		return drawWorkflow(rt, m, kind)
	case 44:
		if m.level < Level3 {
			return drawKind(rt, m)
		}
		return drawCheckpoint(rt, m)
	case 39:
		if m.level < Level3 {
			return levelRaise(Level3)
		}
		return drawWorkflow(rt, m, kind)
	case 36, 37, 38:
		if m.level < Level2 {
			return drawRaise(rt)
		}
		return drawWebhook(rt, m, kind)
	case 47:
		if m.level < Level4 {
			return drawKind(rt, m)
		}
		return drawInvitation(rt, m)
	case 53:
		if m.level < Level5 {
			return drawKind(rt, m)
		}
		return drawLedgerCommand(rt, m)
	case 51, 52:
		if m.level < Level4 {
			return drawKind(rt, m)
		}
		return drawRunCommand(rt, kind)
	case 20:
		return levelRaise(rapid.Uint32Range(0, MaxLevel).Draw(rt, "level"))
	case 19:
		return &Command{Kind: &Command_NodeLabel{NodeLabel: &NodeLabel{
			NodeBoot: drawPlace(rt, m), Forget: rapid.IntRange(0, 3).Draw(rt, "reset") == 3,
			Labels: rapid.SampledFrom([][]*Label{
				{{Key: "zone", Value: "eu"}}, {{Key: "gpu", Value: "yes"}, {Key: "a", Value: "1"}}, {{Key: "zone", Removed: true}}, nil,
				{{Key: "", Value: "x"}}, {{Key: "zone"}},
			}).Draw(rt, "labels"),
		}}}
	default:
		return nodePacks(drawPlace(rt, m), rapid.SampledFrom([]string{"", "p", "p,p@1"}).Draw(rt, "manifest"))
	}
}

// drawRaise draws the command that ends Level1.
func drawRaise(rt *rapid.T) *Command {
	return levelRaise(rapid.Uint32Range(Level2, MaxLevel).Draw(rt, "new level"))
}

func drawVariable(rt *rapid.T) (name, pack string) {
	return rapid.SampledFrom([]string{"A", "A", "B", ""}).Draw(rt, "variable"), rapid.SampledFrom([]string{"p", "q", "*"}).Draw(rt, "pack")
}

// drawnUsers are names of users. The last two are invalid.
var drawnUsers = []string{"ann", "ann", "ann", "bob", "bob", "c", "c d", ""}

func drawUserPut(rt *rapid.T, m *model) *Command {
	return userPut(rapid.SampledFrom(drawnUsers).Draw(rt, "user"), func(u *UserPut) {
		u.PasswordHash = rapid.SampledFrom([]string{"h1", "h2", ""}).Draw(rt, "hash")
		u.AllowedTasks = rapid.SampledFrom([][]string{nil, {"p.*", "q.f"}}).Draw(rt, "allowed tasks")
		u.Scopes = rapid.SampledFrom([][]string{{"admin"}, {"tasks:read", "admin"}, nil}).Draw(rt, "scopes")
		u.Create, u.KeepRights = rapid.Bool().Draw(rt, "create"), rapid.Bool().Draw(rt, "keep rights")
		u.Restore = m.level >= Level2 && rapid.Bool().Draw(rt, "restore")
	})
}

// drawLog draws the output of an attempt. One is too large for the index to cache the record, and
// one is longer than the limit.
func drawLog(rt *rapid.T) []byte {
	n := rapid.SampledFrom([]int{0, 0, 0, 0, 5, 5, 5, maxCachedRecord, maxLog + 1}).Draw(rt, "log")
	return []byte(strings.Repeat("l", n))
}

// drawBlob draws one of a few blobs: usually none, rarely an invalid one.
func drawBlob(rt *rapid.T) *Blob {
	return rapid.SampledFrom([]*Blob{
		nil, nil, nil, nil, blobOf("a", 700), blobOf("b", 90), nil, blobOf("a", 700), nil, {Digest: []byte("short"), Size: 1}, blobOf("c", 0),
	}).Draw(rt, "blob")
}

// drawFiles draws the files of a task: usually none, rarely invalid ones.
func drawFiles(rt *rapid.T) []*File {
	a, b, empty := &File{Blob: blobOf("a", 700), Name: "a.csv"}, &File{Blob: blobOf("b", 90), Type: "image/png"}, &File{Blob: blobOf("e", 0)}
	return rapid.SampledFrom([][]*File{
		nil, nil, nil, nil, nil, nil, {a}, {a}, {b, empty}, {a, b, {Blob: a.Blob, Name: "same"}}, nil, nil, {{Name: "none"}},
	}).Draw(rt, "files")
}

// drawRelease draws a release that is usually installed.
func drawRelease(rt *rapid.T, m *model) (pack, release string) {
	pack = rapid.SampledFrom([]string{"p", "p", "p", "q"}).Draw(rt, "pack")
	releases := []string{"1", "none"}
	for _, r := range m.packs[pack].GetReleases() {
		releases = append(releases, r.Release, r.Release, r.Release)
	}
	slices.Reverse(releases) // rapid draws the first elements more often
	return pack, rapid.SampledFrom(releases).Draw(rt, "release")
}

// drawUp draws a boot of a node: usually the next one, or the current one again.
func drawUp(rt *rapid.T, m *model) *Command {
	n := rapid.IntRange(1, drawnNodes).Draw(rt, "node")
	if m.credentials[fmt.Sprint("id", n+2)] != nil && rapid.Bool().Draw(rt, "invited node") {
		n += 2
	}
	id, name := fmt.Sprint("id", n), fmt.Sprint("name", n)
	last := uint64(1)
	for _, n := range m.nodes {
		if n.Id == id {
			last = n.Boot
		}
	}
	boots := []uint64{last, last, last + 1, last + 1, last - 1}
	names := []string{name, name, name, name, "name0"}
	c := up(id, rapid.SampledFrom(names).Draw(rt, "name"), rapid.SampledFrom(boots).Draw(rt, "boot"))
	c.GetNodeUp().Labels = rapid.SampledFrom([][]*Label{nil, nil, {{Key: "zone", Value: "us"}}}).Draw(rt, "labels")
	c.GetNodeUp().Isolation = rapid.SampledFrom([]*Isolation{nil, {Layers: []string{"landlock"}}}).Draw(rt, "isolation")
	c.GetNodeUp().Resources = rapid.SampledFrom([]*Resources{nil, {CpuMilli: 4000}}).Draw(rt, "resources")
	if m.level >= Level5 {
		c.GetNodeUp().Platform = rapid.SampledFrom([]*Platform{nil, {Name: "linux/arm64"}}).Draw(rt, "platform")
	}
	c.GetNodeUp().Temporary = m.level >= Level3 && rapid.Bool().Draw(rt, "temporary")
	c.GetNodeUp().Invited = m.level >= Level4 && rapid.IntRange(0, 9).Draw(rt, "invited") == 9
	return c
}

// drawPlace draws the current boot of a node, another boot, or none.
func drawPlace(rt *rapid.T, m *model) *NodeBoot {
	places := []*NodeBoot{nil, place(1, 1), place(2, 2), place(9, 1)}
	for i := range len(m.nodes) {
		n := m.nodes[uint32(i)+1]
		for range 5 {
			places = append(places, place(n.Number, n.Boot))
		}
	}
	slices.Reverse(places) // rapid draws the first elements more often
	return rapid.SampledFrom(places).Draw(rt, "place")
}

// drawTask draws a task, usually one with one of these statuses, and its last attempt or another
// one.
func drawTask(rt *rapid.T, m *model, fit ...Status) (Key, uint32) {
	key := k(rapid.IntRange(1, drawnKeys+1).Draw(rt, "key")) // no task has the last key
	var fitting []Key
	for key, t := range m.tasks {
		if slices.Contains(fit, t.Status) && !waits(t) {
			fitting = append(fitting, key)
		}
	}
	slices.SortFunc(fitting, func(a, b Key) int { return bytes.Compare(a[:], b[:]) })
	if len(fitting) > 0 && rapid.IntRange(0, 9).Draw(rt, "fits") < 9 {
		key = rapid.SampledFrom(fitting).Draw(rt, "fitting key")
	}
	attempt := rapid.Uint32Range(0, 3).Draw(rt, "attempt")
	if t := m.tasks[key]; t != nil && rapid.IntRange(0, 9).Draw(rt, "last") < 9 {
		attempt = t.Attempt
	}
	return key, attempt
}

// drawMoment draws the expiry or deadline of a task: usually none.
func drawMoment(rt *rapid.T, m *model, label string) *Moment {
	return rapid.SampledFrom([]*Moment{
		nil, nil, nil, nil, {AfterMs: 100}, {AfterMs: 600}, {AtMs: m.clock() + 300}, nil, {AtMs: max(1, m.clock()-100)},
	}).Draw(rt, label)
}

func drawSubmit(rt *rapid.T, m *model) *Command {
	tasks := rapid.SliceOfNDistinct(rapid.Custom(func(rt *rapid.T) *NewTask { return drawNew(rt, m) }), 1, 3,
		func(n *NewTask) string { return string(n.Key) }).Draw(rt, "tasks")
	for _, n := range tasks {
		drawRun(rt, m, n)
	}
	return keyed(rapid.SampledFrom([]string{"", "", "", "once", "", "", "", "twice", "", "once", strings.Repeat("k", 1025)}).Draw(rt, "idempotency key"),
		rapid.SampledFrom([]string{"hash", "hash", "other"}).Draw(rt, "hash"), rapid.Int64Range(0, 600).Draw(rt, "keep"), tasks...)
}

func drawNew(rt *rapid.T, m *model) *NewTask {
	n := task(rapid.IntRange(1, drawnKeys).Draw(rt, "new key"))
	for m.level >= Level3 && m.wasDeleted[Key(n.Key)] {
		n.Key[0]++ // only the owner of a deleted task can send its key again, but the actor is drawn later
	}
	n.CustomId = rapid.SampledFrom([]string{"", "", "", "a", "", "", "b", "", "", "", strings.Repeat("n", 1025)}).Draw(rt, "name")
	n.Type = rapid.SampledFrom([]string{"p.f", "p.g", "q.f"}).Draw(rt, "type")
	if len(m.packs) > 0 && rapid.Bool().Draw(rt, "released") {
		var pack string
		pack, n.Release = drawRelease(rt, m)
		n.Type = pack + n.Type[1:]
	}
	// With the last one, the record is too large for the index to cache.
	n.Args = []byte(strings.Repeat("x", rapid.SampledFrom([]int{0, 7, 30, maxCachedRecord + 1}).Draw(rt, "args")))
	if n.ArgsBlob = drawBlob(rt); n.ArgsBlob != nil && rapid.IntRange(0, 9).Draw(rt, "args too") < 9 {
		n.Args = nil
	}
	n.Priority = rapid.Uint32Range(0, MaxPriority+1).Draw(rt, "priority")
	n.Where = rapid.SampledFrom([]string{"", "", "", "", "zone=eu", "", "gpu=yes,zone=eu", "zone=us", "", "", "", "zone=,x", "", "b=1,a=1"}).Draw(rt, "where")
	n.Tagged = m.level >= Level3 && rapid.Bool().Draw(rt, "tagged")
	if m.level >= Level3 {
		n.Parent = rapid.SampledFrom([]string{"", "a"}).Draw(rt, "parent")
		n.LostAfterMs = rapid.SampledFrom([]int64{0, 60_000}).Draw(rt, "lost after")
	}
	if m.level >= Level5 {
		n.ProgramStart = rapid.Uint64Range(0, 1).Draw(rt, "program start")
		n.Folder = rapid.SampledFrom([][]byte{nil, nil, make([]byte, 32), make([]byte, 32), nil, nil, {1}}).Draw(rt, "folder")
	}
	if m.level >= Level6 {
		n.Open = rapid.IntRange(0, 4).Draw(rt, "open") == 0
	}
	n.Tags = rapid.SampledFrom([][]string{nil, {"t"}}).Draw(rt, "tags")
	n.DelayMs = rapid.SampledFrom([]int64{0, 0, 0, 100, 500}).Draw(rt, "delay")
	n.EtaMs = rapid.SampledFrom([]int64{0, 0, 0, m.clock() + 700, m.clock() - 100}).Draw(rt, "eta")
	n.Retry = rapid.SampledFrom([]*Retry{
		nil, {MaxAttempts: 2}, {MaxAttempts: 5}, {MaxAttempts: 5, On: &RetryOn{Failures: []string{"worker_lost"}}}, {On: &RetryOn{}},
	}).Draw(rt, "retry")
	n.Resources = rapid.SampledFrom([]*Resources{nil, nil, {CpuMilli: 2000, Memory: 1 << 30}}).Draw(rt, "resources")
	if m.level >= Level5 && n.Resources != nil && rapid.Bool().Draw(rt, "share") {
		n.Resources = &Resources{CpuMilli: 2000, Memory: 1 << 30, GpuShare: 250}
	}
	n.Files = drawFiles(rt)
	n.Expires, n.Deadline = drawMoment(rt, m, "expires"), drawMoment(rt, m, "deadline")
	n.Limit = drawLimit(rt)
	n.NodeBoot, n.Cache = drawPlace(rt, m), drawCache(rt)
	if m.level < Level2 { // no node proposes it, and the snapshots of that level have no cache
		n.Cache = nil
	}
	return n
}
