package confine

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"pytasks/fsm"
)

// The tests with real nodes are in node/test/invited.

// TestCommandsAreClassified also lists what an invited node can write into the log. Before you add a field there,
// decide whether commands.go must check it.
func TestCommandsAreClassified(t *testing.T) {
	kinds := new(fsm.Command).ProtoReflect().Descriptor().Oneofs().ByName("kind").Fields()
	var got strings.Builder
	for i := range kinds.Len() {
		check, ok := commands[kinds.Get(i).Name()]
		if !ok {
			t.Errorf("the command %s is not classified; add it to the table in commands.go", kinds.Get(i).Name())
		}
		if check != nil {
			fmt.Fprintf(&got, "\n%s", fieldsOf(kinds.Get(i)))
		}
	}
	if len(commands) > kinds.Len() {
		t.Errorf("got %d rows for %d commands", len(commands), kinds.Len())
	}
	const want = `
finish(key attempt result error(type message traceback exception) reason run_us permanent retry_in_ms log result_blob wants_retry retry_after_ms files again(delay_ms args args_blob after set_priority priority set_where where timeout_ms) aborted usage(worker queued_us environment_us import_us transfer_us compute_us cpu_us memory succeeded failed crowded reads gpu_us gpu_busy_us gpu_memory outside) held(value(digest size checksum) files node_boot depth path_us share_us copied) args)
requeue(key attempt reason lost(key remade) unchanged)
node_up(id name boot slots packs http version labels(key value removed) isolation(layers gaps hides_files) resources(cpu_milli memory gpus concurrency group gpu_share) temporary invited platform(name libc pythons cuda))
node_down(node_boot reason forget)
node_drain(node_boot draining until_resumed timeout_ms force)
node_packs(node_boot packs)
begin(key attempt lease_ms)
checkpoint(key attempt saved(number attempt time_ms value value_blob files release))`
	if got.String() != want {
		t.Errorf("got the fields%s\nwant%s", &got, want)
	}
}

// fieldsOf returns the name of a field, with those of its message.
func fieldsOf(f protoreflect.FieldDescriptor) string {
	if f.Message() == nil || f.Name() == "files" || strings.HasSuffix(string(f.Name()), "_blob") || f.Name() == "node_boot" {
		return string(f.Name())
	}
	var names []string
	for i := range f.Message().Fields().Len() {
		names = append(names, fieldsOf(f.Message().Fields().Get(i)))
	}
	return fmt.Sprintf("%s(%s)", f.Name(), strings.Join(names, " "))
}

// TestUsageIsBounded checks that an invited node cannot put any number into the sums of a task's owner.
func TestUsageIsBounded(t *testing.T) {
	state, err := fsm.Open(fsm.Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	key := fsm.Key{15: 1}
	entry, err := fsm.EncodeEntry(&fsm.Entry{Commands: []*fsm.Command{
		{Kind: &fsm.Command_NodeUp{NodeUp: &fsm.NodeUp{Id: "id1", Name: "guest", Boot: 1, Slots: 1}}},
		{Kind: &fsm.Command_Submit{Submit: &fsm.Submit{Tasks: []*fsm.NewTask{
			{Key: key[:], Type: "p.f", NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}},
		}}}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	state.FSM().Apply(&raft.Log{Index: 1, Type: raft.LogCommand, Data: entry})
	usage := func(us, memory int64) *fsm.Measured {
		return &fsm.Measured{QueuedUs: us, EnvironmentUs: us, ImportUs: us, TransferUs: us, ComputeUs: us, CpuUs: us, Memory: memory}
	}
	for sent, want := range map[int64]*fsm.Measured{
		-1: usage(0, 0), 5: usage(5, 5), math.MaxInt64: usage(longest.Microseconds(), fsm.MaxMemory),
	} {
		f := &fsm.Finish{Key: key[:], Attempt: 1, Result: []byte("1"), Usage: usage(sent, sent)}
		err := (&Guard{state: state}).finish(t.Context(), "id1", &fsm.Command{Kind: &fsm.Command_Finish{Finish: f}})
		if err != nil || !proto.Equal(f.Usage, want) {
			t.Errorf("sent %d: got %v, %v; want %v", sent, f.Usage, err, want)
		}
	}
}
