// Package invitations keeps the invitations with which machines join the cluster, and the credentials of invited
// nodes. It has only the hashes of their secrets.
//
// A command that adds a record first deletes those that nobody needs any more. So the tables stay small while the
// nodes of pools come and go, and the leader needs no timer for that.
package invitations

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"strings"

	"pytasks/fsm/internal/record"
	"pytasks/fsm/internal/subject"
	"pytasks/fsm/internal/tables"
)

// Subject has the invitations and the credentials.
type Subject struct {
	invitations *tables.Resident[*record.Invitation]
	credentials *tables.Resident[*record.NodeCredential]
}

// New returns the subject for its tables.
func New(
	invitations *tables.Resident[*record.Invitation], credentials *tables.Resident[*record.NodeCredential],
) *Subject {
	return &Subject{invitations, credentials}
}

// Limits that Apply checks must be the same on all nodes: otherwise their states differ.
//
//fsm:export
const (
	// MaxInvitations limits the invitations that can still be used, together with the orders of pools.
	MaxInvitations = 5000
	// MaxNodeCredentials limits the invited nodes.
	MaxNodeCredentials = 10_000
	// MaxInvitedNames limits the users of an invitation, and its packs.
	MaxInvitedNames = 32
)

const (
	maxName     = 255  // of a user, a pack, a pool or a node, in bytes
	maxFailure  = 2048 // in bytes
	maxReceipts = 64

	dayMs = 24 * 60 * 60_000
	// keepExpiredMs is how long an invitation stays after it has expired, so that a late node learns why it is refused.
	keepExpiredMs = dayMs
	// keepAbsentMs is how long a credential stays after its node has left. Pools remove those of their nodes earlier.
	keepAbsentMs = 30 * dayMs
)

func validName(name string) bool { return name != "" && len(name) <= maxName }

func validNames(names []string) bool {
	return len(names) <= MaxInvitedNames && !slices.ContainsFunc(names, func(n string) bool { return !validName(n) })
}

func validInvitation(i *record.Invitation) bool {
	isLimited := len(i.Users) > 0 || len(i.Packs) > 0 || i.Pool != ""
	return validName(i.Id) && len(i.Hash) == sha256.Size && i.ExpiresMs > 0 && (i.Temporary || !isLimited) &&
		validNames(i.Users) && validNames(i.Packs) && len(i.Pool) <= maxName
}

// Put creates an invitation, or changes what a pool has noted in it. QUEUE_FULL means that there are too many.
func (s *Subject) Put(in subject.Input, c *record.InvitationPut) record.Code {
	given := c.Invitation
	old := s.Invitation(given.GetId())
	var next *record.Invitation
	switch {
	case given == nil || !validInvitation(given):
		return record.Code_INVALID
	case old != nil && !bytes.Equal(old.Hash, given.Hash):
		return record.Code_CONFLICT
	case old != nil && given.CreatedMs == 0: // the command was applied before
		return record.Code_OK
	case old != nil:
		next = record.Copy(old)
	case given.CreatedMs != 0: // it was revoked in the meantime
		return record.Code_NOT_FOUND
	case !s.makeRoomForInvitation(in):
		return record.Code_QUEUE_FULL
	default:
		next = record.Copy(given)
		next.CreatedMs, next.CreatedBy, next.Uses, next.Receipts = max(in.Clock, 1), in.Actor.GetUser(), 0, nil
		if in.Level >= record.Level5 {
			next.Origin = in.Origin(nil)
		}
	}
	next.Failure = record.Truncate(given.Failure, maxFailure)
	next.FailedMs, next.Closed = given.FailedMs, given.Closed
	s.invitations.Put(next.Id, record.Detach(next))
	return record.Code_OK
}

func (s *Subject) makeRoomForInvitation(in subject.Input) bool {
	isFull := func() bool { return len(s.invitations.ByName) >= MaxInvitations }
	s.removeIf(func(i *record.Invitation) bool { return i.ExpiresMs <= in.Clock-keepExpiredMs })
	if isFull() {
		s.removeIf(func(i *record.Invitation) bool { return i.ExpiresMs <= in.Clock || i.IsUsedUp() })
	}
	return !isFull()
}

// removeIf removes the invitations that match. It leaves those of pools: they are the pools' records of their machines.
func (s *Subject) removeIf(matches func(*record.Invitation) bool) {
	for id, i := range s.invitations.ByName {
		if i.Pool == "" && matches(i) {
			s.invitations.Put(id, nil)
		}
	}
}

// Remove revokes an invitation.
func (s *Subject) Remove(c *record.InvitationRemove) record.Code {
	if s.Invitation(c.Id) == nil {
		return record.Code_NOT_FOUND
	}
	s.invitations.Put(c.Id, nil)
	return record.Code_OK
}

// RemoveOf revokes the invitations that a user has created, and that match.
func (s *Subject) RemoveOf(user string, matches func(*record.Invitation) bool) {
	s.removeIf(func(i *record.Invitation) bool { return i.CreatedBy == user && matches(i) })
}

// StartNewCluster revokes the invitations of users.
func (s *Subject) StartNewCluster() { s.removeIf(func(*record.Invitation) bool { return true }) }

// CheckRedeem returns the code that a command would get at the time clockMs, as far as that depends on the invitation
// alone: NOT_FOUND if it was revoked, STALE if it has expired, and FINISHED if it is used up. isRepeated means that
// the command has succeeded before.
//
//fsm:export
func (s *Subject) CheckRedeem(c *record.InvitationRedeem, clockMs int64) (code record.Code, isRepeated bool) {
	i, credential := s.Invitation(c.Id), s.NodeCredential(c.NodeId)
	isReceipt := func(hash []byte) bool { return bytes.Equal(hash, c.CredentialHash) }
	switch {
	case !validName(c.NodeId) || len(c.NodeName) > maxName || len(c.CredentialHash) != sha256.Size:
		return record.Code_INVALID, false
	case credential != nil && credential.Invitation == c.Id && isReceipt(credential.Hash):
		return record.Code_OK, true
	case i == nil || i.Closed || !bytes.Equal(i.Hash, c.Hash):
		return record.Code_NOT_FOUND, false
	case i.ExpiresMs <= clockMs:
		return record.Code_STALE, false
	case slices.ContainsFunc(i.Receipts, isReceipt):
		return record.Code_OK, true
	case i.IsUsedUp():
		return record.Code_FINISHED, false
	}
	return record.Code_OK, false
}

// Redeem uses an invitation. Beside the codes of CheckRedeem, it returns ID_TAKEN if a credential would go to a known
// node, and QUEUE_FULL if there are too many credentials. A permanent node may come again, to get the current
// secret. node returns the record of a node, or nil.
func (s *Subject) Redeem(in subject.Input, c *record.InvitationRedeem, node func(id string) *record.Node) record.Code {
	if code, isRepeated := s.CheckRedeem(c, in.Clock); code != record.Code_OK || isRepeated {
		return code
	}
	i := record.Copy(s.Invitation(c.Id))
	switch {
	case i.Temporary && node(c.NodeId) != nil, s.NodeCredential(c.NodeId) != nil:
		return record.Code_ID_TAKEN
	case !i.Temporary:
		kept := i.Receipts[max(0, len(i.Receipts)+1-maxReceipts):]
		i.Receipts = append(slices.Clone(kept), bytes.Clone(c.CredentialHash))
	case !s.makeRoomForCredential(in, node):
		return record.Code_QUEUE_FULL
	default:
		s.credentials.Put(c.NodeId, record.Detach(&record.NodeCredential{
			NodeId: c.NodeId, Name: c.NodeName, Hash: c.CredentialHash, Invitation: i.Id,
			Users: i.Users, Packs: i.Packs, Pool: i.Pool, CreatedMs: in.Clock, SeenMs: in.Now,
		}))
	}
	i.Uses++
	s.invitations.Put(i.Id, i)
	return record.Code_OK
}

// makeRoomForCredential deletes the credentials of nodes that left long ago, or earlier if the table is full.
func (s *Subject) makeRoomForCredential(in subject.Input, node func(id string) *record.Node) bool {
	keepMs := int64(keepAbsentMs)
	if len(s.credentials.ByName) >= MaxNodeCredentials {
		keepMs = dayMs
	}
	for id, c := range s.credentials.ByName {
		if n := node(id); (n == nil || n.Gone) && in.Now-c.SeenMs >= keepMs {
			s.credentials.Put(id, nil)
		}
	}
	return len(s.credentials.ByName) < MaxNodeCredentials
}

// Seen notes that an invited node has come, gone, or changed its name.
func (s *Subject) Seen(in subject.Input, n *record.Node) {
	if c := s.NodeCredential(n.Id); c != nil {
		c = record.Copy(c)
		c.Name, c.SeenMs, c.Left = strings.Clone(n.Name), in.Now, n.Gone && n.Draining
		s.credentials.Put(c.NodeId, c)
	}
}

// RemoveCredential ends the access of an invited node. For the audit log, it returns the node's name.
func (s *Subject) RemoveCredential(c *record.CredentialRemove) (code record.Code, detail string) {
	old := s.NodeCredential(c.NodeId)
	if old == nil {
		return record.Code_NOT_FOUND, ""
	}
	s.credentials.Put(c.NodeId, nil)
	if c.RevokeInvitation && old.Pool == "" { // a pool needs its order to cancel the machine
		s.Remove(&record.InvitationRemove{Id: old.Invitation})
	}
	return record.Code_OK, old.Name
}

// Invitation returns an invitation, nil if there is none with that id. It may have expired.
//
//fsm:export
func (s *Subject) Invitation(id string) *record.Invitation { return s.invitations.ByName[id] }

// Invitations returns the invitations, sorted by id. Some may have expired.
//
//fsm:export
func (s *Subject) Invitations() []*record.Invitation { return s.invitations.Sorted() }

// NodeCredential returns the credential of the node with that id, nil if it has none.
//
//fsm:export
func (s *Subject) NodeCredential(id string) *record.NodeCredential { return s.credentials.ByName[id] }

// NodeCredentials returns the credentials of invited nodes, running or not, sorted by the ids of the nodes.
//
//fsm:export
func (s *Subject) NodeCredentials() []*record.NodeCredential { return s.credentials.Sorted() }
