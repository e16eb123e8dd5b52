package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm/internal/subject/audit"
)

// noted is an audit record of the model.
type noted struct {
	index uint64
	tasks bool // the class: whether the command is about tasks
	ms    int64
	*Audit
}

func (m *model) userPut(c *UserPut) *Outcome {
	old := m.users[c.Name]
	switch {
	case c.Name == "" || strings.Contains(c.Name, " ") || c.Create && c.PasswordHash == "":
		return &Outcome{Code: Code_INVALID}
	case old == nil && !c.Create && (c.PasswordHash == "" || c.KeepRights):
		return &Outcome{Code: Code_NOT_FOUND}
	case old == nil && m.removed[c.Name] && !c.Restore:
		return &Outcome{Code: Code_NAME_RESERVED}
	case old == nil:
		m.what = "created"
		if m.removed[c.Name] {
			m.what = "restored"
		}
		m.what += m.rightsText(c)
		delete(m.removed, c.Name)
		m.users[c.Name] = &User{Name: c.Name, PasswordHash: c.PasswordHash, Epoch: m.index, CreatedMs: m.clock(), ChangedMs: m.clock()}
		if !c.KeepRights {
			m.users[c.Name].AllowedTasks, m.users[c.Name].Scopes = c.AllowedTasks, c.Scopes
		}
		return &Outcome{}
	}
	u := proto.CloneOf(old)
	var what []string
	if c.PasswordHash != "" && c.PasswordHash != old.PasswordHash {
		what = append(what, "password")
		u.PasswordHash, u.Epoch = c.PasswordHash, m.index
		if m.level >= Level3 && u.FirstEpoch == 0 {
			u.FirstEpoch = old.Epoch
		}
	}
	if !c.KeepRights && (!slices.Equal(c.Scopes, old.Scopes) || !slices.Equal(c.AllowedTasks, old.AllowedTasks)) {
		what = append(what, "rights"+m.rightsText(c))
		u.Scopes, u.AllowedTasks = c.Scopes, c.AllowedTasks
		for _, right := range slices.Concat(old.Scopes, old.AllowedTasks) {
			if m.level >= Level4 && !slices.Contains(slices.Concat(c.Scopes, c.AllowedTasks), right) {
				u.Narrowed = m.index
			}
		}
	}
	m.what = strings.Join(what, ", ")
	switch {
	case what == nil:
		return &Outcome{}
	case c.Create:
		return &Outcome{Code: Code_CONFLICT}
	case m.admins() == c.Name && !slices.Contains(u.Scopes, "admin"):
		return &Outcome{Code: Code_LAST_ADMIN}
	}
	u.ChangedMs = m.clock()
	m.users[c.Name] = u
	return &Outcome{}
}

// isRevoked reports whether an actor relies on something that has ended. The model has no API keys: see TestRevoked.
func (m *model) isRevoked(a *Actor) bool {
	signed := a.GetSigningKey() == ""
	for _, k := range m.signing.GetKeys() {
		signed = signed || strings.HasPrefix(k.Id, a.SigningKey)
	}
	switch u := m.users[a.GetUser()]; {
	case !signed || a.GetEpoch() == 0:
		return !signed
	case u == nil || u.Narrowed != a.Narrowed:
		return true
	case a.ByPassword || u.FirstEpoch == 0:
		return a.Epoch != u.Epoch
	default:
		return a.Epoch < u.FirstEpoch || a.Epoch > u.Epoch
	}
}

func (m *model) refuseRevoked(c *Command) *Outcome {
	if m.removed[m.sub] && c.GetUserRemove().GetName() == m.sub {
		return &Outcome{Code: Code_NOT_FOUND}
	}
	if u, put := m.users[m.sub], c.GetUserPut(); u != nil && put.GetName() == u.Name &&
		cmp.Or(put.PasswordHash, u.PasswordHash) == u.PasswordHash &&
		(put.KeepRights || slices.Equal(put.Scopes, u.Scopes) && slices.Equal(put.AllowedTasks, u.AllowedTasks)) {
		return &Outcome{}
	}
	tasks := c.GetSubmit().GetTasks()
	if len(tasks) == 0 || m.tasks[keyOf(tasks[0].Key)] == nil {
		return &Outcome{Code: Code_ACTOR_REVOKED}
	}
	out := &Outcome{}
	for _, n := range tasks {
		out.Ids = append(out.Ids, cmp.Or(n.CustomId, Key(n.Key).String()))
	}
	out.Status = m.byID(out.Ids[0]).GetStatus()
	return out
}

// origin returns the Origin of a record that the current command sets.
func (m *model) origin(old *Origin) *Origin {
	if m.level >= Level4 && m.current.Actor != nil {
		return &Origin{}
	}
	return old
}

// admins returns the names of the administrators.
func (m *model) admins() string {
	var names []string
	for _, name := range slices.Sorted(maps.Keys(m.users)) {
		if slices.Contains(m.users[name].Scopes, "admin") {
			names = append(names, name)
		}
	}
	return strings.Join(names, " ")
}

func (m *model) userRemove(name string) *Outcome {
	switch {
	case m.users[name] == nil:
		return &Outcome{Code: Code_NOT_FOUND}
	case m.admins() == name:
		return &Outcome{Code: Code_LAST_ADMIN}
	}
	delete(m.users, name)
	m.dropInvitations(func(i *Invitation) bool { return i.CreatedBy == name })
	if m.level >= Level2 {
		m.removed[name] = true
	}
	for _, s := range m.schedules {
		if s.Owner == name && s.Plan.Pack == "" && !s.Paused {
			paused := proto.CloneOf(s)
			paused.Paused, paused.Version, paused.ChangedMs = true, m.index, m.clock()
			m.schedules[s.Name] = paused
		}
	}
	return &Outcome{}
}

// rightsText is what the audit log says about new rights, from Level2 on.
func (m *model) rightsText(c *UserPut) string {
	list := append(slices.Clone(c.Scopes), c.AllowedTasks...)
	if m.level < Level2 || m.users[c.Name] == nil && (c.KeepRights || len(list) == 0) {
		return ""
	}
	return ": " + cmp.Or(strings.Join(list, ", "), "none")
}

func (m *model) keysPut(c *SigningKeysPut) *Outcome {
	same := slices.EqualFunc(c.Keys, m.signing.GetKeys(), func(a, b *SigningKey) bool { return proto.Equal(a, b) })
	switch {
	case len(c.Keys) == 0 || len(c.Keys) > 8:
		return &Outcome{Code: Code_INVALID}
	case same && c.Version <= m.signing.Version:
	case c.Version != m.signing.GetVersion():
		return &Outcome{Code: Code_CONFLICT}
	default:
		m.signing = &SigningKeys{Keys: c.Keys, Version: m.index}
	}
	return &Outcome{}
}

func (m *model) secretPut(c *SecretRotate) *Outcome {
	old, r := m.rotation, c.Rotation
	if r != nil {
		r = &SecretRotation{From: r.From, To: r.To, Sealed: r.Sealed, Phase: r.Phase, Version: old.GetVersion(), StartedMs: old.GetStartedMs()}
	}
	switch {
	case r != nil && (r.To == "" || r.Phase == 0):
		return &Outcome{Code: Code_INVALID}
	case proto.Equal(r, old) && c.Version <= old.GetVersion(), r == nil && old == nil:
	case c.Version != old.GetVersion():
		return &Outcome{Code: Code_CONFLICT}
	case r == nil:
		m.what, m.rotation = old.To, nil
	default:
		if old == nil || old.From != r.From || old.To != r.To || !bytes.Equal(old.Sealed, r.Sealed) {
			r.StartedMs = m.clock()
		}
		r.Version = m.index
		m.rotation = r
	}
	return &Outcome{}
}

func (m *model) envPut(c *EnvPut) *Outcome {
	old := m.env[[2]string{c.Name, c.Pack}]
	v := &EnvVariable{
		Name: c.Name, Pack: c.Pack, Sealed: c.Sealed, SealedBy: c.SealedBy, Version: m.index,
		ChangedMs: m.clock(), ChangedBy: m.sub,
	}
	switch {
	case m.isOther(old.GetChangedBy()), old == nil && (m.isOthersPack(c.Pack) || c.Pack == "*" && m.current.Actor.GetOwnOnly()):
		return &Outcome{Code: Code_FORBIDDEN}
	case c.Name == "" || c.Pack == "" || len(c.Sealed) == 0:
		return &Outcome{Code: Code_INVALID}
	case old != nil && bytes.Equal(old.Sealed, c.Sealed):
		return &Outcome{}
	case c.Version != 0 && (old == nil || old.Version != c.Version):
		return &Outcome{Code: Code_CONFLICT}
	case c.Version != 0:
		v.ChangedMs, v.ChangedBy = old.ChangedMs, old.ChangedBy
	}
	m.env[[2]string{c.Name, c.Pack}] = v
	return &Outcome{}
}

func (m *model) envRemove(c *EnvRemove) *Outcome {
	before, ifNone := len(m.env), Code_NOT_FOUND
	maps.DeleteFunc(m.env, func(at [2]string, v *EnvVariable) bool {
		isMeant := at[0] == c.Name && (c.Pack == "" || at[1] == c.Pack)
		if isMeant && m.isOther(v.ChangedBy) {
			ifNone = Code_FORBIDDEN
			return false
		}
		return isMeant
	})
	if len(m.env) == before {
		return &Outcome{Code: ifNone}
	}
	return &Outcome{}
}

// audit records a command.
func (m *model) audit(number int, c *Command, out *Outcome) {
	if c.Actor == nil {
		return
	}
	kind := c.ProtoReflect().WhichOneof(c.ProtoReflect().Descriptor().Oneofs().ByName("kind"))
	a := &Audit{User: c.Actor.User, Addr: c.Actor.Addr, Action: uint32(kind.Number()), Code: out.Code, Position: uint32(number)}
	name := func(p *NodeBoot) string {
		if n := m.nodes[p.GetNode()]; n != nil {
			return n.Name
		}
		return fmt.Sprint(p.GetNode())
	}
	key := func(b []byte) string { return Key(b).String() }
	switch k := c.Kind.(type) {
	case *Command_Submit:
		n := k.Submit.Tasks[0]
		a.Target, a.Count, a.Detail = cmp.Or(n.CustomId, key(n.Key)), uint64(len(k.Submit.Tasks)), n.Type
		if len(out.Ids) > 0 {
			a.Target = out.Ids[0]
		}
	case *Command_Assign:
		a.Target = key(k.Assign.Key)
	case *Command_Finish:
		a.Target = key(k.Finish.Key)
	case *Command_Requeue:
		a.Target, a.Detail = key(k.Requeue.Key), k.Requeue.Reason
	case *Command_Cancel:
		a.Target = k.Cancel.Id
	case *Command_WorkflowDelete:
		a.Target, a.Count = keyOf(k.WorkflowDelete.Key).String(), uint64(len(k.WorkflowDelete.Tasks))
	case *Command_FilesDelete:
		a.Target, a.Count = k.FilesDelete.Tasks[0].Id, out.Count
	case *Command_TaskDelete:
		a.Target = k.TaskDelete.Id
	case *Command_NodeUp:
		a.Target = k.NodeUp.Name
	case *Command_NodeDown:
		a.Target, a.Detail = name(k.NodeDown.NodeBoot), k.NodeDown.Reason
		if k.NodeDown.Forget {
			a.Detail = "removed"
		}
	case *Command_NodeDrain:
		a.Target, a.Detail = name(k.NodeDrain.NodeBoot), map[bool]string{true: "drain", false: "resume"}[k.NodeDrain.Draining]
	case *Command_NodeLabel:
		a.Target, a.Detail = name(k.NodeLabel.NodeBoot), audit.LabelsText(k.NodeLabel)
	case *Command_NodePacks:
		a.Target = name(k.NodePacks.NodeBoot)
	case *Command_PackPut:
		a.Target, a.Detail = k.PackPut.Name, k.PackPut.Release
	case *Command_PackUse:
		a.Target, a.Detail = k.PackUse.Name, k.PackUse.Release
	case *Command_PackRemove:
		a.Target, a.Detail = k.PackRemove.Name, k.PackRemove.Release
	case *Command_UserPut:
		a.Target, a.Detail = k.UserPut.Name, m.what
	case *Command_UserRemove:
		a.Target = k.UserRemove.Name
	case *Command_SigningKeysPut:
		if a.Count = uint64(len(k.SigningKeysPut.Keys)); a.Count > 0 {
			a.Target, a.Detail = k.SigningKeysPut.Keys[0].Id, k.SigningKeysPut.Keys[0].Algorithm
		}
	case *Command_SecretRotate:
		a.Target, a.Detail = m.what, "over"
		if r := k.SecretRotate.Rotation; r != nil {
			a.Target, a.Detail = r.To, fmt.Sprint("phase ", r.Phase)
		}
	case *Command_EnvPut:
		a.Target, a.Detail = k.EnvPut.Name, k.EnvPut.Pack
	case *Command_EnvRemove:
		a.Target, a.Detail = k.EnvRemove.Name, k.EnvRemove.Pack
	case *Command_FilePut:
		a.Target = fmt.Sprintf("%x", k.FilePut.Blob.GetDigest())
		if k.FilePut.End {
			a.Detail = "ended early"
		}
	case *Command_SchedulePut:
		a.Target, a.Detail = k.SchedulePut.Name, k.SchedulePut.Plan.GetCron()
		if k.SchedulePut.Paused {
			a.Detail = "paused"
		}
	case *Command_WebhookPut:
		a.Target = k.WebhookPut.Name
	case *Command_WebhookRemove:
		a.Target = k.WebhookRemove.Name
	case *Command_ScheduleRemove:
		a.Target = k.ScheduleRemove.Name
	case *Command_WorkflowStart:
		a.Target, a.Detail, a.Count = key(k.WorkflowStart.Key), k.WorkflowStart.Name, uint64(len(k.WorkflowStart.Steps))
		if len(out.Ids) > 0 {
			a.Target = out.Ids[0]
		}
	case *Command_WorkflowCancel:
		a.Target = key(k.WorkflowCancel.Key)
	case *Command_WorkflowRerun:
		a.Target, a.Count = key(k.WorkflowRerun.Key), uint64(len(k.WorkflowRerun.Steps))
	case *Command_ScheduleFire:
		a.Target, a.Detail = k.ScheduleFire.Name, cmp.Or(out.Ids...) // a repeated key may belong to a batch
	case *Command_LimitPut:
		a.Target, a.Detail = k.LimitPut.Type, audit.LimitText(k.LimitPut)
	case *Command_LimitRemove:
		a.Target = k.LimitRemove.Type
	case *Command_InvitationPut:
		i := k.InvitationPut.Invitation
		a.Target, a.Detail = i.Id, map[bool]string{true: "temporary", false: "permanent"}[i.Temporary]
	case *Command_InvitationRemove:
		a.Target = k.InvitationRemove.Id
	case *Command_InvitationRedeem:
		a.Target, a.Detail = k.InvitationRedeem.Id, k.InvitationRedeem.NodeName
	case *Command_CredentialRemove:
		a.Target, a.Detail = k.CredentialRemove.NodeId, m.what
	case *Command_RunReport:
		a.Target = k.RunReport.Name
	case *Command_LedgerAppend:
		a.Target = k.LedgerAppend.Name
	case *Command_LedgerRemove:
		a.Target, a.Detail = k.LedgerRemove.Name, k.LedgerRemove.Owner
	case *Command_RunCancel:
		a.Target, a.Detail = k.RunCancel.Name, map[bool]string{true: "undo"}[k.RunCancel.Undo]
	}
	for _, text := range []*string{&a.User, &a.Addr, &a.Target, &a.Detail} {
		if len(*text) > 255 {
			*text = (*text)[:255] + "..."
		}
	}
	n := noted{m.index, slices.Contains([]uint32{1, 5, 24, 25, 28, 29, 32, 35, 39, 45, 51, 52, 53}, a.Action), m.clock(), a}
	for _, o := range m.audits { // all records of an entry and class share the time of the first one
		if o.index == n.index && o.tasks == n.tasks {
			n.ms = o.ms
			break
		}
	}
	m.audits = append(m.audits, n)
}

// auditSizes returns the size of each log entry's records in a class, in bytes.
func (m *model) auditSizes(tasks bool) map[uint64]uint64 {
	entries := map[uint64]*AuditBatch{}
	for _, n := range m.audits {
		if n.tasks == tasks {
			if entries[n.index] == nil {
				entries[n.index] = &AuditBatch{TimeMs: n.ms}
			}
			entries[n.index].Audits = append(entries[n.index].Audits, n.Audit)
		}
	}
	sizes := map[uint64]uint64{}
	for index, e := range entries {
		sizes[index] = uint64(proto.Size(e))
	}
	return sizes
}

// purgeAudits deletes the records of the oldest log entries until each class is within its limits.
// Records of its own entry neither count nor are deleted.
func (m *model) purgeAudits(c *Purge) {
	for _, tasks := range []bool{false, true} {
		sizes, total := m.auditSizes(tasks), uint64(0)
		delete(sizes, m.index)
		for _, n := range sizes {
			total += n
		}
		for i, index := range slices.Sorted(maps.Keys(sizes)) {
			old := slices.ContainsFunc(m.audits, func(n noted) bool { return n.tasks == tasks && n.index == index && n.ms < c.AuditBeforeMs })
			if i >= int(c.Limit) || !old && (c.MaxAuditBytes == 0 || total <= c.MaxAuditBytes) {
				break
			}
			total -= sizes[index]
			m.audits = slices.DeleteFunc(m.audits, func(n noted) bool { return n.tasks == tasks && n.index == index })
		}
	}
}
