package cluster

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
)

func TestMetaFits(t *testing.T) {
	m := meta{levels: levels{current: 255, max: 255}, upgraded: 1<<63 - 1, cluster: uuid.New(), boot: 1<<64 - 1, load: 255, expect: maxExpect, flags: 255,
		name: strings.Repeat("n", maxName), addr: strings.Repeat("a", maxAddr), info: bytes.Repeat([]byte{1}, maxInfo), committed: 1<<64 - 1}
	raw := m.encode()
	if len(raw) > maxMeta {
		t.Errorf("the largest meta has %d bytes, want at most %d", len(raw), maxMeta)
	}
	got, err := decodeMeta(raw)
	if err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("decoded %+v, %v, want %+v", got, err, m)
	}
	if got, err := decodeMeta(append(raw, "of a later build"...)); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("with an unknown field: %+v, %v, want %+v", got, err, m)
	}
	m.committed = 0
	if got, err := decodeMeta(raw[:len(raw)-8]); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("from a build that does not report its log: %+v, %v, want %+v", got, err, m)
	}
	m.upgraded, m.max = 0, 1
	if got, err := decodeMeta(raw[:len(raw)-17]); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("from a build that does not know levels: %+v, %v, want %+v", got, err, m)
	}
}

// TestWireFormat pins the format of messages between nodes. It must never change, because nodes of
// different releases run together during an upgrade. Decoding what this release has encoded would
// not show a change.
func TestWireFormat(t *testing.T) {
	id := uuid.MustParse("01020304-0506-0708-090a-0b0c0d0e0f10")
	m := meta{levels: levels{current: 2, max: 3}, upgraded: 9, cluster: id, boot: 0x1122334455667788, load: 4, expect: 5,
		flags: flagLeaving, name: "n", addr: "a:1", info: []byte("i"), committed: 6}
	var sent bytes.Buffer
	err := writeHello(recorder{&sent}, protoCall, hello{levels: levels{current: 2, max: 3}, cluster: id, id: "a",
		boot: 0x1122334455667788, expect: "b", refused: ErrOutdated.Code(), reason: "r", known: 7})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		got  []byte
		want string
	}{
		{"gossip metadata", m.encode(), "02" + "0102030405060708090a0b0c0d0e0f10" + "1122334455667788" + "040501" +
			"016e" + "03613a31" + "0169" + "03" + "0000000000000009" + "0000000000000006"},
		{"hello", sent.Bytes(), "43" + "0031" + "02" + "0102030405060708090a0b0c0d0e0f10" + "1122334455667788" +
			"0161" + "0162" + "086f75746461746564" + "0172" + "03" + "0000000000000007"},
	} {
		if got := hex.EncodeToString(tt.got); got != tt.want {
			t.Errorf("%s:\n got %s\nwant %s", tt.name, got, tt.want)
		}
	}

	c := new(Cluster)
	if err := c.register(); err != nil {
		t.Fatal(err)
	}
	want := []string{"cluster.adopt", "cluster.attached", "cluster.blobs", "cluster.bye", "cluster.end", "cluster.grant",
		"cluster.last", "cluster.ping", "cluster.place", "cluster.reach", "cluster.read", "cluster.relieved",
		"cluster.remove", "cluster.roster", "cluster.vote", "cluster.yield"}
	if got := slices.Sorted(maps.Keys(c.methods)); !slices.Equal(got, want) {
		t.Errorf("methods %q, want %q", got, want)
	}
}

func FuzzMeta(f *testing.F) {
	m := meta{cluster: uuid.New(), name: "a", addr: "127.0.0.1:1", info: []byte("x")}
	f.Add(m.encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, raw []byte) {
		m, err := decodeMeta(raw)
		if err != nil {
			return
		}
		again, err := decodeMeta(m.encode())
		if err != nil || !reflect.DeepEqual(again, m) {
			t.Errorf("%+v became %+v, %v", m, again, err)
		}
	})
}

func FuzzHello(f *testing.F) {
	var sent bytes.Buffer
	writeHello(recorder{&sent}, 0, hello{id: "a", boot: 3, expect: "b", refused: "c", reason: "d"})
	f.Add(sent.Bytes())
	f.Fuzz(func(t *testing.T, raw []byte) {
		readHello(bufio.NewReader(bytes.NewReader(raw)))
	})
}

func TestHello(t *testing.T) {
	want := hello{levels: levels{current: 2, max: 3}, cluster: uuid.New(), id: "a", boot: 3, expect: "b", refused: "c", reason: "d", known: 9}
	var sent bytes.Buffer
	if err := writeHello(recorder{&sent}, 0, want); err != nil {
		t.Fatal(err)
	}
	if got, err := readHello(bufio.NewReader(&sent)); err != nil || got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}
