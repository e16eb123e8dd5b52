package store

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"
)

// testBuckets are the buckets of the stores in these tests. An earlier release had only "a".
var testBuckets = Buckets{Names: [][]byte{[]byte("a"), []byte("b")}, Required: 1}

func mustOpen(t *testing.T, path string, buckets Buckets) *DB {
	t.Helper()
	db, err := Open(path, buckets)
	if err != nil {
		t.Fatal(err)
	}
	return db
}

// put writes a record.
func put(t *testing.T, db *DB, bucket []byte, key, val string) {
	t.Helper()
	err := db.Update(func(tx Tx) error {
		w := tx.Writer(bucket)
		return errors.Join(w.Put([]byte(key), []byte(val)), w.Done())
	})
	if err != nil {
		t.Fatal(err)
	}
}

// records returns the records of the bucket "a" as text.
func records(view func(func(Tx) error) error) (all []string, err error) {
	err = view(func(tx Tx) error {
		return tx.Bucket([]byte("a")).Each(func(key, val []byte) error {
			all = append(all, fmt.Sprintf("%s=%s", key, val))
			return nil
		})
	})
	return all, err
}

// TestDamage changes records without the package. Verify must notice that before the store is opened,
// and a read afterwards.
func TestDamage(t *testing.T) {
	k1, k2 := []byte("k1"), []byte("k2")
	for name, change := range map[string]func(a *bolt.Bucket, old []byte) error{
		"changed value":        func(a *bolt.Bucket, old []byte) error { old[0] ^= 1; return a.Put(k1, old) },
		"value of another key": func(a *bolt.Bucket, _ []byte) error { return a.Put(k1, bytes.Clone(a.Get(k2))) },
		"short value":          func(a *bolt.Bucket, old []byte) error { return a.Put(k1, old[:1]) },
		"outdated record":      func(a *bolt.Bucket, old []byte) error { return a.Put(k1, old) },
		"missing record":       func(a *bolt.Bucket, _ []byte) error { return a.Delete(k1) },
		"missing bucket":       func(a *bolt.Bucket, _ []byte) error { return a.Tx().DeleteBucket([]byte("a")) },
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "db")
			db := mustOpen(t, path, testBuckets)
			put(t, db, []byte("a"), "k1", "old")
			old := storedValue(t, db, "k1")
			put(t, db, []byte("a"), "k1", "new")
			put(t, db, []byte("a"), "k2", "two")
			got, err := records(db.View)
			if want := []string{"k1=new", "k2=two"}; err != nil || !slices.Equal(got, want) {
				t.Fatalf("the records are %q, %v; want %q", got, err, want)
			}
			if err := errors.Join(db.Close(), Verify(path, testBuckets)); err != nil {
				t.Fatal(err)
			}
			plain, err := bolt.Open(path, 0o600, nil)
			if err != nil {
				t.Fatal(err)
			}
			err = plain.Update(func(tx *bolt.Tx) error { return change(tx.Bucket([]byte("a")), old) })
			if err := errors.Join(err, plain.Close()); err != nil {
				t.Fatal(err)
			}
			if err := Verify(path, testBuckets); !errors.Is(err, ErrDamaged) {
				t.Errorf("Verify = %v, want %v", err, ErrDamaged)
			}
			db = mustOpen(t, path, testBuckets)
			defer db.Close()
			if got, err := records(db.View); !errors.Is(err, ErrDamaged) {
				t.Errorf("the records are %q, %v; want %v", got, err, ErrDamaged)
			}
		})
	}
}

// storedValue returns a value of the bucket "a" with its checksum.
func storedValue(t *testing.T, db *DB, key string) (val []byte) {
	t.Helper()
	err := db.View(func(tx Tx) error {
		val = bytes.Clone(tx.bolt.Bucket([]byte("a")).Get([]byte(key)))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return val
}

// TestReader checks that a reader does not see later writes.
func TestReader(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "db"), testBuckets)
	defer db.Close()
	put(t, db, []byte("a"), "k", "old")
	r, err := db.NewReader()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Release()
	put(t, db, []byte("a"), "k", "new")
	before, err := records(r.View)
	now, err2 := records(db.View)
	if err := errors.Join(err, err2); err != nil || !slices.Equal(before, []string{"k=old"}) || !slices.Equal(now, []string{"k=new"}) {
		t.Errorf("the reader sees %q, others %q, %v", before, now, err)
	}
}

// TestVerifyManySmallBuckets stores so much in small buckets that the page which contains them is
// split in two.
func TestVerifyManySmallBuckets(t *testing.T) {
	var names [][]byte
	for i := range 20 {
		names = append(names, fmt.Append(nil, "bucket", i))
	}
	db := mustOpen(t, filepath.Join(t.TempDir(), "db"), Buckets{Names: names, Required: 1})
	defer db.Close()
	branches := 0
	for i := range 200 {
		put(t, db, names[i%len(names)], fmt.Sprint("key", i), "a value of thirty-two characters")
		err := db.View(func(tx Tx) error {
			info, err := tx.bolt.Page(int(tx.bolt.Cursor().Bucket().RootPage()))
			if info != nil && info.Type == "branch" {
				branches++
			}
			return errors.Join(err, tx.Verify())
		})
		if err != nil {
			t.Fatalf("after %d records: %v", i+1, err)
		}
	}
	if branches == 0 {
		t.Error("the list of buckets was never more than a page: this test shows nothing")
	}
}

// TestWriter mixes writes with deletions that empty whole pages, in one transaction. Each checks the tally.
func TestWriter(t *testing.T) {
	db := mustOpen(t, filepath.Join(t.TempDir(), "state.db"), testBuckets)
	key := func(i int) []byte { return fmt.Appendf(nil, "%04d", i) }
	write := func(f func(w *Writer, i int) error) {
		t.Helper()
		err := db.Update(func(tx Tx) (err error) {
			w := tx.Writer([]byte("a"))
			for i := 0; i < 2000; i += 2 {
				err = errors.Join(err, f(w, i))
			}
			return errors.Join(err, w.Done())
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	write(func(w *Writer, i int) error { return w.Put(key(i), make([]byte, 100)) })
	write(func(w *Writer, i int) error {
		if i%1000 == 500 {
			return errors.Join(w.Put(key(i), []byte("again")), w.Put(key(i-101), []byte("new")), w.Delete(key(i-1)))
		}
		return errors.Join(w.Delete(key(i)), w.Delete(key(i)), w.Delete(key(i+1)))
	})
	got, err := records(db.View)
	if want := []string{"0399=new", "0500=again", "1399=new", "1500=again"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}
