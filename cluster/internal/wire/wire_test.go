package wire

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"reflect"
	"strings"
	"testing"

	"github.com/google/uuid"
)

func TestMetaFits(t *testing.T) {
	m := Meta{Levels: Levels{Current: 255, Max: 255}, Upgraded: 1<<63 - 1, Cluster: uuid.New(), Boot: 1<<64 - 1, Load: 255, Expect: MaxExpect, Flags: 255,
		Name: strings.Repeat("n", MaxName), Addr: strings.Repeat("a", MaxAddr), Info: bytes.Repeat([]byte{1}, MaxInfo), Committed: 1<<64 - 1}
	raw := m.Encode()
	if len(raw) > maxMeta {
		t.Errorf("the largest meta has %d bytes, want at most %d", len(raw), maxMeta)
	}
	got, err := DecodeMeta(raw)
	if err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("decoded %+v, %v, want %+v", got, err, m)
	}
	if got, err := DecodeMeta(append(raw, "of a later build"...)); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("with an unknown field: %+v, %v, want %+v", got, err, m)
	}
	m.Committed = 0
	if got, err := DecodeMeta(raw[:len(raw)-8]); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("from a build that does not report its log: %+v, %v, want %+v", got, err, m)
	}
	m.Upgraded, m.Max = 0, 1
	if got, err := DecodeMeta(raw[:len(raw)-17]); err != nil || !reflect.DeepEqual(got, m) {
		t.Errorf("from a build that does not know levels: %+v, %v, want %+v", got, err, m)
	}
}

// TestWireFormat pins the format of messages between nodes. It must never change, because nodes of
// different releases run together during an upgrade. Decoding what this release has encoded would
// not show a change.
func TestWireFormat(t *testing.T) {
	id := uuid.MustParse("01020304-0506-0708-090a-0b0c0d0e0f10")
	m := Meta{Levels: Levels{Current: 2, Max: 3}, Upgraded: 9, Cluster: id, Boot: 0x1122334455667788, Load: 4, Expect: 5,
		Flags: FlagLeaving, Name: "n", Addr: "a:1", Info: []byte("i"), Committed: 6}
	var sent bytes.Buffer
	err := WriteHello(&sent, ProtoCall, Hello{Levels: Levels{Current: 2, Max: 3}, Cluster: id, ID: "a",
		Boot: 0x1122334455667788, Expect: "b", Refused: ErrOutdated.Code(), Reason: "r", Known: 7})
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name string
		got  []byte
		want string
	}{
		{"gossip metadata", m.Encode(), "02" + "0102030405060708090a0b0c0d0e0f10" + "1122334455667788" + "040501" +
			"016e" + "03613a31" + "0169" + "03" + "0000000000000009" + "0000000000000006"},
		{"hello", sent.Bytes(), "43" + "0031" + "02" + "0102030405060708090a0b0c0d0e0f10" + "1122334455667788" +
			"0161" + "0162" + "086f75746461746564" + "0172" + "03" + "0000000000000007"},
	} {
		if got := hex.EncodeToString(tt.got); got != tt.want {
			t.Errorf("%s:\n got %s\nwant %s", tt.name, got, tt.want)
		}
	}
}

func FuzzMeta(f *testing.F) {
	m := Meta{Cluster: uuid.New(), Name: "a", Addr: "127.0.0.1:1", Info: []byte("x")}
	f.Add(m.Encode())
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, raw []byte) {
		m, err := DecodeMeta(raw)
		if err != nil {
			return
		}
		again, err := DecodeMeta(m.Encode())
		if err != nil || !reflect.DeepEqual(again, m) {
			t.Errorf("%+v became %+v, %v", m, again, err)
		}
	})
}

func FuzzHello(f *testing.F) {
	var sent bytes.Buffer
	WriteHello(&sent, 0, Hello{ID: "a", Boot: 3, Expect: "b", Refused: "c", Reason: "d"})
	f.Add(sent.Bytes())
	f.Fuzz(func(t *testing.T, raw []byte) {
		ReadHello(bufio.NewReader(bytes.NewReader(raw)))
	})
}

func TestHello(t *testing.T) {
	want := Hello{Levels: Levels{Current: 2, Max: 3}, Cluster: uuid.New(), ID: "a", Boot: 3, Expect: "b", Refused: "c", Reason: "d", Known: 9}
	var sent bytes.Buffer
	if err := WriteHello(&sent, 0, want); err != nil {
		t.Fatal(err)
	}
	if got, err := ReadHello(bufio.NewReader(&sent)); err != nil || got != want {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
}
