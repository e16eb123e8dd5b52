package fsm

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// TestLevels checks that every field has a level. A new field without one would reach nodes of the
// previous release, which ignore it. testdata/released.txt lists the fields that some release knows.
// Fields of a new command need no entry there until the command is released.
func TestLevels(t *testing.T) {
	text, err := os.ReadFile("testdata/released.txt")
	if err != nil {
		t.Fatal(err)
	}
	released := strings.Fields(string(text))
	found := map[string]bool{}
	var walk func(m protoreflect.MessageDescriptor)
	walk = func(m protoreflect.MessageDescriptor) {
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			name := string(m.Name()) + "." + string(f.Name())
			if found[name] {
				continue
			}
			found[name] = true
			if f.ContainingOneof() != nil {
				if int(f.Number()) >= len(record.Kinds) || record.Kinds[f.Number()].Level == 0 {
					t.Errorf("command %d, %s, has no row in record.Kinds", f.Number(), f.Name())
					continue
				}
				if !slices.Contains(released, name) && record.Kinds[f.Number()].Level == MaxLevel {
					continue
				}
			}
			level := proto.GetExtension(f.Options(), E_Level).(uint32)
			if !slices.Contains(released, name) && level != MaxLevel {
				t.Errorf("%s needs a level: if it is new, add [(level) = %d] to it in fsm.proto; "+
					"if a release knows it, add it to testdata/released.txt", name, MaxLevel)
			}
			if f.Message() != nil {
				walk(f.Message())
			}
		}
	}
	walk((*Command)(nil).ProtoReflect().Descriptor())
	for _, name := range released {
		if !found[name] {
			t.Errorf("%s is listed, but no command has it", name)
		}
	}
}

// TestRequiredLevel checks that a command needs the highest level of its parts. A command with an
// unknown part needs more than this build can apply.
func TestRequiredLevel(t *testing.T) {
	for _, c := range goldenCommands() {
		if got := RequiredLevel(c); got > MaxLevel {
			t.Errorf("%T needs the level %d, want %d at most", c.Kind, got, MaxLevel)
		}
		var parts []protoreflect.Message
		var walk func(m protoreflect.Message)
		walk = func(m protoreflect.Message) {
			parts = append(parts, m)
			m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
				switch {
				case f.Message() == nil:
				case f.IsList():
					walk(v.List().Get(0).Message())
				default:
					walk(v.Message())
				}
				return true
			})
		}
		walk(c.ProtoReflect())
		for _, part := range parts {
			part.SetUnknown(protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1))
			if got := RequiredLevel(c); got <= MaxLevel {
				t.Errorf("%T with an unknown field of %s needs level %d", c.Kind, part.Descriptor().Name(), got)
			}
			part.SetUnknown(nil)
		}
	}
	if got := RequiredLevel(&Command{}); got <= MaxLevel {
		t.Errorf("an unknown command needs level %d", got)
	}
}

// TestCheckLevel checks that a command that needs a higher level is refused until the level is
// raised.
func TestCheckLevel(t *testing.T) {
	if got := RequiredLevel(submit(task(1, func(n *NewTask) { n.Retry = &Retry{On: &RetryOn{}} }))); got != Level2 {
		t.Errorf("a command with a field of level 2 needs level %d", got)
	}
	if got := RequiredLevel(clockStep(1)); got != Level2 {
		t.Errorf("a command of level 2 needs level %d", got)
	}
	if got := RequiredLevel(tick(1)); got != Level1 {
		t.Errorf("a command of level 1 needs level %d", got)
	}
	m := newMachine(t)
	if err := m.CheckLevel(&Command{}); !errors.Is(err, ErrUpgradeNeeded) {
		t.Errorf("an unknown command: %v, want %v", err, ErrUpgradeNeeded)
	}
	if err := m.CheckLevel(tick(1)); err != nil {
		t.Errorf("a known command: %v", err)
	}
}

// TestLevelRaise checks that the level rises, survives a restart, and is part of snapshots. Before
// it rises, the stored state must not contain it.
func TestLevelRaise(t *testing.T) {
	dir := t.TempDir()
	m := openMachine(t, dir)
	m.ok(submit(task(1)))
	at := func(m *machine, want uint32) {
		t.Helper()
		if got := m.Level(); got != want {
			t.Fatalf("the level is %d, want %d", got, want)
		}
	}
	at(m, Level1)
	before := snapshotBytes(t, m.State)
	if _, there := storeRecords(t, m.State)[string(tables.BucketMeta)][string(tables.MetaLevel)]; there {
		t.Error("a state at Level1 has a record of the level, which earlier releases do not have")
	}
	m.ok(levelRaise(Level2))
	at(m, Level2)
	m.ok(levelRaise(Level1))
	at(m, Level2)
	after := snapshotBytes(t, m.State)
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	m = openMachine(t, dir)
	defer m.Close()
	at(m, Level2)
	other := newMachine(t)
	for _, tt := range []struct {
		snap []byte
		want uint32
		head string
	}{{after, Level2, snapshotFormat4}, {before, Level1, snapshotFormat3}} {
		if !bytes.HasPrefix(tt.snap, []byte(tt.head)) {
			t.Errorf("at level %d a snapshot begins with %q, want %q", tt.want, tt.snap[:len(tt.head)], tt.head)
		}
		if err := other.FSM().Restore(readCloser{bytes.NewReader(tt.snap)}); err != nil {
			t.Fatal(err)
		}
		at(other, tt.want)
		if sum, err := Summarize(bytes.NewReader(tt.snap)); err != nil || sum.Level != tt.want {
			t.Errorf("the summary says %+v, %v, want the level %d", sum, err, tt.want)
		}
	}
}

// TestNewerStops checks that the node stops, with an error that says why, if a log entry or the
// stored state needs a newer release. It does so at each start. It never applies a part of the
// entry, and never discards the state as damaged.
func TestNewerStops(t *testing.T) {
	dir := t.TempDir()
	raise, format := encoded(t, 1, startClock, submit(task(1)), levelRaise(MaxLevel+1)), encoded(t, 1, startClock, tick(1))
	format.Data[0] = 99
	for _, entry := range []*raft.Log{raise, raise, format} {
		var told error
		s := mustOpen(t, Config{Dir: dir, Fatal: func(err error) { told = err }})
		outs := s.FSM().Apply(entry).([]*Outcome)
		if outs != nil || !errors.Is(told, errNewer) || !strings.Contains(told.Error(), "log entry 1") || s.Applied() != 0 {
			t.Errorf("the entry gave %v, Fatal was told %v, applied is %d", outs, told, s.Applied())
		}
		if err := s.Close(); !errors.Is(err, errNewer) {
			t.Errorf("Close: %v", err)
		}
	}

	m := openMachine(t, dir)
	m.ok(submit(task(1)))
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	db, err := store.Open(filepath.Join(dir, "state.db"), tables.StoreBuckets)
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx store.Tx) error {
		meta := tx.Writer(tables.BucketMeta)
		return errors.Join(meta.Put(tables.MetaLevel, tables.U64(uint64(MaxLevel)+1)), meta.Done())
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if s, err := Open(Config{Dir: dir}); !errors.Is(err, errNewer) {
			t.Fatalf("Open of a newer state = %v, %v", s, err)
		}
	}
}

func BenchmarkNeeds(b *testing.B) {
	for name, c := range map[string]*Command{"submit": goldenCommands()[0], "finish": finish(k(1), 1, "1")} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				RequiredLevel(c)
			}
		})
	}
}

// TestLayoutsHaveAllFields compares the layouts, which come from the Go structs, with fsm.proto.
func TestLayoutsHaveAllFields(t *testing.T) {
	var check func(m protoreflect.MessageDescriptor, l *layout)
	check = func(m protoreflect.MessageDescriptor, l *layout) {
		left := l.fields
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			if f.Message() == nil && fieldLevel(f) == Level1 {
				continue
			}
			if len(left) == 0 || left[0].level != fieldLevel(f) {
				t.Fatalf("the layout lacks %s", f.FullName())
			}
			if f.Message() != nil {
				check(f.Message(), left[0].inner)
			}
			left = left[1:]
		}
	}
	kinds := (*Command)(nil).ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
	for i := range kinds.Len() {
		check(kinds.Get(i).Message(), commandLayouts()[kinds.Get(i).Number()])
	}
}
