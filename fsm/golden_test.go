package fsm

import (
	"bytes"
	"encoding/hex"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

var update = flag.Bool("update", false, "write the golden files")

// goldenCommands returns one command of each kind, with every field set.
func goldenCommands() []*Command {
	key, rangeKey := Key{0x01, 0x92, 0x3b, 15: 0xff}, Key{0x01, 0x92, 0x3c}
	at := &NodeBoot{Node: 3, Boot: 1700000000001}
	root := &Actor{User: "root", Addr: "192.0.2.7"}
	checked := &Actor{User: "root", Addr: "192.0.2.7", Epoch: 3, Narrowed: 5, ByPassword: true, ApiKey: 7, SigningKey: "k1", OwnOnly: true}
	plot := &File{Blob: &Blob{Digest: bytes.Repeat([]byte{0xf1}, 32), Size: 123}, Name: "plot.png", Type: "image/png"}
	task := &NewTask{
		Key: key[:], CustomId: "nightly", Type: "test.add", Args: []byte(`{"a":1,"b":2}`), Priority: 7,
		DelayMs: 1500, EtaMs: 1700000005000, TimeoutMs: 60000,
		Retry: &Retry{MaxAttempts: 5, InitialMs: 100, Factor: 2.5, MaxMs: 10000, Jitter: 0.25, On: &RetryOn{Failures: []string{ReasonTimeout, "ValueError"}}},
		Tags:  []string{"a", "b"}, NodeBoot: at, Release: "1.0+3fa9c1e2b4d5",
		ArgsBlob: &Blob{Digest: bytes.Repeat([]byte{0xa7}, 32), Size: 70000}, Where: "gpu=yes,zone=eu",
		Resources: &Resources{CpuMilli: 500, Memory: 4 << 30, Gpus: 1, GpuShare: 250, Concurrency: 200, Group: "g"}, Files: []*File{plot},
		Limit:   &Limit{Key: "customer-42", Running: 3, Rate: &Rate{Tasks: 10, PerMs: 60000}},
		Expires: &Moment{AfterMs: 60000, AtMs: 1700000060000, TimerMs: 1}, Deadline: &Moment{AfterMs: 90000, AtMs: 1700000090000, TimerMs: 1},
		Cache: &Cache{Key: bytes.Repeat([]byte{0xca}, 32), MaxAgeMs: 604800000, Renew: true, SameOptions: true}, Tagged: true,
		Parent: "order-7", Latest: true, After: []string{"order-8"}, Unconfirmed: true, RunsCode: true, Protected: true,
		Trace: &Trace{Traceparent: "00-0a-0b-01", Tracestate: "a=1", Baggage: "b=2"}, LostAfterMs: 300000,
		Run: "search", Calls: 20, RetryOf: rangeKey[:],
		Resume: &Resume{Keys: rangeKey[:], Code: []byte{0xc0, 0xde}, AnyRelease: true, Secrets: []string{"KEY"}},
		Inputs: 1, Readers: 2, ProgramStart: 0x57a7, Folder: bytes.Repeat([]byte{0xf0}, 32), Program: true, Open: true,
	}
	task.OnAbort = &OnAbort{
		Type: "test.undo", TimeoutMs: 500, Retry: task.Retry, Where: "zone=eu", Resources: task.Resources,
		RunsCode: true, Protected: true, LostAfterMs: 60000,
	}
	stepCache := &StepCache{Options: task.Cache, AnyOrder: true, Forced: true}
	failure := &Failure{Type: "ValueError", Message: "no", Traceback: "line 1", Exception: `{"args":["no"]}`}
	return []*Command{
		{Kind: &Command_Submit{Submit: &Submit{
			Tasks:          []*NewTask{task},
			IdempotencyKey: "once", BodyHash: []byte{0xde, 0xad}, KeepKeyMs: 86400000,
		}}},
		{Kind: &Command_Assign{Assign: &Assign{Key: key[:], Attempt: 2, NodeBoot: at, Pack: "test@1.0", Unconfirmed: true}}},
		{Kind: &Command_Begin{Begin: &Begin{Key: key[:], Attempt: 2, LeaseMs: 30000}}},
		{Kind: &Command_Checkpoint{Checkpoint: &Checkpoint{Key: key[:], Attempt: 2, Saved: &Saved{
			Number: 7, Attempt: 2, TimeMs: 1700000000100, Value: []byte(`{"step":7}`), ValueBlob: task.ArgsBlob,
			Files: task.Files, Release: "1.0",
		}}}},
		{Kind: &Command_Finish{Finish: &Finish{
			Key: key[:], Attempt: 2, Result: []byte(`3`), Error: failure,
			Reason: ReasonError, RunUs: 1234, Permanent: true, RetryInMs: 250, Log: []byte("step 1\n"),
			ResultBlob: &Blob{Digest: bytes.Repeat([]byte{0x7a}, 32), Size: 80000}, WantsRetry: true, RetryAfterMs: 30000,
			Files: []*File{plot}, Aborted: true, Again: &Again{
				DelayMs: 1500, Args: []byte(`{"a":2}`), ArgsBlob: plot.Blob, After: []string{"order-8"},
				SetPriority: true, Priority: 3, SetWhere: true, Where: "zone=us", TimeoutMs: 9000,
			},
			Args: []byte(`{"a":3}`),
			Held: &Held{
				Value: &Blob{Digest: rangeKey[:], Size: 70_000}, NodeBoot: &NodeBoot{Node: 1, Boot: 2}, Depth: 3,
				Files:  []*File{{Blob: &Blob{Digest: key[:], Size: 9000}, Name: "part", Type: "text/plain"}},
				PathUs: 7000, ShareUs: 9000, Copied: true,
			},
			Usage: &Measured{
				Worker: 2, QueuedUs: 10, EnvironmentUs: 20, ImportUs: 30, TransferUs: 40, ComputeUs: 1164, CpuUs: 900,
				Memory: 15 << 20, Succeeded: 7, Failed: 1, Crowded: true, Reads: "{}",
				GpuUs: 600, GpuBusyUs: 300, GpuMemory: 2 << 30, Outside: "nothing",
			},
		}}},
		{Kind: &Command_Requeue{Requeue: &Requeue{
			Key: key[:], Attempt: 2, Reason: ReasonDrain, Lost: []*LostInput{{Key: rangeKey[:], Remade: 1}},
			Unchanged: true,
		}}},
		{Kind: &Command_Cancel{Cancel: &Cancel{Id: "nightly", LetFinish: true}}},
		{Actor: root, Kind: &Command_TaskDelete{TaskDelete: &TaskDelete{Id: "nightly"}}},
		{Kind: &Command_Tick{Tick: &Tick{Limit: 100}}},
		{Kind: &Command_Purge{Purge: &Purge{
			FinishedBeforeMs: 1700000000000, MaxCount: 1000, MaxBytes: 1 << 30, Limit: 50,
			AuditBeforeMs: 1690000000000, MaxAuditBytes: 1 << 26, MaxKeys: 1_000_000, MaxKeyBytes: 1 << 29,
			MaxFileBytes: 10 << 30, MaxEventBytes: 64 << 20, KeepFromIndex: 812, RunsBeforeMs: 1690000000000, MaxUsedUploadBytes: 1 << 28,
		}}},
		{Actor: root, Kind: &Command_FilesDelete{FilesDelete: &FilesDelete{Tasks: []*TaskRest{
			{Id: "nightly", Args: []byte(`{"call":"1"}`), Result: []byte(`{"value":"2"}`)}, {Id: "weekly"},
		}}}},
		{Kind: &Command_NodeUp{NodeUp: &NodeUp{
			Id: "6f1e", Name: "alpha", Boot: 1700000000001, Slots: 8, Packs: []byte(`[]`), Http: "http://alpha:8080", Version: "1.2.3",
			Labels:    []*Label{{Key: "zone", Value: "eu", Removed: true}},
			Isolation: &Isolation{Layers: []string{"landlock"}, Gaps: []string{"tasks can stop the node"}, HidesFiles: true},
			Temporary: true, Invited: true,
			Platform:  &Platform{Name: "linux/arm64", Libc: "2.36", Pythons: []string{"3.12"}, Cuda: "12.4"},
			Resources: &Resources{CpuMilli: 8000, Memory: 16 << 30, Gpus: 2, GpuShare: 1, Concurrency: 1, Group: "g"},
		}}},
		{Kind: &Command_NodeDown{NodeDown: &NodeDown{NodeBoot: at, Reason: ReasonWorkerLost, Forget: true}}},
		{Kind: &Command_NodeDrain{NodeDrain: &NodeDrain{NodeBoot: at, Draining: true, UntilResumed: true, TimeoutMs: 30000, Force: true}}},
		{Kind: &Command_PackPut{PackPut: &PackPut{
			Name: "test", Release: "1.0+3fa9c1e2b4d5", Version: "1.0", Digest: bytes.Repeat([]byte{0x3f}, 32), Size: 4096,
			Kind: "python", Info: []byte(`{}`), Script: true, Unlisted: true,
			Parts: []*Blob{{Digest: bytes.Repeat([]byte{0x4f}, 32), Size: 10240}},
		}}},
		{Kind: &Command_PackUse{PackUse: &PackUse{Name: "test", Release: "1.0+3fa9c1e2b4d5"}}},
		{Kind: &Command_PackRemove{PackRemove: &PackRemove{Name: "test", Release: "1.0+3fa9c1e2b4d5", Force: true, Limit: 1000, Resume: true}}},
		{Kind: &Command_NodePacks{NodePacks: &NodePacks{NodeBoot: at, Packs: []byte(`[]`)}}},
		{Actor: root, Kind: &Command_UserPut{UserPut: &UserPut{
			Name: "ann", PasswordHash: "$argon2id$v=19$m=65536,t=1,p=4$c2FsdA$aGFzaA", AllowedTasks: []string{"p.main.f", "q.*"},
			Scopes: []string{"tasks:write", "admin"}, Create: true, KeepRights: true, Restore: true,
		}}},
		{Actor: root, Kind: &Command_UserRemove{UserRemove: &UserRemove{Name: "ann"}}},
		{Actor: checked, Kind: &Command_ApiKeyAdd{ApiKeyAdd: &ApiKeyAdd{User: "ann", Key: &ApiKey{
			Name: "web", Hash: keyHash("1"), Scopes: []string{"tasks:read"}, AllowedTasks: []string{"p.*"},
			ExpiresMs: 1800000000000, CreatedMs: 1, UsedMs: 2, ReadOnly: true, Inviter: "root", InviterKey: 7,
		}}}},
		apiKeyRevoke("ann", "1"),
		apiKeyUse("ann", "1", 1700000000000),
		{Actor: root, Kind: &Command_SigningKeysPut{SigningKeysPut: &SigningKeysPut{Version: 41, Keys: []*SigningKey{{
			Id: "k1", Algorithm: "EdDSA", PublicDer: []byte{0x30, 0x2a}, Sealed: []byte{0x5e, 0xa1}, SealedBy: "s1",
			CreatedMs: 1700000000000, VerifyUntilMs: 1700000900000,
		}}}}},
		{Actor: root, Kind: &Command_NodeLabel{NodeLabel: &NodeLabel{NodeBoot: at, Labels: []*Label{{Key: "zone", Value: "eu", Removed: true}}, Forget: true}}},
		levelRaise(2),
		clockStep(-86400000),
		{Actor: root, Kind: &Command_EnvPut{EnvPut: &EnvPut{Name: "API_KEY", Pack: "test", Sealed: []byte{0x5e, 0xa3}, SealedBy: "s1", Version: 43}}},
		{Actor: root, Kind: &Command_EnvRemove{EnvRemove: &EnvRemove{Name: "API_KEY", Pack: "test"}}},
		{Actor: root, Kind: &Command_WorkflowStart{WorkflowStart: &WorkflowStart{
			Key: rangeKey[:], Name: "nightly", IdempotencyKey: "once", BodyHash: []byte{0xde, 0xad}, KeepKeyMs: 86400000,
			Steps: []*NewStep{{
				Step: &Step{
					Name: "charge", Task: key[:], After: []uint32{0}, Each: []byte(`[1,2]`), Condition: []byte(`"always"`),
					ContinueOnFailure: true, Cache: stepCache, Reuse: [][]byte{key[:]},
				},
				Task: task,
			}},
		}}},
		{Kind: &Command_StepRun{StepRun: &StepRun{
			Key: key[:], FirstKey: rangeKey[:], Total: 3, From: 1, Until: 2, NewParts: []*NewPart{{
				Part: 1, Args: []byte(`{"a":1}`), ArgsBlob: plot.Blob, Files: []*File{plot}, NodeBoot: place(3, 7),
				Cache: task.Cache, CopyOf: key[:],
			}},
			NodeBoot: place(3, 7), IfSucceeded: key[:], Cache: task.Cache,
		}}},
		{Kind: &Command_StepEnd{StepEnd: &StepEnd{Key: key[:], Skipped: true, Error: failure}}},
		{Actor: root, Kind: &Command_WorkflowCancel{WorkflowCancel: &WorkflowCancel{Key: rangeKey[:]}}},
		{Actor: root, Kind: &Command_WorkflowRerun{WorkflowRerun: &WorkflowRerun{
			Key: rangeKey[:], Reruns: 1, Steps: []*RerunStep{{
				Step: 2, Key: key[:], Release: "1.0+3fa9c1e2b4d5", OnlyFailed: true, Cache: stepCache, Reuse: true,
			}},
		}}},
		{Actor: root, Kind: &Command_WorkflowDelete{WorkflowDelete: &WorkflowDelete{Key: rangeKey[:], Reruns: 1, Tasks: [][]byte{key[:]}}}},
		{Actor: root, Kind: &Command_WebhookPut{WebhookPut: &WebhookPut{
			Name: "pager", Url: "https://example.org/hook", Filter: []byte(`{"status":["FAILURE"]}`), Sealed: []byte{0x5e, 0xa3},
			SealedBy: "s1", Version: 45, Enable: true,
		}}},
		{Actor: root, Kind: &Command_WebhookRemove{WebhookRemove: &WebhookRemove{Name: "pager"}}},
		{Kind: &Command_WebhookAck{WebhookAck: &WebhookAck{Name: "pager", Version: 45, Progress: &WebhookProgress{
			Number: 7, Index: 812, Position: 3, Accepted: 100, Dropped: 2, AcceptedMs: 1700000000000, FailingMs: 1700000001000,
			Error: "answered 500", Disabled: true,
			Retries: []*WebhookRetry{{
				Index: 811, Position: 2, Attempts: 4, FirstMs: 1700000000500, NextMs: 1700000002000,
				Count: 9, AfterIndex: 805, AfterPosition: 1,
			}},
		}}}},
		{Actor: root, Kind: &Command_FilePut{FilePut: &FilePut{Blob: plot.Blob, KeepMs: 3600000, End: true, NodeId: "id1"}}},
		{Actor: root, Kind: &Command_SchedulePut{SchedulePut: &SchedulePut{
			Name: "nightly", Owner: "ann", Paused: true, Version: 44, NextMs: 1700000600000, Plan: &SchedulePlan{
				Workflow: []byte(`{}`), Cron: "0 3 * * *", Timezone: "Europe/Berlin", AtMs: 1700000500000, Missed: MissedAll, Overlap: OverlapForbid,
				Task: []byte(`{"type":"test.add"}`), Pack: "test", Tagged: true,
			},
		}}},
		{Actor: root, Kind: &Command_ScheduleRemove{ScheduleRemove: &ScheduleRemove{Name: "nightly", Version: 44}}},
		{Kind: &Command_ScheduleFire{ScheduleFire: &ScheduleFire{
			Name: "nightly", Version: 44, TickMs: 1700000600000, NextMs: 1700000700000, LastMs: 1700000650000,
			Reason: ReasonError, Error: "no such type", Task: &NewTask{Key: key[:], Type: "test.add"}, Workflow: &WorkflowStart{Key: key[:], Name: "nightly"},
		}}},
		{Actor: root, Kind: &Command_LimitPut{LimitPut: &LimitPut{
			Type: "test.*", Running: 5, Rate: &Rate{Tasks: 100, PerMs: 1000}, Paused: true, KeepRunning: true, KeepRate: true, KeepPaused: true,
		}}},
		{Actor: root, Kind: &Command_LimitRemove{LimitRemove: &LimitRemove{Type: "test.*"}}},
		{Actor: root, Kind: &Command_SecretRotate{SecretRotate: &SecretRotate{Version: 42, Rotation: &SecretRotation{
			From: "s1", To: "s2", Sealed: []byte{0x5e, 0xa2}, Phase: 2, Version: 42, StartedMs: 1700000000000,
		}}}},
		authorityPut("certificate", 42),
		{Actor: root, Kind: &Command_InvitationPut{InvitationPut: &InvitationPut{Invitation: &Invitation{
			Id: "0a1b2c3d4e", Hash: digestOf("secret"), Temporary: true, CreatedMs: 1700000000000, ExpiresMs: 1700003600000,
			MaxUses: 2, Uses: 1, Users: []string{"ann"}, Packs: []string{"test"}, CreatedBy: "root", Pool: "gpu",
			Failure: "no quota", FailedMs: 1700000001000, Receipts: [][]byte{{0x7e}}, Closed: true, Origin: &Origin{ApiKey: 7},
		}}}},
		invitationRemove("0a1b2c3d4e"),
		redeem("0a1b2c3d4e", "id1"),
		credentialRemove("id1", true),
		{Actor: root, Kind: &Command_RunReport{RunReport: &RunReport{
			Name: "search", StartId: 0x5eed, AgeMs: 1500, Fetched: true, ProgramTask: "train", Commit: "3fa2c1d-dirty",
			Program: &RunProgram{
				Total: 200, Reused: 50, Failed: 2, Dropped: 3, PreparingMs: 700, UploadingMs: 300, Parallel: 64, Active: true,
				Correction: &RunCorrection{Done: 1, Failed: -2, Cancelled: -3, Running: -4},
			},
		}}},
		{Actor: root, Kind: &Command_RunCancel{RunCancel: &RunCancel{Owner: "ann", Name: "search", Undo: true}}},
		{Actor: root, Kind: &Command_LedgerAppend{LedgerAppend: &LedgerAppend{Name: "study", Id: 7, After: 12, Entry: "trial"}}},
		{Actor: root, Kind: &Command_LedgerRemove{LedgerRemove: &LedgerRemove{Owner: "ann", Name: "study", Id: 7}}},
	}
}

// TestGoldenCommands checks the encoding of every command. It must never change, because entries
// are stored in logs. A new field only adds bytes: see "Changing a command" in doc.go.
func TestGoldenCommands(t *testing.T) {
	covered := map[protoreflect.Name]bool{}
	for _, c := range goldenCommands() {
		kind := c.ProtoReflect().WhichOneof(c.ProtoReflect().Descriptor().Oneofs().ByName("kind"))
		covered[kind.Name()] = true
		t.Run(string(kind.Name()), func(t *testing.T) {
			wantAllSet(t, c.ProtoReflect().Get(kind).Message())
			if c.GetApiKeyAdd() != nil { // the other actors are those of level 1
				wantAllSet(t, c.Actor.ProtoReflect())
			}
			e := &Entry{NowMs: 1700000000123, Commands: []*Command{c}}
			got, err := EncodeEntry(e)
			if err != nil {
				t.Fatal(err)
			}
			want := golden(t, string(kind.Name()), got)
			if !bytes.Equal(got, want) {
				t.Errorf("encoded:\n%x\nwant:\n%x", got, want)
			}
			back, err := DecodeEntry(want)
			if err != nil {
				t.Fatal(err)
			}
			if !proto.Equal(back, e) {
				t.Errorf("decoded %v, want %v", back, e)
			}
		})
	}
	fields := (&Command{}).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); !covered[f.Name()] {
			t.Errorf("command %d, %s, has no golden bytes: add it to goldenCommands and run the test with -update", f.Number(), f.Name())
		}
	}
	files, err := filepath.Glob("testdata/*.golden")
	if err != nil || len(files) != fields.Len() {
		t.Errorf("%d golden files for %d commands, %v", len(files), fields.Len(), err)
	}
}

func TestGoldenChecksum(t *testing.T) {
	got, err := (&Blob{Size: 1, Checksum: 1<<32 | 7}).MarshalVT()
	if want := "1001188780808010"; err != nil || hex.EncodeToString(got) != want {
		t.Errorf("encoded %x, %v; want %s", got, err, want)
	}
}

// TestGoldenBefore checks that commands from older versions, which lack some fields, can still be read.
// They must decode to commands without these fields, and encode to the same bytes.
func TestGoldenBefore(t *testing.T) {
	unlink := func(n *NewTask) {
		n.Parent, n.Trace, n.Latest, n.After, n.OnAbort, n.Unconfirmed = "", nil, false, nil, nil, false
		n.Resources.Concurrency, n.Resources.Group, n.RunsCode, n.Protected = 0, "", false, false
		n.LostAfterMs, n.Run, n.Calls, n.Resume, n.RetryOf = 0, "", 0, nil, nil
		n.Inputs, n.Readers, n.ProgramStart, n.Folder, n.Program, n.Resources.GpuShare = 0, 0, 0, nil, false, 0
		n.Open = false
	}
	fields := map[string]func(*Command){
		"assign": func(c *Command) { a := c.GetAssign(); a.Pack, a.Unconfirmed = "", false },
		"api_key_add": func(c *Command) {
			c.Actor, c.GetApiKeyAdd().Key.ReadOnly = &Actor{User: c.Actor.User, Addr: c.Actor.Addr}, false
			c.GetApiKeyAdd().Key.Inviter, c.GetApiKeyAdd().Key.InviterKey = "", 0
		},
		"invitation_put": func(c *Command) { c.GetInvitationPut().Invitation.Origin = nil },
		"requeue":        func(c *Command) { c.GetRequeue().Lost, c.GetRequeue().Unchanged = nil, false },
		"run_report": func(c *Command) {
			r := c.GetRunReport()
			r.Program.Correction, r.Program.Parallel, r.Program.Active, r.Fetched, r.ProgramTask = nil, 0, false, false, ""
			r.Commit = ""
		},
		"cancel": func(c *Command) { c.GetCancel().LetFinish = false },
		"submit": func(c *Command) {
			n := c.GetSubmit().Tasks[0]
			unlink(n)
			n.Release, n.ArgsBlob, n.Where, n.Resources, n.Files = "", nil, "", nil, nil
			n.Expires, n.Deadline, n.Limit, n.Cache, n.Retry.On, n.Tagged = nil, nil, nil, nil, nil, false
		},
		"finish": func(c *Command) {
			f := c.GetFinish()
			f.Again, f.Aborted, f.Usage, f.Held, f.Args = nil, false, nil, nil, nil
			f.Log, f.ResultBlob, f.WantsRetry, f.RetryAfterMs, f.Files = nil, nil, false, 0, nil
			f.Error = &Failure{Type: f.Error.Type, Message: f.Error.Message, Traceback: f.Error.Traceback}
		},
		"workflow_start": func(c *Command) {
			s := c.GetWorkflowStart().Steps[0]
			s.Step.Cache, s.Step.Reuse = nil, nil
			s.Task = proto.CloneOf(goldenCommands()[0].GetSubmit().Tasks[0]) // "submit" has changed the shared one
			s.Task.Cache.SameOptions, s.Task.Tagged = false, false
			unlink(s.Task)
		},
		"step_run": func(c *Command) {
			r := c.GetStepRun()
			r.Cache, r.NewParts[0].Cache, r.NewParts[0].CopyOf = nil, nil, nil
		},
		"workflow_rerun": func(c *Command) { s := c.GetWorkflowRerun().Steps[0]; s.Cache, s.Reuse = nil, false },
		"step_end":       func(c *Command) { c.GetStepEnd().Error.Exception = "" },
		"webhook_ack": func(c *Command) {
			r := c.GetWebhookAck().Progress.Retries[0]
			r.Count, r.AfterIndex, r.AfterPosition = 0, 0, 0
		},
		"node_up": func(c *Command) {
			n := c.GetNodeUp()
			n.Labels, n.Isolation, n.Resources, n.Temporary, n.Invited, n.Platform = nil, nil, nil, false, false, nil
		},
		"node_drain":   func(c *Command) { d := c.GetNodeDrain(); d.UntilResumed, d.TimeoutMs, d.Force = false, 0, false },
		"pack_put":     func(c *Command) { p := c.GetPackPut(); p.Script, p.Unlisted, p.Parts = false, false, nil },
		"schedule_put": func(c *Command) { c.GetSchedulePut().Plan.Tagged = false },
		"file_put":     func(c *Command) { p := c.GetFilePut(); p.End, p.NodeId = false, "" },
		"user_put":     func(c *Command) { c.GetUserPut().Restore = false },
		"purge": func(c *Command) {
			p := c.GetPurge()
			p.AuditBeforeMs, p.MaxAuditBytes, p.MaxKeys, p.MaxKeyBytes, p.MaxFileBytes = 0, 0, 0, 0, 0
			p.MaxEventBytes, p.KeepFromIndex, p.MaxUsedUploadBytes, p.RunsBeforeMs = 0, 0, 0, 0
		},
	}
	for _, c := range goldenCommands() {
		name := string(c.ProtoReflect().WhichOneof(c.ProtoReflect().Descriptor().Oneofs().ByName("kind")).Name())
		unset := fields[name]
		if unset == nil {
			continue
		}
		unset(c)
		got, err := EncodeEntry(&Entry{NowMs: 1700000000123, Commands: []*Command{c}})
		if err != nil {
			t.Fatal(err)
		}
		want := readGolden(t, "testdata/before/"+name+".golden")
		if !bytes.Equal(got, want) {
			t.Errorf("%s is encoded:\n%x\nwant:\n%x", name, got, want)
		}
		back, err := DecodeEntry(want)
		if err != nil || !proto.Equal(back.Commands[0], c) {
			t.Errorf("%s is decoded as %v, %v; want %v", name, back, err, c)
		}
	}
}

// wantAllSet checks that every field of a message is set, so that the golden bytes show each
// field's number and type.
func wantAllSet(t *testing.T, m protoreflect.Message) {
	t.Helper()
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch v := m.Get(f); {
		case f.FullName() == "pytasks.fsm.Blob.checksum": // few blobs have one; see TestGoldenChecksum
		case !m.Has(f):
			t.Errorf("the golden command sets no %s", f.FullName())
		case f.IsList() && f.Message() != nil:
			wantAllSet(t, v.List().Get(0).Message())
		case f.Message() != nil && f.Parent().Name() != "ScheduleFire": // Submit and WorkflowStart cover their fields
			wantAllSet(t, v.Message())
		}
	}
}

// golden returns the content of a golden file. With -update, it writes got to the file first.
func golden(t testing.TB, name string, got []byte) []byte {
	t.Helper()
	path := filepath.Join("testdata", name+".golden")
	if *update {
		if err := os.WriteFile(path, []byte(hex.EncodeToString(got)+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return readGolden(t, path)
}

func readGolden(t testing.TB, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	want, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	return want
}

// TestEntryPacked checks that large entries are compressed, unless that saves too little.
func TestEntryPacked(t *testing.T) {
	noise := make([]byte, 2*packAbove)
	for i, x := 0, uint32(1); i < len(noise); i++ {
		x = x*1664525 + 1013904223
		noise[i] = byte(x >> 24)
	}
	tests := []struct {
		name    string
		args    []byte
		packing byte
	}{
		{"small", []byte(`{}`), packedPlain},
		{"large", bytes.Repeat([]byte("abc"), packAbove), packedS2},
		{"noise", noise, packedPlain},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			e := &Entry{NowMs: 5, Commands: []*Command{submit(task(1, args(string(tt.args)))), tick(1)}}
			data, err := EncodeEntry(e)
			if err != nil {
				t.Fatal(err)
			}
			if data[0] != entryVersion || data[1] != tt.packing {
				t.Errorf("envelope %x, want version %d, packing %d", data[:2], entryVersion, tt.packing)
			}
			back, err := DecodeEntry(data)
			if err != nil {
				t.Fatal(err)
			}
			if !proto.Equal(back, e) {
				t.Error("the decoded entry differs from the original")
			}
		})
	}
}

// TestDecodeEntryRefuses checks the errors of invalid entries.
func TestDecodeEntryRefuses(t *testing.T) {
	good, err := EncodeEntry(&Entry{Commands: []*Command{tick(1)}})
	if err != nil {
		t.Fatal(err)
	}
	unknown := protowire.AppendTag(nil, 77, protowire.BytesType) // command 77
	unknown = protowire.AppendBytes(unknown, []byte("x"))
	body := protowire.AppendTag(nil, 2, protowire.BytesType)
	body = protowire.AppendBytes(body, unknown)
	tests := []struct {
		name string
		data []byte
		want string
	}{
		{"empty", nil, "too short"},
		{"version", append([]byte{9}, good[1:]...), "version 9"},
		{"packing", append([]byte{entryVersion, 7}, good[2:]...), "compression 7"},
		{"command", append([]byte{entryVersion, packedPlain}, body...), "command 0 of 1"},
		{"command's number", append([]byte{entryVersion, packedPlain}, body...), "number 77"},
		{"cut", good[:len(good)-1], "decode log entry"},
		{"length", []byte{entryVersion, packedS2, 0xff, 0xff, 0xff, 0xff, 0x0f}, "invalid length"},
		{"s2", []byte{entryVersion, packedS2, 4, 0xff}, "decode log entry"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			e, err := DecodeEntry(tt.data)
			if err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("DecodeEntry = %v, %v; want an error with %q", e, err, tt.want)
			}
		})
	}
}
