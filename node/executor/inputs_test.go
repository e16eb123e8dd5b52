package executor

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// fakeValues are the intermediate values on a node. Tasks have no inputs.
type fakeValues struct {
	Values
	content map[string]string // by digest
	kept    int               // blobs that were saved and not released
}

func (v *fakeValues) MayHold() bool             { return true }
func (v *fakeValues) Hold(fsm.Key, []*fsm.Blob) {}

func (v *fakeValues) Save(r io.Reader) (*fsm.Blob, func(), error) {
	if marked, ok := r.(taskpacks.Ephemeral); ok {
		r = io.TeeReader(r, marked.Sum)
	}
	text, err := io.ReadAll(r)
	digest := sha256.Sum256(text)
	v.content[string(digest[:])] = string(text)
	v.kept++
	return &fsm.Blob{Digest: digest[:], Size: int64(len(text))}, func() { v.kept-- }, err
}

func (v *fakeValues) Open(b *fsm.Blob) (io.ReadSeekCloser, error) {
	return struct {
		io.ReadSeeker
		io.Closer
	}{strings.NewReader(v.content[string(b.Digest)]), io.NopCloser(nil)}, nil
}

// TestCheckpointsOfIntermediate: the files of old checkpoints go, although they were first saved among the values.
func TestCheckpointsOfIntermediate(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		store, values := &fakeFiles{here: map[string]bool{}}, &fakeValues{content: map[string]string{}}
		h.cfg.Files, h.cfg.Values = store, values
		h.recordCheckpoints()
		task := newTask(1, "blocks", 1)
		task.Graph = &fsm.Graph{Readers: 1}
		h.assign(task)
		call := h.callOf("b")
		for i := range 100 {
			file, _ := call.Files.Save(strings.NewReader(fmt.Sprint(i)), "f", "")
			state, _ := json.Marshal(file)
			if err := call.Save(state); err != nil {
				t.Fatal(err)
			}
		}
		if store.kept != 1 || values.kept != 0 {
			t.Errorf("%d files and %d values are kept, want only the file of the last checkpoint", store.kept, values.kept)
		}
		h.unblock()
		h.wantReports(1, 0)
	})
}

// TestChecksumOfIntermediate: it tells values apart that have the same CRC-32, and does not depend on how their bytes
// arrive, or on where they are stored.
func TestChecksumOfIntermediate(t *testing.T) {
	checksum := func(content io.Reader, holds bool) uint64 {
		f := &attemptFiles{
			files: &fakeFiles{here: map[string]bool{}}, values: &fakeValues{content: map[string]string{}},
			holds: holds, hasEphemeral: true, isIntermediate: true,
		}
		b, err := f.saveEphemeral(content)
		if err != nil {
			t.Fatal(err)
		}
		return b.Checksum
	}
	seen := map[uint64]int{}
	for _, at := range []int{0, 1, 40_000, 99_999} {
		record := make([]byte, 100_000)
		record[at] = 1
		record = binary.LittleEndian.AppendUint32(record, crc32.ChecksumIEEE(record))
		got := checksum(bytes.NewReader(record), true)
		if durable := checksum(iotest.OneByteReader(bytes.NewReader(record)), false); got != durable {
			t.Errorf("got %x for a held value, and %x for its durable copy", got, durable)
		}
		if other, ok := seen[got]; ok {
			t.Errorf("values that differ at %d and %d have the same checksum", other, at)
		}
		seen[got] = at
	}
}

// TestValueHash compares sums with their definition, which all releases must share.
func TestValueHash(t *testing.T) {
	content := bytes.Repeat([]byte("0123456789a"), 10_000)
	want := newValueHash(fsm.Key{1})
	for block := range slices.Chunk(content, 16<<10) {
		if len(block) == 16<<10 {
			block = want.gcm.Seal(nil, make([]byte, want.gcm.NonceSize()), nil, block)
		}
		want.Hash.Write(block)
	}
	for _, size := range []int{1, 10_000, 16 << 10, 40_000, len(content)} {
		got := newValueHash(fsm.Key{1})
		for part := range slices.Chunk(content, size) {
			got.Write(part)
		}
		if !bytes.Equal(got.Sum(nil), want.Hash.Sum(nil)) {
			t.Errorf("writes of %d bytes give another sum", size)
		}
	}
}

// TestWeigh says after how many rows a value is copied, in graphs whose tasks are all alike.
func TestWeigh(t *testing.T) {
	const small, large, never = 70_000, 8 << 20, fsm.MaxDepth
	for name, c := range map[string]struct {
		took            time.Duration
		size            int64
		inputs, readers int
		isSameInput     bool
		want            int
	}{
		"a chain":                         {time.Millisecond, small, 1, 1, false, 7},
		"a stencil counts each task once": {time.Millisecond, small, 3, 3, false, 7},
		"a value that is taken twice":     {time.Millisecond, small, 2, 1, true, 7},
		"a chain with other readers":      {time.Millisecond, small, 1, 5, false, 7},
		"a tree adds up its branches":     {time.Millisecond, small, 2, 1, false, 3},
		"large and cheap":                 {time.Millisecond, large, 3, 3, false, never},
		"large and costly":                {time.Second, large, 3, 3, false, 1},
	} {
		var inputs []*fsm.Input
		row := 1
		for ; row < never; row++ {
			held := &fsm.Held{Value: &fsm.Blob{Size: c.size}}
			if weigh(held, c.took, inputs); held.Copied {
				if held.PathUs+held.ShareUs != 0 {
					t.Errorf("%s: the readers of %v inherit its work", name, held)
				}
				break
			}
			inputs = nil
			for i := range c.inputs {
				if c.isSameInput {
					i = 0
				}
				inputs = append(inputs, &fsm.Input{Key: []byte{byte(i)}, PathUs: held.PathUs, ShareUs: held.ShareUs / int64(c.readers)})
			}
		}
		if row != c.want {
			t.Errorf("%s: row %d is copied, want %d", name, row, c.want)
		}
	}
}
