// Package audit keeps the audit log. It records each command that has an Actor: who sent it, from which address,
// what it was about, and its outcome. It never contains password hashes, keys, values of variables or arguments.
// A command that is applied twice is recorded twice. A command that the leader refused, because the queue was full,
// is not in the log and so not recorded.
//
// All records that one log entry adds to a Class are stored and purged together.
package audit

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// Subject has the audit log. Its records are only in the store, so its reads take a transaction.
type Subject struct {
	Bytes [classes]int64 // size of each class

	journal *tables.Journal
	// The records of the current log entry, as one AuditBatch for each class. The next entry reuses the memory.
	bufs    [classes][]byte
	scratch record.Audit
}

// New returns the subject for a journal. Call Load next.
func New(journal *tables.Journal) *Subject { return &Subject{journal: journal} }

// Class is a part of the audit log with its own size limit, so that many submitted tasks cannot
// push out the records of who changed permissions.
type Class int

const (
	Admin Class = iota // who changed permissions, packs, nodes and other settings
	Tasks              // requests for tasks and workflows, and uploaded files
	classes
)

const (
	// maxText limits each text of a record, in bytes. Like all limits that Apply checks, it
	// must be the same on all nodes.
	maxText = 255
	// pageBytes is about how many bytes of records one transaction reads.
	pageBytes = 256 << 10
)

// summary is what a command was about, as the audit log shows it. It never contains a password
// hash, a key or a task's arguments.
type summary struct {
	target string // id of the task; name of the user, node or pack
	detail string
	count  int // number of tasks or keys
}

// Add records a command that a user sent. position is the command's position in its log entry.
// detail is what its apply function has said about its effect.
func (s *Subject) Add(
	in subject.Input, position int, c *record.Command, out *record.Outcome, detail string,
	nodeName func(*record.NodeBoot) string,
) error {
	number := record.NumberOf(c)
	about := describe(c, out, detail, nodeName)
	r := &s.scratch
	r.User, r.Addr = record.Truncate(c.Actor.User, maxText), record.Truncate(c.Actor.Addr, maxText)
	r.Action, r.Code, r.Position = number, out.Code, uint32(position)
	r.Target, r.Detail = record.Truncate(about.target, maxText), record.Truncate(about.detail, maxText)
	r.Count = uint64(about.count)

	class := Admin
	if record.Kinds[number].ForTasks {
		class = Tasks
	}
	buf := s.bufs[class]
	if len(buf) == 0 && in.Clock != 0 {
		buf = protowire.AppendVarint(protowire.AppendTag(buf, 1, protowire.VarintType), uint64(in.Clock))
	}
	size := r.SizeVT()
	buf = protowire.AppendVarint(protowire.AppendTag(buf, 2, protowire.BytesType), uint64(size))
	buf = slices.Grow(buf, size)[:len(buf)+size]
	_, err := r.MarshalToSizedBufferVT(buf[len(buf)-size:])
	s.bufs[class] = buf
	return err
}

// Store puts the audit records of a log entry into the journal.
func (s *Subject) Store(index uint64) {
	for class, buf := range s.bufs {
		if len(buf) == 0 {
			continue
		}
		val := append(make([]byte, 0, len(buf)+store.ChecksumSize), buf...)
		s.journal.Add(Key(Class(class), index), val)
		s.Bytes[class] += int64(len(val))
		s.bufs[class] = buf[:0]
	}
}

// Key returns the key of the records that a log entry has added to a class.
func Key(class Class, index uint64) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9), byte(class)), index)
}

// batchTime returns the time of an encoded AuditBatch without decoding the rest.
func batchTime(val []byte) (int64, error) {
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

// Purge deletes the oldest records of each class until the class is within its limits. The
// records of one log entry are deleted together. All records are in the store by now: see applier.purge in fsm.
func (s *Subject) Purge(tx store.Tx, c *record.Purge) (most uint32, err error) {
	for class := range s.Bytes {
		cur := tx.Bucket(tables.BucketAudit).Cursor()
		k, v := s.journal.Oldest(cur, []byte{byte(class)})
		for n := uint32(0); n < c.Limit && k != nil && int(k[0]) == class; {
			ms, err := batchTime(v)
			if err != nil {
				return most, err
			}
			if ms >= c.AuditBeforeMs && (c.MaxAuditBytes == 0 || uint64(s.Bytes[class]) <= c.MaxAuditBytes) {
				break
			}
			s.Bytes[class] -= int64(len(v))
			s.journal.Delete(slices.Clone(k))
			k, v = cur.Next()
			n++
			most = max(most, n)
		}
	}
	return most, nil
}

// Load counts the size of each class.
func (s *Subject) Load(tx store.Tx) error {
	return tx.Bucket(tables.BucketAudit).Each(func(k, v []byte) error {
		if len(k) != 9 || int(k[0]) >= len(s.Bytes) {
			return store.Damaged("the audit log has a record with the key %x", k)
		}
		s.Bytes[k[0]] += int64(len(v))
		return nil
	})
}

// AuditRecord is the record of one command that a user sent.
//
//fsm:export
type AuditRecord struct {
	Index  uint64 // index of the log entry; Audit.Position is the command's position in it
	TimeMs int64  // time of the entry, in ms since 1970
	*record.Audit
}

// Read returns the next records of the wanted classes in the order of the log, from entries above after
// and up to last. It never splits the records of one entry.
func Read(tx store.Tx, after, last uint64, wanted []Class) (page []AuditRecord, err error) {
	cursors := make([]cursor, len(wanted))
	for i, class := range wanted {
		c := &cursors[i]
		c.cur, c.class = tx.Bucket(tables.BucketAudit).Cursor(), class
		c.set(c.cur.Seek(Key(class, after+1)))
	}
	for size := 0; size < pageBytes; {
		index := uint64(math.MaxUint64)
		for _, c := range cursors {
			index = min(index, c.index)
		}
		if index > last {
			break
		}
		first := len(page)
		for i := range cursors {
			c := &cursors[i]
			if c.index != index {
				continue
			}
			size += len(c.val)
			if page, err = AppendBatch(page, index, c.val); err != nil {
				return nil, err
			}
			c.set(c.cur.Next())
		}
		slices.SortFunc(page[first:], func(a, b AuditRecord) int { return cmp.Compare(a.Position, b.Position) })
	}
	return page, nil
}

// cursor reads the records of one class.
type cursor struct {
	cur   store.Cursor
	class Class
	index uint64 // of the current record's log entry; math.MaxUint64 after the last record
	val   []byte
}

// set stores the record that the bucket's cursor has moved to.
func (c *cursor) set(key, val []byte) {
	if c.index, c.val = math.MaxUint64, val; key != nil && Class(key[0]) == c.class {
		c.index = binary.BigEndian.Uint64(key[1:])
	}
}

// AppendBatch appends the records in a value of tables.BucketAudit, which belongs to the log entry index.
func AppendBatch(page []AuditRecord, index uint64, val []byte) ([]AuditRecord, error) {
	entry := new(record.AuditBatch)
	if err := entry.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode the audit records of log entry %d: %w", index, err)
	}
	for _, a := range entry.Audits {
		page = append(page, AuditRecord{index, entry.TimeMs, a})
	}
	return page, nil
}

// Oldest returns the time of the oldest record in the store, in ms since 1970; 0 if there is none.
func Oldest(tx store.Tx) (oldestMs int64) {
	for class := range classes {
		k, v := tx.Bucket(tables.BucketAudit).Cursor().Seek([]byte{byte(class)})
		if k == nil || Class(k[0]) != class {
			continue
		}
		if ms, err := batchTime(v); err == nil && (oldestMs == 0 || ms < oldestMs) {
			oldestMs = ms
		}
	}
	return oldestMs
}

// describe returns what the audit log records about a command. changed is what its apply function has noted
// about its effect. For commands that are not listed, the log has only the action.
func describe(c *record.Command, out *record.Outcome, changed string, nodeName func(*record.NodeBoot) string) summary {
	switch k := c.Kind.(type) {
	case *record.Command_Submit:
		if tasks := k.Submit.Tasks; len(tasks) > 0 {
			return summary{target: submittedID(tasks[0], out), detail: tasks[0].Type, count: len(tasks)}
		}
	case *record.Command_Assign:
		return summary{target: record.KeyText(k.Assign.Key)}
	case *record.Command_Finish:
		return summary{target: record.KeyText(k.Finish.Key)}
	case *record.Command_Requeue:
		return summary{target: record.KeyText(k.Requeue.Key), detail: k.Requeue.Reason}
	case *record.Command_Cancel:
		return summary{target: k.Cancel.Id}
	case *record.Command_NodeUp:
		return summary{target: k.NodeUp.Name}
	case *record.Command_NodeDown:
		d := k.NodeDown
		return summary{target: nodeName(d.NodeBoot), detail: either(d.Forget, "removed", d.Reason)}
	case *record.Command_NodeDrain:
		d := k.NodeDrain
		return summary{target: nodeName(d.NodeBoot), detail: either(d.Draining, "drain", "resume")}
	case *record.Command_PackPut:
		return summary{target: k.PackPut.Name, detail: k.PackPut.Release}
	case *record.Command_PackUse:
		return summary{target: k.PackUse.Name, detail: k.PackUse.Release}
	case *record.Command_PackRemove:
		return summary{target: k.PackRemove.Name, detail: k.PackRemove.Release}
	case *record.Command_NodePacks:
		return summary{target: nodeName(k.NodePacks.NodeBoot)}
	case *record.Command_UserPut:
		return summary{target: k.UserPut.Name, detail: changed}
	case *record.Command_UserRemove:
		return summary{target: k.UserRemove.Name}
	case *record.Command_SigningKeysPut:
		if keys := k.SigningKeysPut.Keys; len(keys) > 0 {
			return summary{target: keys[0].Id, detail: keys[0].Algorithm, count: len(keys)}
		}
	case *record.Command_SecretRotate:
		if r := k.SecretRotate.Rotation; r != nil {
			return summary{target: r.To, detail: fmt.Sprintf("phase %d", r.Phase)}
		}
		return summary{target: changed, detail: "over"}
	case *record.Command_NodeLabel:
		return summary{target: nodeName(k.NodeLabel.NodeBoot), detail: LabelsText(k.NodeLabel)}
	case *record.Command_EnvPut:
		return summary{target: k.EnvPut.Name, detail: k.EnvPut.Pack}
	case *record.Command_EnvRemove:
		return summary{target: k.EnvRemove.Name, detail: k.EnvRemove.Pack}
	case *record.Command_FilePut:
		p := k.FilePut
		return summary{target: hex.EncodeToString(p.Blob.GetDigest()), detail: either(p.End, "ended early", "")}
	case *record.Command_WorkflowStart:
		w := k.WorkflowStart // with an Idempotency-Key, the outcome may name an earlier workflow
		return summary{target: firstID(out, record.KeyText(w.Key)), detail: w.Name, count: len(w.Steps)}
	case *record.Command_WorkflowCancel:
		return summary{target: record.KeyText(k.WorkflowCancel.Key)}
	case *record.Command_WorkflowRerun:
		return summary{target: record.KeyText(k.WorkflowRerun.Key), count: len(k.WorkflowRerun.Steps)}
	case *record.Command_SchedulePut:
		p := k.SchedulePut
		return summary{target: p.Name, detail: either(p.Paused, "paused", p.Plan.GetCron())}
	case *record.Command_ScheduleRemove:
		return summary{target: k.ScheduleRemove.Name}
	case *record.Command_ScheduleFire:
		return summary{target: k.ScheduleFire.Name, detail: firstID(out, "")}
	case *record.Command_LimitPut:
		return summary{target: k.LimitPut.Type, detail: LimitText(k.LimitPut)}
	case *record.Command_LimitRemove:
		return summary{target: k.LimitRemove.Type}
	case *record.Command_TaskDelete:
		return summary{target: k.TaskDelete.Id}
	case *record.Command_WebhookPut:
		return summary{target: k.WebhookPut.Name} // many URLs contain a secret
	case *record.Command_WebhookRemove:
		return summary{target: k.WebhookRemove.Name}
	case *record.Command_WorkflowDelete:
		return summary{target: record.KeyText(k.WorkflowDelete.Key), count: len(k.WorkflowDelete.Tasks)}
	case *record.Command_ApiKeyAdd:
		return summary{target: k.ApiKeyAdd.User, detail: k.ApiKeyAdd.Key.GetName()}
	case *record.Command_ApiKeyRevoke:
		return summary{target: k.ApiKeyRevoke.User, detail: k.ApiKeyRevoke.Name}
	case *record.Command_RunReport:
		return summary{target: k.RunReport.Name}
	case *record.Command_RunCancel:
		return summary{target: k.RunCancel.Name, detail: map[bool]string{true: "undo"}[k.RunCancel.Undo]}
	case *record.Command_LedgerAppend:
		return summary{target: k.LedgerAppend.Name}
	case *record.Command_LedgerRemove:
		return summary{target: k.LedgerRemove.Name, detail: k.LedgerRemove.Owner}
	case *record.Command_FilesDelete:
		return summary{target: cmp.Or(k.FilesDelete.Tasks...).GetId(), count: int(out.Count)}
	case *record.Command_InvitationPut:
		i := k.InvitationPut.Invitation
		return summary{target: i.GetId(), detail: either(i.GetTemporary(), "temporary", "permanent")}
	case *record.Command_InvitationRemove:
		return summary{target: k.InvitationRemove.Id}
	case *record.Command_InvitationRedeem:
		return summary{target: k.InvitationRedeem.Id, detail: k.InvitationRedeem.NodeName}
	case *record.Command_CredentialRemove:
		return summary{target: k.CredentialRemove.NodeId, detail: changed}
	}
	return summary{}
}

func either(first bool, a, b string) string {
	if first {
		return a
	}
	return b
}

// firstID returns the first id in an outcome, or else the fallback.
func firstID(out *record.Outcome, fallback string) string {
	if len(out.Ids) > 0 {
		return out.Ids[0]
	}
	return fallback
}

// submittedID returns the id of a submitted task: the one in the outcome, or else the one in the request.
func submittedID(n *record.NewTask, out *record.Outcome) string {
	if len(out.Ids) > 0 || n.CustomId != "" {
		return firstID(out, n.CustomId)
	}
	return record.KeyText(n.Key)
}

// LabelsText describes the command for the audit log.
func LabelsText(c *record.NodeLabel) string {
	var words []string
	if c.Forget {
		words = append(words, "forget")
	}
	for _, l := range c.Labels {
		words = append(words, l.Key+either(l.Removed, "-", "="+l.Value))
	}
	return strings.Join(words, " ")
}

// LimitText describes for the audit log what the command changes.
func LimitText(c *record.LimitPut) string {
	var words []string
	if !c.KeepRunning {
		words = append(words, "running "+either(c.Running == 0, "unlimited", fmt.Sprint(c.Running)))
	}
	switch {
	case c.KeepRate:
	case c.Rate == nil:
		words = append(words, "rate unlimited")
	default:
		words = append(words, "rate "+c.Rate.Text())
	}
	if !c.KeepPaused {
		words = append(words, either(c.Paused, "paused", "not paused"))
	}
	return strings.Join(words, ", ")
}
