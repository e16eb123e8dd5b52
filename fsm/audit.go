package fsm

import (
	"context"
	"encoding/binary"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/store"
)

// maxUserName limits the names of users, in bytes.
const maxUserName = 64

type actorKey struct{}

// WithActor returns a context for requests made by a. A Queue puts a into the commands that it sends
// with that context: the audit log then records them, and new tasks belong to a.User. nil means that
// the cluster itself sends the commands, which is not audited.
func WithActor(ctx context.Context, a *Actor) context.Context {
	return context.WithValue(ctx, actorKey{}, a)
}

// ActorFrom returns the actor of a context, nil if it has none.
func ActorFrom(ctx context.Context) *Actor {
	a, _ := ctx.Value(actorKey{}).(*Actor)
	return a
}

// taskOwner returns the user who sent the current command and owns the tasks that it creates. The
// string shares no memory with the log entry.
func (a *applier) taskOwner() string {
	name := a.actor.GetUser()
	if u := a.users[name]; u != nil {
		return u.Name
	}
	return strings.Clone(name)
}

// scopedKey returns the key under which the actor's Idempotency-Key is stored. It includes the user,
// so that two users may choose the same key. Neither names nor keys contain a zero byte.
func (a *applier) scopedKey(key string) string {
	if user := a.actor.GetUser(); user != "" && key != "" {
		return user + "\x00" + key
	}
	return key
}

// auditClass is a part of the audit log with its own size limit, so that many submitted tasks cannot
// push out the records of who changed permissions.
type auditClass int

const (
	auditAdmin auditClass = iota // who changed permissions, packs, nodes and other settings
	auditTasks                   // requests for tasks and workflows, and uploaded files
	auditClasses
)

const (
	// maxAuditText limits each text of a record, in bytes. Like all limits that Apply checks, it
	// must be the same on all nodes.
	maxAuditText = 255
	// auditPage is about how many bytes of records one transaction reads.
	auditPage = 256 << 10
)

// auditSubject is what a command was about, as the audit log shows it. It never contains a password
// hash, a key or a task's arguments.
type auditSubject struct {
	target string // id of the task; name of the user, node or pack
	detail string
	count  int // number of tasks or keys
}

// auditEncoder encodes the audit records of one log entry, as one AuditBatch for each class. Its
// memory is reused by the next entry.
type auditEncoder struct {
	record *Audit
	bufs   [auditClasses][]byte
}

// addAudit records a command that a user sent. position is the command's position in its log entry.
func (a *applier) addAudit(position int, c *Command, out *Outcome) error {
	if c.Actor == nil {
		return nil
	}
	number := c.number()
	var about auditSubject
	if describe := commands[number].describe; describe != nil {
		about = describe(a, c, out)
	}
	r := a.audit.record
	r.User, r.Addr = truncate(c.Actor.User, maxAuditText), truncate(c.Actor.Addr, maxAuditText)
	r.Action, r.Code, r.Position = number, out.Code, uint32(position)
	r.Target, r.Detail = truncate(about.target, maxAuditText), truncate(about.detail, maxAuditText)
	r.Count = uint64(about.count)

	class := commands[number].class
	buf := a.audit.bufs[class]
	if len(buf) == 0 && a.clock() != 0 {
		buf = protowire.AppendVarint(protowire.AppendTag(buf, 1, protowire.VarintType), uint64(a.clock()))
	}
	size := r.SizeVT()
	buf = protowire.AppendVarint(protowire.AppendTag(buf, 2, protowire.BytesType), uint64(size))
	buf = slices.Grow(buf, size)[:len(buf)+size]
	_, err := r.MarshalToSizedBufferVT(buf[len(buf)-size:])
	a.audit.bufs[class] = buf
	return err
}

// id returns the id of a submitted task: the one in the outcome, or else the one in the request.
func (n *NewTask) id(out *Outcome) string {
	switch {
	case len(out.Ids) > 0:
		return out.Ids[0]
	case n.CustomId != "":
		return n.CustomId
	}
	return keyText(n.Key)
}

// keyText returns the text of a task key, "" if the key is invalid.
func keyText(key []byte) string {
	if len(key) != len(Key{}) {
		return ""
	}
	return Key(key).String()
}

// nodeName returns the name of a node, or its number if the node is unknown.
func (a *applier) nodeName(b *NodeBoot) string {
	if n := a.nodes[b.GetNode()]; n != nil {
		return n.Name
	}
	return strconv.FormatUint(uint64(b.GetNode()), 10)
}

// storeAudits puts the audit records of the entry into the memtable.
func (a *applier) storeAudits() {
	for class, buf := range a.audit.bufs {
		if len(buf) == 0 {
			continue
		}
		val := append(make([]byte, 0, len(buf)+store.ChecksumSize), buf...)
		a.mem.audits.add(auditKey(auditClass(class), a.changes.Index), val)
		a.mem.bytes += len(val)
		a.auditBytes[class] += int64(len(val))
		a.audit.bufs[class] = buf[:0]
	}
}

func auditKey(class auditClass, index uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), byte(class)), index)
}

// auditTime returns the time of an encoded AuditBatch without decoding the rest.
func auditTime(val []byte) (int64, error) {
	number, _, n := protowire.ConsumeTag(val)
	if number != 1 {
		return 0, nil // protobuf omits a time of 0
	}
	ms, n := protowire.ConsumeVarint(val[n:])
	if n < 0 {
		return 0, store.Damaged("the time of an audit record: %w", protowire.ParseError(n))
	}
	return int64(ms), nil
}

// purgeAudits deletes the oldest records of each class until the class is within its limits. The
// records of one log entry are deleted together. All records are in the store by now: see purge.
func (a *applier) purgeAudits(tx store.Tx, c *Purge) (most uint32, err error) {
	for class := range a.auditBytes {
		cur := tx.Bucket(bucketAudit).Cursor()
		k, v := a.mem.audits.oldest(cur, []byte{byte(class)})
		for n := uint32(0); n < c.Limit && k != nil && int(k[0]) == class; {
			ms, err := auditTime(v)
			if err != nil {
				return most, err
			}
			if ms >= c.AuditBeforeMs && (c.MaxAuditBytes == 0 || uint64(a.auditBytes[class]) <= c.MaxAuditBytes) {
				break
			}
			a.auditBytes[class] -= int64(len(v))
			a.mem.audits.delete(slices.Clone(k))
			k, v = cur.Next()
			n++
			most = max(most, n)
		}
	}
	return most, nil
}

// loadAudits counts the size of each class.
func (c *contents) loadAudits(tx store.Tx) error {
	return tx.Bucket(bucketAudit).Each(func(k, v []byte) error {
		if len(k) != 9 || int(k[0]) >= len(c.auditBytes) {
			return store.Damaged("the audit log has a record with the key %x", k)
		}
		c.auditBytes[k[0]] += int64(len(v))
		return nil
	})
}
