package fsm

import (
	"bytes"
	"cmp"
	"reflect"
	"testing"
	"time"

	"github.com/google/uuid"

	"pytasks/fsm/internal/record"
)

// TestNewKey checks that keys are UUIDs of version 7 that sort by time, even within a millisecond.
func TestNewKey(t *testing.T) {
	now := time.Date(2026, 11, 24, 12, 0, 0, 999_999_000, time.UTC)
	var last Key
	for i := range 1000 {
		k := NewKey(now)
		u := uuid.UUID(k)
		if u.Version() != 7 || u.Variant() != uuid.RFC4122 {
			t.Fatalf("key %s has version %d and variant %d", k, u.Version(), u.Variant())
		}
		if sec, ns := u.Time().UnixTime(); sec*1000+ns/1e6 != now.UnixMilli() {
			t.Fatalf("key %s has the time %d ms, want %d", k, sec*1000+ns/1e6, now.UnixMilli())
		}
		if bytes.Compare(k[:], last[:]) <= 0 {
			t.Fatalf("key %d, %s, does not sort behind %s", i, k, last)
		}
		last, now = k, now.Add(time.Microsecond)
	}
}

// TestNewTaskCopiesEveryField fails if newTask lacks a new field of NewTask: the option would have no effect.
func TestNewTaskCopiesEveryField(t *testing.T) {
	elsewhere := map[string]string{"DelayMs": "DueMs", "EtaMs": "DueMs", "Inputs": "Graph", "Readers": "Graph"}
	m := newCluster(t)
	for _, field := range reflect.VisibleFields(reflect.TypeFor[NewTask]()) {
		if !field.IsExported() || field.Name == "RetryOf" { // no record has it: see TestRunRetries
			continue
		}
		n := new(NewTask)
		fill(t, reflect.ValueOf(n).Elem().FieldByIndex(field.Index))
		if n.NodeBoot != nil {
			n.NodeBoot = place(1, 1) // only a node that is up gets the task
		}
		name := cmp.Or(elsewhere[field.Name], field.Name)
		m.mu.Lock()
		got := reflect.ValueOf((&applier{State: m.State}).newTask(n, "")).Elem().FieldByName(name)
		m.mu.Unlock()
		if !got.IsValid() || got.IsZero() {
			t.Errorf("newTask does not copy NewTask.%s to Task.%s", field.Name, name)
		}
	}
}

// fill sets a field of a message to a value that is not zero.
func fill(t *testing.T, f reflect.Value) {
	t.Helper()
	switch f.Kind() {
	case reflect.Pointer:
		f.Set(reflect.New(f.Type().Elem()))
	case reflect.Slice:
		f.Set(reflect.MakeSlice(f.Type(), 1, 1))
		fill(t, f.Index(0))
	case reflect.String:
		f.SetString("x")
	case reflect.Bool:
		f.SetBool(true)
	case reflect.Float32, reflect.Float64:
		f.SetFloat(1)
	case reflect.Int32, reflect.Int64:
		f.SetInt(1)
	case reflect.Uint8, reflect.Uint32, reflect.Uint64:
		f.SetUint(1)
	default:
		t.Fatalf("the test cannot set a %s", f.Type())
	}
}

// TestCloneCopiesEveryField fails if clone lacks a new field of Task: tasks would lose it at their
// next change.
func TestCloneCopiesEveryField(t *testing.T) {
	task := new(Task)
	fields := reflect.VisibleFields(reflect.TypeFor[Task]())
	for _, field := range fields {
		if field.IsExported() {
			fill(t, reflect.ValueOf(task).Elem().FieldByIndex(field.Index))
		}
	}
	clone := reflect.ValueOf(record.CopyTask(task)).Elem()
	for _, field := range fields {
		stored := field.IsExported() && field.Name != "Progress" && field.Name != "Explanation" // which are never part of the state
		if stored && clone.FieldByIndex(field.Index).IsZero() {
			t.Errorf("clone does not copy %s", field.Name)
		}
	}
}
