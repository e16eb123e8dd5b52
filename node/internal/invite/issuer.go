package invite

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"pytasks/cluster"
	"pytasks/cluster/rpc"
	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/node/internal/authority"
	"pytasks/node/internal/invitetext"
	"pytasks/node/internal/loops"
)

// maxAddrs limits the addresses in an invitation.
const maxAddrs = 3

// Cluster is what an Issuer needs from the other nodes.
type Cluster interface {
	Gateways() []string
	Members() []cluster.Member
	CatchUp(ctx context.Context) error
}

// Config is what NewIssuer needs.
type Config struct {
	State      *fsm.State
	Queue      *fsm.Queue
	Cluster    Cluster
	Ready      <-chan struct{} // closed when Cluster may be called
	Authority  *authority.Authority
	Secrets    *secret.Ring // nil if the cluster has no secret; it then makes no invitations
	RequireTLS bool         // of this node; permanent nodes take it over
	Now        func() time.Time
	Logger     *slog.Logger
}

// Issuer makes invitations, and lets in the machines that bring one. It implements cluster.Visitors.
type Issuer struct {
	cfg Config
	log *slog.Logger
}

// NewIssuer returns the issuer of a node. It does not call cfg.Cluster.
func NewIssuer(cfg Config) *Issuer { return &Issuer{cfg, cfg.Logger.With("component", "invite")} }

// Options describe an invitation.
type Options struct {
	Temporary bool          // its nodes get a credential of their own instead of the cluster's secret
	TTL       time.Duration // how long machines can join with it
	MaxUses   int           // how many machines can join with it; 0 means any number
	Users     []string      // its nodes run only the tasks of these users; empty means all. It needs Temporary.
	Packs     []string      // the same for packs
	Pool      string        // the pool that orders a machine with it, or ""
}

// Issue commits a new invitation, and returns its text and its record. Only the text has the secret.
func (s *Issuer) Issue(ctx context.Context, o Options) (text string, record *fsm.Invitation, err error) {
	if s.cfg.Secrets == nil {
		return "", nil, fsm.ErrConflict.WithMessage("this cluster has no secret, so other machines cannot join it; " +
			"create one with `pytasks secret new FILE`, and restart the nodes with --secret-file FILE")
	}
	i := &config.Invitation{
		ID: hex.EncodeToString(random(invitetext.IDBytes)), Secret: random(invitetext.SecretBytes), Temporary: o.Temporary,
		Expires: s.cfg.Now().Add(o.TTL), Addrs: s.cfg.Cluster.Gateways(),
	}
	if i.Authority, err = s.cfg.Authority.Fingerprint(); err != nil {
		return "", nil, err
	}
	if i.Addrs = i.Addrs[:min(len(i.Addrs), maxAddrs)]; len(i.Addrs) == 0 {
		return "", nil, fsm.ErrNoLeader
	}
	put := &fsm.InvitationPut{Invitation: &fsm.Invitation{
		Id: i.ID, Hash: hash(i.Secret), Temporary: o.Temporary, ExpiresMs: i.Expires.UnixMilli(),
		MaxUses: uint32(o.MaxUses), Users: o.Users, Packs: o.Packs, Pool: o.Pool,
	}}
	_, err = s.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_InvitationPut{InvitationPut: put}})
	if errors.Is(err, fsm.ErrQueueFull) {
		err = fsm.ErrConflict.WithMessage(fmt.Sprintf("the cluster has %d invitations, which is the limit; "+
			"revoke some with `pytasks invite rm`", fsm.MaxInvitations))
	}
	if err == nil && s.cfg.State.Invitation(i.ID) == nil {
		err = s.cfg.Cluster.CatchUp(ctx)
	}
	if err != nil {
		return "", nil, err
	}
	return invitetext.Format(i), cmp.Or(s.cfg.State.Invitation(i.ID), put.Invitation), nil
}

func random(size int) []byte {
	b := make([]byte, size)
	rand.Read(b)
	return b
}

// hash needs no salt and no slow function, because its input is random.
func hash(secret []byte) []byte {
	sum := sha256.Sum256(secret)
	return sum[:]
}

// request is what a machine sends to redeem an invitation.
type request struct {
	Invitation string `json:"invitation"` // id
	Secret     []byte `json:"secret"`
	Node       string `json:"node"` // id
	Name       string `json:"name"`
	Credential []byte `json:"credential"`
}

// welcome is the answer to a request.
type welcome struct {
	Pool string `json:"pool,omitempty"` // that has ordered the machine

	// Only for a permanent invitation.
	Secret     string   `json:"secret,omitempty"`
	Join       []string `json:"join,omitempty"` // gossip addresses
	RequireTLS bool     `json:"require_tls,omitempty"`
}

// Errors with which the cluster refuses a machine. Trying again does not help.
var (
	errRevoked = rpc.NewError("invitation_revoked", "the invitation was revoked"+askAgain)
	errExpired = rpc.NewError("invitation_expired", "the invitation has expired"+askAgain)
	errUsedUp  = rpc.NewError("invitation_used", "the invitation is used up"+askAgain+
		", and add --uses N if it is for several machines")
	errInvalid = rpc.NewError("invitation_refused", "the cluster cannot read the request; install its release of pytasks here")
	errKnownID = rpc.NewError(errInvalid.Code(), "the cluster already knows this node; use an empty --data-dir")
	errFull    = rpc.NewError(errInvalid.Code(), "the cluster has too many invited nodes; remove some with `pytasks node rm`")
)

const askAgain = "; get a new one with `pytasks invite`"

// errRotating is temporary: a change of the secret would not wait for a node that has not registered yet.
var errRotating = rpc.NewError("rotating", "the cluster is changing its secret; try again when that is done")

// refusals has the errors for the outcomes of fsm.InvitationRedeem.
var refusals = map[fsm.Code]error{
	fsm.Code_NOT_FOUND: errRevoked, fsm.Code_STALE: errExpired, fsm.Code_FINISHED: errUsedUp,
	fsm.Code_INVALID: errInvalid, fsm.Code_ID_TAKEN: errKnownID, fsm.Code_QUEUE_FULL: errFull,
}

// Certificate returns this node's certificate, followed by the authority's.
func (s *Issuer) Certificate() (*tls.Certificate, error) { return s.cfg.Authority.Certificate() }

// Redeem lets a machine join with an invitation. Anybody may call it, so it proposes only a command that can succeed.
func (s *Issuer) Redeem(ctx context.Context, body []byte) ([]byte, error) {
	var r request
	if json.Unmarshal(body, &r) != nil || len(r.Credential) < invitetext.SecretBytes || config.CheckName(r.Name) != nil {
		return nil, errInvalid
	}
	if err := s.catchUp(ctx); err != nil { // the invitation may be new, or just revoked
		return nil, err
	}
	c := &fsm.InvitationRedeem{
		Id: r.Invitation, Hash: hash(r.Secret), NodeId: r.Node, NodeName: r.Name, CredentialHash: hash(r.Credential),
	}
	invitation := s.cfg.State.Invitation(c.Id)
	code, isRepeated := s.cfg.State.CheckRedeem(c, s.cfg.Now().UnixMilli())
	isPermanent := invitation != nil && !invitation.Temporary && s.cfg.State.NodeCredential(r.Node) == nil
	isMember := func(m cluster.Member) bool { return m.ID == r.Node }
	switch {
	case code != fsm.Code_OK:
		return nil, refusals[code]
	case isPermanent && (s.cfg.State.SecretRotation() != nil || len(s.cfg.Secrets.Secrets()) > 1):
		return nil, errRotating
	case isRepeated:
	case !isPermanent && slices.ContainsFunc(s.cfg.Cluster.Members(), isMember): // it may not have registered yet
		return nil, errKnownID
	default:
		ctx = fsm.WithActor(ctx, &fsm.Actor{Addr: "invitation " + c.Id})
		out, err := s.cfg.Queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_InvitationRedeem{InvitationRedeem: c}})
		if err != nil {
			return nil, cmp.Or(refusals[out.GetCode()], err)
		}
		s.log.Info("invitation used", "invitation", c.Id, "node", r.Name, "temporary", !isPermanent)
	}
	if isPermanent {
		return json.Marshal(s.permanentWelcome())
	}
	return json.Marshal(welcome{Pool: invitation.GetPool()})
}

// catchUp waits until the state has every committed invitation and credential. An excerpt has none.
func (s *Issuer) catchUp(ctx context.Context) error {
	if !loops.Wait(ctx, s.cfg.Ready) {
		return fsm.ErrNoLeader
	}
	if err := s.cfg.Cluster.CatchUp(ctx); err != nil || !s.cfg.State.IsExcerpt() {
		return err
	}
	return fsm.ErrNoLog
}

func (s *Issuer) permanentWelcome() welcome {
	w := welcome{Secret: s.cfg.Secrets.Current().Text(), RequireTLS: s.cfg.RequireTLS}
	for _, m := range s.cfg.Cluster.Members() {
		if m.GossipAddr != "" && (m.Role == cluster.Voter || m.Role == cluster.Nonvoter) {
			w.Join = append(w.Join, m.GossipAddr)
		}
	}
	return w
}

// Authenticate checks the credential of an invited node.
func (s *Issuer) Authenticate(ctx context.Context, id string, credential []byte) error {
	matches := func() bool {
		return subtle.ConstantTimeCompare(s.cfg.State.NodeCredential(id).GetHash(), hash(credential)) == 1
	}
	if matches() {
		return nil
	}
	if err := s.catchUp(ctx); err != nil || matches() { // ErrRemoved is final, so it must not come from an old state
		return err
	}
	return fmt.Errorf("%w; to join again, get a new invitation with `pytasks invite --temporary`", cluster.ErrRemoved)
}

// IsAdmitted reports whether an invited node still has its credential.
func (s *Issuer) IsAdmitted(id string) bool { return s.cfg.State.NodeCredential(id) != nil }
