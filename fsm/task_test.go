package fsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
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

// TestNewKeys checks the order of a batch's keys, and that one says nothing about the random bits of the next: whoever
// knows an id may read its task.
func TestNewKeys(t *testing.T) {
	now := time.Date(2026, 11, 24, 12, 0, 0, 999_999_000, time.UTC)
	keys := NewKeys(now, 10_000)
	if first, later := NewKey(now), NewKey(now.Add(3*time.Millisecond)); [8]byte(keys[0][:]) != [8]byte(first[:]) ||
		keys[len(keys)-1].Compare(later) >= 0 {
		t.Errorf("the keys go from %s to %s, want the times from %s to %s", keys[0], keys[len(keys)-1], first, later)
	}
	var flips [62]int // how often each bit differs from that of the key before
	for i, k := range keys[1:] {
		if u := uuid.UUID(k); u.Version() != 7 || u.Variant() != uuid.RFC4122 || k.Compare(keys[i]) <= 0 {
			t.Fatalf("key %s follows %s, with version %d and variant %d", k, keys[i], u.Version(), u.Variant())
		}
		differs := binary.BigEndian.Uint64(k[8:]) ^ binary.BigEndian.Uint64(keys[i][8:])
		for bit := range flips {
			flips[bit] += int(differs >> bit & 1)
		}
	}
	for bit, n := range flips {
		if n < 4500 || n > 5500 { // ten standard deviations
			t.Errorf("bit %d changes between %d of 10,000 keys, want about half", bit, n)
		}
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
