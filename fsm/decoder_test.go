package fsm

import (
	"bytes"
	"os"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"pytasks/fsm/internal/record"
)

// TestReusedCommands applies the same log to two states. One reuses the memory of its commands, and keeps its
// changes in the memtable for long. The other gets new commands, and reads each change back from the store.
func TestReusedCommands(t *testing.T) {
	dir := fastDir(t)
	rapid.Check(t, func(rt *rapid.T) {
		var both [2]*machine
		for i := range both {
			folder, err := os.MkdirTemp(dir, "")
			if err != nil {
				rt.Fatal(err)
			}
			defer os.RemoveAll(folder)
			both[i] = openMachine(rt, folder)
			defer both[i].Close()
			still(both[i].State)
		}
		m, plain, model := both[0], both[1], newModel()
		for i := range 15 {
			m.clock += rapid.Int64Range(0, 300).Draw(rt, "ms")
			model.begin(m.index+1, m.clock)
			var cmds []*Command
			for j := range rapid.IntRange(1, 10).Draw(rt, "commands") {
				c := levelRaise(MaxLevel)
				if i+j > 0 {
					c = drawCommand(rt, model)
				}
				model.command(c)
				cmds = append(cmds, c)
			}
			got := m.do(cmds...)
			e, err := DecodeEntry(encoded(rt, m.index, m.clock, cmds...).Data)
			if err != nil {
				rt.Fatal(err)
			}
			want, err := plain.apply(m.index, e)
			if err != nil || !proto.Equal(&Outcomes{Outcomes: got}, &Outcomes{Outcomes: want}) {
				rt.Fatalf("entry %d gave %v, want %v, %v", m.index, got, want, err)
			}
			plain.mustFlush()
		}
		for i, c := range m.changes { // later entries must not have changed what observers got
			if !slices.EqualFunc(c.Tasks, plain.changes[i].Tasks, func(a, b Change) bool {
				return proto.Equal(a.Old, b.Old) && proto.Equal(a.New, b.New)
			}) {
				rt.Fatalf("entry %d has changed %v, want %v", c.Index, c.Tasks, plain.changes[i].Tasks)
			}
		}
		if !bytes.Equal(snapshotBytes(rt, m.State), snapshotBytes(rt, plain.State)) {
			rt.Fatal("the snapshots differ")
		}
	})
}

// FuzzDecoder checks that a Decoder agrees with the generated code, whatever it has decoded before.
func FuzzDecoder(f *testing.F) {
	add := func(cmds ...*Command) []byte {
		data, err := (&Entry{NowMs: 5, Commands: cmds}).MarshalVT()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
		f.Add(data[:len(data)-1])
		return data
	}
	golden := add(goldenCommands()...)
	add(by("ann", submit(task(1), task(2, at(place(1, 1))), task(3, at(place(65, 1))), task(4, at(place(1, 2))))),
		assign(k(1), 1, nil), assign(k(1), 1, &NodeBoot{}), finish(k(2), 1, `1`))
	unknown, newer := protowire.AppendVarint(protowire.AppendTag(nil, 999, protowire.VarintType), 1), place(1, 1)
	newer.ProtoReflect().SetUnknown(unknown)
	add(assign(k(1), 1, newer), assign(k(2), 1, place(1, 1)))
	for _, second := range []*Command{submit(task(2)), finish(k(1), 1, `1`)} { // a command with two kinds
		c := submit(task(1))
		raw, _ := second.MarshalVT()
		c.ProtoReflect().SetUnknown(append(raw, unknown...))
		add(c)
	}
	var many []*Command // more than it reuses
	for i := range 2100 {
		many = append(many, submit(task(i)), assign(k(i), 1, place(uint32(1+i%100), 1)), finish(k(i), 1, `1`))
	}
	add(many...)

	var d record.Decoder
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := d.Decode(golden); err != nil {
			t.Fatal(err)
		}
		d.Reset()
		defer d.Reset()
		want := new(Entry)
		if want.UnmarshalVTUnsafe(data) != nil {
			if _, err := d.Decode(data); err == nil {
				t.Fatal("invalid data gave no error")
			}
			return
		}
		got, err := d.Decode(data)
		if err != nil || !proto.Equal(withoutEmptyBoots(got), withoutEmptyBoots(want)) {
			t.Fatalf("got %v, %v\nwant %v", got, err, want)
		}
	})
}

func withoutEmptyBoots(e *Entry) *Entry {
	for _, c := range e.Commands {
		if a := c.GetAssign(); a != nil && a.NodeBoot.SizeVT() == 0 {
			a.NodeBoot = nil
		}
		for _, n := range c.GetSubmit().GetTasks() {
			if n.NodeBoot.SizeVT() == 0 {
				n.NodeBoot = nil
			}
		}
	}
	return e
}

// TestDecoderAllocations checks that the tasks of a batch cost no allocations once a Decoder has seen such an entry.
func TestDecoderAllocations(t *testing.T) {
	var tasks []*NewTask
	var cmds []*Command
	for i := range 500 {
		tasks = append(tasks, task(i, at(place(uint32(1+i%3), 1))))
		cmds = append(cmds, assign(k(i), 1, place(2, 1)), finish(k(i), 1, `1`))
	}
	data, err := (&Entry{Commands: append(cmds, submit(tasks...))}).MarshalVT()
	if err != nil {
		t.Fatal(err)
	}
	var d record.Decoder
	got := testing.AllocsPerRun(10, func() {
		if _, err := d.Decode(data); err != nil {
			t.Fatal(err)
		}
		d.Reset()
	})
	if got > 20 {
		t.Errorf("an entry with 500 tasks takes %v allocations, want at most 20", got)
	}
}
