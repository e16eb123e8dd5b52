package fsm

import (
	"fmt"
	"maps"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/subject/audit"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// checkStore checks that the buckets of the store match the model. Each task must be in exactly one of
// the buckets live and done, and the derived buckets must match the tasks.
func checkStore(t failer, s *State, want *model) {
	t.Helper()
	got := storeRecords(t, s)
	live, done, failed, names := map[string]string{}, map[string]string{}, map[string]string{}, map[string]string{}
	ended := map[Key]Status{}
	for key, task := range want.tasks {
		id := string(key[:])
		switch {
		case want.ended[key] == 0:
			live[id] = ""
		case task.Status != Status_SUCCESS:
			failed[id] = ""
			fallthrough
		default:
			done[id] = ""
			ended[key] = task.Status
		}
		if task.CustomId != "" {
			names[task.CustomId] = id
		}
	}
	sameKeys := func(bucket []byte, want map[string]string) {
		if got := got[string(bucket)]; !maps.EqualFunc(got, want, func(string, string) bool { return true }) {
			t.Fatalf("bucket %s has %q, want the keys of %q", bucket, got, want)
		}
	}
	sameKeys(tables.BucketLive, live)
	sameKeys(tables.BucketDone, done)
	sameKeys(tables.BucketFailed, failed)
	sameKeys(tables.BucketNames, names)
	if got := got[string(tables.BucketNames)]; !maps.Equal(got, names) {
		t.Fatalf("names lead to %q, want %q", got, names)
	}
	deleted := map[string]int{} // entries of deleted tasks, which no longer count
	entryOf := func(key Key, status Status, size int64) string { return fmt.Sprint(key, status, size) }
	for _, val := range got[string(tables.BucketDeleted)] {
		_ = eachFinished([]byte(val), func(key Key, status Status, size int64) error {
			deleted[entryOf(key, status, size)]++
			return nil
		})
	}
	for id, val := range got[string(tables.BucketFinished)] {
		err := eachFinished([]byte(val), func(key Key, status Status, size int64) error {
			if entry := entryOf(key, status, size); deleted[entry] > 0 {
				if deleted[entry]--; deleted[entry] == 0 {
					delete(deleted, entry)
				}
				return nil
			}
			if ended[key] != status || size != finishedSize(want.tasks[key]) {
				t.Fatalf("task %s is to be forgotten as %v with %d bytes in %x, it is %v", key, status, size, id, want.tasks[key])
			}
			delete(ended, key)
			return nil
		})
		if err != nil {
			t.Fatalf("%v", err)
		}
	}
	if len(ended) > 0 || len(deleted) > 0 {
		t.Fatalf("nothing will forget %v, or that %v were deleted", ended, deleted)
	}
	checkKeys(t, got, want)
	kept := idempotencyStats{}
	for key, val := range got[string(tables.BucketKeys)] {
		kept.add(key, len(val), 0)
	}
	sameUsage := func(a, b *ownerKeys) bool { return a.keyUsage == b.keyUsage }
	if s.keyStats.keyUsage != kept.keyUsage || !maps.EqualFunc(s.keyStats.owners, kept.owners, sameUsage) {
		t.Fatalf("the state counts %+v Idempotency-Keys, the store has %+v", s.keyStats, kept)
	}
	packs := map[string]string{}
	for name := range want.packs {
		packs[name] = ""
	}
	sameKeys(tables.BucketPacks, packs)
	users := map[string]string{}
	for name := range want.users {
		users[name] = ""
	}
	for name := range want.removed {
		users[name] = ""
	}
	sameKeys(tables.BucketUsers, users)
	schedules := map[string]string{}
	for name := range want.schedules {
		schedules[name] = ""
	}
	sameKeys(tables.BucketSchedules, schedules)
	workflows := map[string]string{}
	for key := range want.workflows {
		workflows[string(key[:])] = ""
	}
	sameKeys(tables.BucketWorkflows, workflows)
	outcomes := map[string]string{}
	for call, key := range want.outcomes {
		outcomes[call] = string(key[:])
	}
	if got := got[string(tables.BucketCache)]; !maps.Equal(got, outcomes) {
		t.Fatalf("equal tasks can have the outcomes %q, want %q", got, outcomes)
	}
	audits := map[string]string{}
	for class, tasks := range []bool{false, true} {
		for index := range want.auditSizes(tasks) {
			audits[string(audit.Key(audit.Class(class), index))] = ""
		}
	}
	sameKeys(tables.BucketAudit, audits)
}

// checkKeys checks that all valid Idempotency-Keys are there, and that each has an expiry.
func checkKeys(t failer, got map[string]map[string]string, want *model) {
	t.Helper()
	until := map[string]string{}
	for key, val := range got[string(tables.BucketKeys)] {
		r := new(IdempotencyRecord)
		if err := r.UnmarshalVT([]byte(val)); err != nil || !proto.Equal(r, want.keys[key]) {
			t.Fatalf("key %q is %v, %v; want %v", key, r, err, want.keys[key])
		}
		until[string(tables.ExpiryKey(r.ExpiresMs, key))] = ""
	}
	if got := got[string(tables.BucketKeyExpiry)]; !maps.Equal(got, until) {
		t.Fatalf("keys are forgotten at %q, want %q", got, until)
	}
	for key, r := range want.keys {
		if _, ok := got[string(tables.BucketKeys)][key]; !ok && r.ExpiresMs > want.now {
			t.Fatalf("key %q is forgotten, it counts until %d", key, r.ExpiresMs)
		}
	}
}

// storeRecords flushes and returns the records of each bucket.
func storeRecords(t failer, s *State) map[string]map[string]string {
	t.Helper()
	if err := s.flush(); err != nil {
		t.Fatalf("flush: %v", err)
	}
	snap, err := s.begin()
	if err != nil {
		t.Fatalf("%v", err)
	}
	defer snap.Release()
	records := map[string]map[string]string{}
	err = snap.View(func(tx store.Tx) error {
		for _, name := range tables.Buckets {
			b := map[string]string{}
			records[string(name)] = b
			err := tx.Bucket(name).Each(func(k, v []byte) error {
				b[string(k)] = string(v)
				return nil
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatalf("%v", err)
	}
	return records
}
