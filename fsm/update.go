package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/klauspost/compress/s2"
)

// Update is what a node without the log gets in its place: the changes of the excerpt, and of the tasks that
// are assigned to the node.
type Update struct {
	Index    uint64 // the update includes the log up to here
	NowMs    int64  // the cluster's time
	Complete bool   // it replaces all earlier updates: Started has all tasks of the node
	// Ended has the key, the attempt and the node of the attempts that are over. They come before Started.
	Ended   []*Task
	Started []*Task // in the order of their assignment

	level       uint32
	clockOffset int64
	envIndex    uint64
	records     map[recordKey]vtMessage // nil values are removed records
}

type recordKey struct {
	kind recordKind
	name string
}

// recordKind is the type of a record in an Update. The numbers are sent between nodes, so only append.
type recordKind uint64

const (
	kindEnded recordKind = iota
	kindStarted
	kindNode
	kindPack
	kindUser
	kindKeys
	kindRotation
	kindVariable
	kindWebhook
)

// newRecord returns an empty record, or nil if only a later release knows the kind.
func (k recordKind) newRecord() vtMessage {
	switch k {
	case kindEnded, kindStarted:
		return new(Task)
	case kindNode:
		return new(Node)
	case kindPack:
		return new(Pack)
	case kindUser:
		return new(User)
	case kindKeys:
		return new(SigningKeys)
	case kindRotation:
		return new(SecretRotation)
	case kindVariable:
		return new(EnvVariable)
	case kindWebhook:
		return new(Webhook)
	}
	return nil
}

// Encode returns the update as bytes, compressed with s2: six numbers, and then the kind, name and value of
// each record. A removed record has an empty value.
func (u *Update) Encode() (b []byte, err error) {
	complete := uint64(0)
	if u.Complete {
		complete = 1
	}
	for _, n := range []uint64{u.Index, uint64(u.NowMs), complete, uint64(u.level), uint64(u.clockOffset), u.envIndex} {
		b = binary.AppendUvarint(b, n)
	}
	add := func(key recordKey, r vtMessage) {
		var value []byte
		if r != nil && err == nil {
			value, err = r.MarshalVT()
		}
		b = binary.AppendUvarint(b, uint64(key.kind))
		b = append(binary.AppendUvarint(b, uint64(len(key.name))), key.name...)
		b = append(binary.AppendUvarint(b, uint64(len(value))), value...)
	}
	for _, t := range u.Ended {
		add(recordKey{kind: kindEnded}, t)
	}
	for _, t := range u.Started {
		add(recordKey{kind: kindStarted}, t)
	}
	for key, r := range u.records {
		add(key, r)
	}
	return s2.Encode(nil, b), err
}

var errShortUpdate = errors.New("it is cut short")

// DecodeUpdate reads what Update.Encode has written.
func DecodeUpdate(packed []byte) (*Update, error) {
	b, err := s2.Decode(nil, packed)
	number := func() uint64 {
		v, n := binary.Uvarint(b)
		if b = b[max(n, 0):]; n <= 0 && err == nil {
			err = errShortUpdate
		}
		return v
	}
	field := func() (f []byte) {
		if size := number(); size <= uint64(len(b)) {
			f, b = b[:size], b[size:]
		} else {
			err = errShortUpdate
		}
		return f
	}
	u := &Update{
		Index: number(), NowMs: int64(number()), Complete: number() == 1, level: uint32(number()),
		clockOffset: int64(number()), envIndex: number(), records: map[recordKey]vtMessage{},
	}
	for len(b) > 0 && err == nil {
		key, value := recordKey{recordKind(number()), string(field())}, field()
		r := key.kind.newRecord()
		if r == nil || err != nil {
			continue
		}
		switch err = r.UnmarshalVT(value); {
		case key.kind == kindEnded:
			u.Ended = append(u.Ended, r.(*Task))
		case key.kind == kindStarted:
			u.Started = append(u.Started, r.(*Task))
		case len(value) == 0:
			u.records[key] = nil
		default:
			u.records[key] = r
		}
	}
	if err != nil {
		return nil, fmt.Errorf("decode update: %w", err)
	}
	return u, nil
}
