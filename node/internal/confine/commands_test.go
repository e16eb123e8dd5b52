package confine

import (
	"fmt"
	"strings"
	"testing"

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
finish(key attempt result error(type message traceback exception) reason run_us permanent retry_in_ms log result_blob wants_retry retry_after_ms files again(delay_ms args args_blob after set_priority priority set_where where timeout_ms) aborted)
requeue(key attempt reason)
node_up(id name boot slots packs http version labels(key value removed) isolation(layers gaps) resources(cpu_milli memory gpus concurrency group) temporary invited)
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
