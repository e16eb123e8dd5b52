package invite

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/pflag"

	"pytasks/cluster"
	"pytasks/cluster/secret"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/invitetext"
	"pytasks/node/internal/loops"
)

const (
	// connectFor is how long a machine tries to reach the cluster. answerFor replaces it once a node has answered,
	// because the cluster may be electing a leader.
	connectFor, answerFor = 3 * time.Second, 30 * time.Second
	retryPause            = 250 * time.Millisecond
)

// Take moves an invitation from cfg.Join to cfg.Invitation, if there is one. A temporary one also sets
// cfg.Temporary and cfg.Invited.
func Take(cfg *config.Config) error {
	if !slices.ContainsFunc(cfg.Join, invitetext.IsInvitation) {
		return nil
	}
	i, err := invitetext.Parse(cfg.Join[0])
	switch {
	case len(cfg.Join) > 1:
		return errors.New("--join takes one invitation, and nothing beside it")
	case err != nil:
		return fmt.Errorf("--join: %w", err)
	case len(cfg.Secrets) > 0:
		return errors.New("an invitation replaces the cluster's secret; omit --secret-file and PYTASKS_SECRET")
	case cfg.BootstrapExpect != 0:
		return errors.New("an invitation is for a cluster that exists; omit --bootstrap-expect")
	case cfg.Temporary && !i.Temporary:
		return errors.New("this invitation is for a permanent node; omit --temporary, or get another one with " +
			"`pytasks invite --temporary`")
	case i.Temporary:
		cfg.Temporary, cfg.Invited = true, &config.Invited{Addrs: i.Addrs, Authority: i.Authority}
	}
	cfg.Join, cfg.Invitation = nil, i
	return nil
}

// Configure calls Take, and then sets the defaults that depend on how the node joins: those of a temporary node, and
// its addresses. It writes nothing, and does not use the invitation. flags must have all options of cfg.
func Configure(cfg *config.Config, flags *pflag.FlagSet) error {
	if err := Take(cfg); err != nil {
		return err
	}
	cfg.SetTemporaryDefaults(flags)
	switch i := cfg.Invitation; {
	case i == nil:
		return cfg.SetAddresses(flags)
	case i.Temporary:
		return nil // it opens no port for other nodes
	default:
		joined := *cfg // as it will be after Join
		joined.Join, joined.Secrets = slices.Clone(i.Addrs), []secret.Secret{secret.New()}
		err := joined.SetAddresses(flags)
		joined.ExposeAPI(flags)
		cfg.Gossip, cfg.Cluster, i.SecureHTTP, i.RequireTLS = joined.Gossip, joined.Cluster, joined.HTTP, joined.RequireTLS
		return err
	}
}

// saved is the content of datadir.InvitationFile.
type saved struct {
	Seed []byte `json:"seed"`
	// The other fields are set when a cluster has accepted the node.
	Invitation string   `json:"invitation"` // id
	Temporary  bool     `json:"temporary"`
	Authority  [32]byte `json:"authority"`
	welcome
}

func load(dir string) (s saved, err error) {
	file := filepath.Join(dir, datadir.InvitationFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	if err = cmp.Or(err, config.CheckPrivate(file)); err != nil {
		return s, err
	}
	if json.Unmarshal(text, &s) != nil || len(s.Seed) == 0 {
		return saved{}, fmt.Errorf("%s is damaged; start with an empty --data-dir and a new invitation", file)
	}
	return s, nil
}

func (s *saved) write(dir *datadir.Dir) error {
	text, err := json.Marshal(s)
	if err == nil {
		err = datadir.WriteDurably(filepath.Join(dir.Path, datadir.InvitationFile), append(text, '\n'))
	}
	if err != nil {
		return fmt.Errorf("save what the invitation gives this node: %w", err)
	}
	return nil
}

// derive returns a secret that is different for each purpose and each invitation.
func (s *saved) derive(purpose string, i *config.Invitation) []byte {
	return hash(fmt.Appendf(nil, "%x %s %s %x", s.Seed, purpose, i.ID, i.Authority))
}

// Join redeems cfg.Invitation, unless the node in dir has done that before. Then it completes cfg: an invited node
// gets its credential, and a permanent one the cluster's secrets and addresses. It may change the id in dir.
func Join(ctx context.Context, cfg *config.Config, dir *datadir.Dir, network cluster.Network, log *slog.Logger) error {
	i := cfg.Invitation
	s, err := load(dir.Path)
	if err != nil {
		return err
	}
	// An invited node has no data that could be lost. A permanent one may come again, to get the current secret.
	used, _ := os.ReadDir(filepath.Join(dir.Path, "cluster")) // a new directory has no such folder
	if len(used) > 0 && (s.Temporary != i.Temporary || !s.Temporary && s.Authority != i.Authority) {
		return fmt.Errorf("%s has the data of another node, so the invitation was not used; pass an empty --data-dir", dir.Path)
	}
	if s.Seed == nil {
		s.Seed = random(32)
		if err := s.write(dir); err != nil {
			return err
		}
	}
	r := request{Invitation: i.ID, Secret: i.Secret, Node: dir.ID, Name: cfg.Name, Credential: s.derive("credential", i)}
	if i.Temporary {
		r.Node = uuid.NewSHA1(uuid.Nil, s.derive("id", i)).String()
	}
	if s.Invitation != i.ID || s.Authority != i.Authority {
		w, err := redeem(ctx, network, i, r)
		if err != nil {
			return fmt.Errorf("join the cluster: %w", err)
		}
		s = saved{Seed: s.Seed, Invitation: i.ID, Temporary: i.Temporary, Authority: i.Authority, welcome: w}
		if err := s.write(dir); err != nil {
			return err
		}
		log.Info("invitation accepted", "invitation", i.ID, "temporary", i.Temporary)
	}
	if !i.Temporary {
		return s.configurePermanent(cfg, dir)
	}
	cfg.Invited = &config.Invited{Addrs: i.Addrs, Authority: i.Authority, Credential: r.Credential}
	if s.Pool != "" { // a pool orders a new machine each time
		if err := dir.DoNotKeep(); err != nil {
			return err
		}
	}
	return dir.Become(r.Node)
}

func (s *saved) configurePermanent(cfg *config.Config, dir *datadir.Dir) error {
	// After a rotation, an operator would write the new secret into the node's file. This node has no operator's file.
	var ring secret.SavedRing
	text, _ := os.ReadFile(filepath.Join(dir.Path, secret.RingFile)) // package security reports its problems
	given, err := secret.Parse(s.Secret)
	if json.Unmarshal(text, &ring) == nil && ring.Replacing == "" && len(ring.Secrets) == 1 &&
		slices.Equal(ring.Given, []string{given.ID()}) && ring.Secrets[0] != s.Secret {
		s.Secret = ring.Secrets[0]
		if given, err = secret.Parse(s.Secret); err == nil {
			err = s.write(dir)
		}
	}
	cfg.Secrets, cfg.Join = []secret.Secret{given}, s.Join
	if i := cfg.Invitation; s.RequireTLS {
		cfg.HTTP, cfg.RequireTLS = cmp.Or(i.SecureHTTP, cfg.HTTP), cfg.RequireTLS || i.RequireTLS
	}
	return err
}

// redeem sends a request until the cluster accepts or refuses it.
func redeem(ctx context.Context, network cluster.Network, i *config.Invitation, r request) (w welcome, err error) {
	body, err := json.Marshal(r)
	if err != nil {
		return w, err
	}
	for began, patience := time.Now(), connectFor; ; {
		answer, err := cluster.Redeem(ctx, network, i.Addrs, i.Authority, body)
		unreachable := errors.Is(err, cluster.ErrUnreachable)
		isRefusal := func(refusal error) bool { return errors.Is(err, refusal) }
		switch {
		case err == nil:
			return w, json.Unmarshal(answer, &w)
		case (unreachable || isRefusal(errRevoked)) && patience == connectFor && time.Now().After(i.Expires):
			return w, fmt.Errorf("%w (it was valid until %s)", errExpired, i.Expires.Format(time.DateTime+" MST"))
		case slices.ContainsFunc([]error{errRevoked, errExpired, errUsedUp, errInvalid}, isRefusal):
			return w, err
		case !unreachable:
			patience = answerFor
		}
		if time.Since(began) > patience {
			return w, explain(err, i)
		}
		if !loops.Sleep(ctx, retryPause) {
			return w, context.Cause(ctx)
		}
	}
}

// explain says what to do about the last error of cluster.Redeem.
func explain(err error, i *config.Invitation) error {
	addrs, cause := strings.Join(i.Addrs, ", "), strings.ReplaceAll(err.Error(), "\n", "; ")
	switch {
	case errors.Is(err, cluster.ErrWrongAuthority):
		return fmt.Errorf("the certificate at %s does not match the fingerprint in the invitation, so nothing was sent; "+
			"another cluster has that address, or the authority was replaced"+askAgain, addrs)
	case errors.Is(err, cluster.ErrUnreachable):
		return fmt.Errorf("cannot connect to %s; check that the cluster runs, and that this machine may open "+
			"TCP connections to it (%s)", addrs, cause)
	}
	return fmt.Errorf("%s; run the same command again, which does not use the invitation twice", cause)
}
