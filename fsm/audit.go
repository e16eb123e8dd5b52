package fsm

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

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
	number := record.NumberOf(c)
	about := describe(c, out, a.auditDetail, a.nodeName)
	r := a.audit.record
	r.User, r.Addr = record.Truncate(c.Actor.User, maxAuditText), record.Truncate(c.Actor.Addr, maxAuditText)
	r.Action, r.Code, r.Position = number, out.Code, uint32(position)
	r.Target, r.Detail = record.Truncate(about.target, maxAuditText), record.Truncate(about.detail, maxAuditText)
	r.Count = uint64(about.count)

	class := auditAdmin
	if record.Kinds[number].ForTasks {
		class = auditTasks
	}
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
		a.mem.Audits.Add(auditKey(auditClass(class), a.changes.Index), val)
		a.mem.Bytes += len(val)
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
		cur := tx.Bucket(tables.BucketAudit).Cursor()
		k, v := a.mem.Audits.Oldest(cur, []byte{byte(class)})
		for n := uint32(0); n < c.Limit && k != nil && int(k[0]) == class; {
			ms, err := auditTime(v)
			if err != nil {
				return most, err
			}
			if ms >= c.AuditBeforeMs && (c.MaxAuditBytes == 0 || uint64(a.auditBytes[class]) <= c.MaxAuditBytes) {
				break
			}
			a.auditBytes[class] -= int64(len(v))
			a.mem.Audits.Delete(slices.Clone(k))
			k, v = cur.Next()
			n++
			most = max(most, n)
		}
	}
	return most, nil
}

// loadAudits counts the size of each class.
func (c *contents) loadAudits(tx store.Tx) error {
	return tx.Bucket(tables.BucketAudit).Each(func(k, v []byte) error {
		if len(k) != 9 || int(k[0]) >= len(c.auditBytes) {
			return store.Damaged("the audit log has a record with the key %x", k)
		}
		c.auditBytes[k[0]] += int64(len(v))
		return nil
	})
}

// AuditRecord is the record of one command that a user sent.
type AuditRecord struct {
	Index  uint64 // index of the log entry; Audit.Position is the command's position in it
	TimeMs int64  // time of the entry, in ms since 1970
	*Audit
}

// EachAudit calls f for every audit record whose index is above after, in the order of the log, up
// to the entry that was applied last when EachAudit was called. It stops at the first error of f and
// returns it. f may be slow: EachAudit holds no lock while f runs. Records that are purged in the
// meantime may be missing. Several records may have the same index.
func (s *State) EachAudit(after uint64, f func(AuditRecord) error) error {
	return s.eachAudit(after, []auditClass{auditAdmin, auditTasks}, f)
}

// EachChange is like EachAudit, but leaves out requests for tasks and workflows, and uploaded files.
// It does not read their records, so it is fast even if there are a million of them between two
// changes.
func (s *State) EachChange(after uint64, f func(AuditRecord) error) error {
	return s.eachAudit(after, []auditClass{auditAdmin}, f)
}

func (s *State) eachAudit(after uint64, classes []auditClass, f func(AuditRecord) error) error {
	if err := s.flush(); err != nil {
		return err
	}
	for last := s.Applied(); after < last; {
		var page []AuditRecord
		err := s.viewUnlocked(func(tx store.Tx) (err error) {
			page, err = readAudits(tx, after, last, classes)
			return err
		})
		if err != nil || len(page) == 0 {
			return err
		}
		for _, r := range page {
			if err := f(r); err != nil {
				return err
			}
		}
		after = page[len(page)-1].Index
	}
	return nil
}

// readAudits returns the next records of the classes in the order of the log, from entries above after
// and up to last. It never splits the records of one entry.
func readAudits(tx store.Tx, after, last uint64, classes []auditClass) (page []AuditRecord, err error) {
	cursors := make([]auditCursor, len(classes))
	for i, class := range classes {
		c := &cursors[i]
		c.cur, c.class = tx.Bucket(tables.BucketAudit).Cursor(), class
		c.set(c.cur.Seek(auditKey(class, after+1)))
	}
	for size := 0; size < auditPage; {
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
			if page, err = appendAudits(page, index, c.val); err != nil {
				return nil, err
			}
			c.set(c.cur.Next())
		}
		slices.SortFunc(page[first:], func(a, b AuditRecord) int { return cmp.Compare(a.Position, b.Position) })
	}
	return page, nil
}

// auditCursor reads the records of one class.
type auditCursor struct {
	cur   store.Cursor
	class auditClass
	index uint64 // of the current record's log entry; math.MaxUint64 after the last record
	val   []byte
}

// set stores the record that the bucket's cursor has moved to.
func (c *auditCursor) set(key, val []byte) {
	if c.index, c.val = math.MaxUint64, val; key != nil && auditClass(key[0]) == c.class {
		c.index = binary.BigEndian.Uint64(key[1:])
	}
}

func appendAudits(page []AuditRecord, index uint64, val []byte) ([]AuditRecord, error) {
	entry := new(AuditBatch)
	if err := entry.UnmarshalVT(val); err != nil {
		return nil, store.Damaged("decode the audit records of log entry %d: %w", index, err)
	}
	for _, a := range entry.Audits {
		page = append(page, AuditRecord{index, entry.TimeMs, a})
	}
	return page, nil
}

// AuditUsage returns the time of the oldest audit record, in ms since 1970, and the size of the larger
// class in bytes. The time is 0 if the store has no record yet: the latest ones may still be in memory.
func (s *State) AuditUsage() (oldestMs, bytes int64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	_ = s.view(func(tx store.Tx) error {
		for class := range s.auditBytes {
			k, v := tx.Bucket(tables.BucketAudit).Cursor().Seek([]byte{byte(class)})
			if k == nil || int(k[0]) != class {
				continue
			}
			if ms, err := auditTime(v); err == nil && (oldestMs == 0 || ms < oldestMs) {
				oldestMs = ms
			}
		}
		return nil
	})
	return oldestMs, max(s.auditBytes[auditAdmin], s.auditBytes[auditTasks])
}

// describe returns what the audit log records about a command. changed is what its apply function has noted
// about its effect. For commands that are not listed, the log has only the action.
func describe(c *Command, out *Outcome, changed string, nodeName func(*NodeBoot) string) auditSubject {
	switch k := c.Kind.(type) {
	case *Command_Submit:
		if tasks := k.Submit.Tasks; len(tasks) > 0 {
			return auditSubject{target: submittedID(tasks[0], out), detail: tasks[0].Type, count: len(tasks)}
		}
	case *Command_Assign:
		return auditSubject{target: record.KeyText(k.Assign.Key)}
	case *Command_Finish:
		return auditSubject{target: record.KeyText(k.Finish.Key)}
	case *Command_Requeue:
		return auditSubject{target: record.KeyText(k.Requeue.Key), detail: k.Requeue.Reason}
	case *Command_Cancel:
		return auditSubject{target: k.Cancel.Id}
	case *Command_NodeUp:
		return auditSubject{target: k.NodeUp.Name}
	case *Command_NodeDown:
		d := k.NodeDown
		return auditSubject{target: nodeName(d.NodeBoot), detail: either(d.Forget, "removed", d.Reason)}
	case *Command_NodeDrain:
		d := k.NodeDrain
		return auditSubject{target: nodeName(d.NodeBoot), detail: either(d.Draining, "drain", "resume")}
	case *Command_PackPut:
		return auditSubject{target: k.PackPut.Name, detail: k.PackPut.Release}
	case *Command_PackUse:
		return auditSubject{target: k.PackUse.Name, detail: k.PackUse.Release}
	case *Command_PackRemove:
		return auditSubject{target: k.PackRemove.Name, detail: k.PackRemove.Release}
	case *Command_NodePacks:
		return auditSubject{target: nodeName(k.NodePacks.NodeBoot)}
	case *Command_UserPut:
		return auditSubject{target: k.UserPut.Name, detail: changed}
	case *Command_UserRemove:
		return auditSubject{target: k.UserRemove.Name}
	case *Command_SigningKeysPut:
		if keys := k.SigningKeysPut.Keys; len(keys) > 0 {
			return auditSubject{target: keys[0].Id, detail: keys[0].Algorithm, count: len(keys)}
		}
	case *Command_SecretRotate:
		if r := k.SecretRotate.Rotation; r != nil {
			return auditSubject{target: r.To, detail: fmt.Sprintf("phase %d", r.Phase)}
		}
		return auditSubject{target: changed, detail: "over"}
	case *Command_NodeLabel:
		return auditSubject{target: nodeName(k.NodeLabel.NodeBoot), detail: labelsText(k.NodeLabel)}
	case *Command_EnvPut:
		return auditSubject{target: k.EnvPut.Name, detail: k.EnvPut.Pack}
	case *Command_EnvRemove:
		return auditSubject{target: k.EnvRemove.Name, detail: k.EnvRemove.Pack}
	case *Command_FilePut:
		p := k.FilePut
		return auditSubject{target: hex.EncodeToString(p.Blob.GetDigest()), detail: either(p.End, "ended early", "")}
	case *Command_WorkflowStart:
		w := k.WorkflowStart // with an Idempotency-Key, the outcome may name an earlier workflow
		return auditSubject{target: firstID(out, record.KeyText(w.Key)), detail: w.Name, count: len(w.Steps)}
	case *Command_WorkflowCancel:
		return auditSubject{target: record.KeyText(k.WorkflowCancel.Key)}
	case *Command_WorkflowRerun:
		return auditSubject{target: record.KeyText(k.WorkflowRerun.Key), count: len(k.WorkflowRerun.Steps)}
	case *Command_SchedulePut:
		p := k.SchedulePut
		return auditSubject{target: p.Name, detail: either(p.Paused, "paused", p.Plan.GetCron())}
	case *Command_ScheduleRemove:
		return auditSubject{target: k.ScheduleRemove.Name}
	case *Command_ScheduleFire:
		return auditSubject{target: k.ScheduleFire.Name, detail: firstID(out, "")}
	case *Command_LimitPut:
		return auditSubject{target: k.LimitPut.Type, detail: limitText(k.LimitPut)}
	case *Command_LimitRemove:
		return auditSubject{target: k.LimitRemove.Type}
	case *Command_TaskDelete:
		return auditSubject{target: k.TaskDelete.Id}
	case *Command_WebhookPut:
		return auditSubject{target: k.WebhookPut.Name} // many URLs contain a secret
	case *Command_WebhookRemove:
		return auditSubject{target: k.WebhookRemove.Name}
	case *Command_WorkflowDelete:
		return auditSubject{target: record.KeyText(k.WorkflowDelete.Key), count: len(k.WorkflowDelete.Tasks)}
	case *Command_ApiKeyAdd:
		return auditSubject{target: k.ApiKeyAdd.User, detail: k.ApiKeyAdd.Key.GetName()}
	case *Command_ApiKeyRevoke:
		return auditSubject{target: k.ApiKeyRevoke.User, detail: k.ApiKeyRevoke.Name}
	case *Command_FilesDelete:
		return auditSubject{target: cmp.Or(k.FilesDelete.Tasks...).GetId(), count: int(out.Count)}
	}
	return auditSubject{}
}

func either(first bool, a, b string) string {
	if first {
		return a
	}
	return b
}

// firstID returns the first id in an outcome, or else the fallback.
func firstID(out *Outcome, fallback string) string {
	if len(out.Ids) > 0 {
		return out.Ids[0]
	}
	return fallback
}

// submittedID returns the id of a submitted task: the one in the outcome, or else the one in the request.
func submittedID(n *NewTask, out *Outcome) string {
	if len(out.Ids) > 0 || n.CustomId != "" {
		return firstID(out, n.CustomId)
	}
	return record.KeyText(n.Key)
}

// labelsText describes the command for the audit log.
func labelsText(c *NodeLabel) string {
	var words []string
	if c.Forget {
		words = append(words, "forget")
	}
	for _, l := range c.Labels {
		words = append(words, l.Key+either(l.Removed, "-", "="+l.Value))
	}
	return strings.Join(words, " ")
}

// limitText describes for the audit log what the command changes.
func limitText(c *LimitPut) string {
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
