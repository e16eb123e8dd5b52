package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/cluster/secret"
	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/node/datadir"
)

const (
	methodSecrets = "secrets" // nothing -> ids of the secrets that a node accepts, at any node

	// Labels of what is sealed with a secret. Content sealed with one label cannot be opened with
	// another.
	rotationLabel = "rotation"  // the next cluster secret
	keyLabel      = "token key" // the private half of a signing key
	envLabel      = "env"       // the value of an environment variable for tasks
	webhookLabel  = "webhook"   // the key of a webhook
)

// Secrets holds the cluster secrets that this node accepts. It saves them in the data directory,
// because the operator's file may not have the newest one.
//
// The cluster secret can change in two ways. In a rotation, nodes get the new secret through the
// replicated state; see followRotation. Or the operator writes the new secret into the file of
// every node, and the nodes switch when all of them accept it; see followFile.
type Secrets struct {
	cfg  SecretsConfig
	ring *secret.Ring // nil if the cluster has no secret
	file string
	log  *slog.Logger
	wake chan struct{} // capacity 1: the rotation may have changed

	mu       sync.Mutex
	saved    secret.SavedRing // guarded by mu; what the file in the data directory has
	caughtUp bool             // guarded by mu; the state has caught up with the cluster since the start
	problem  string           // guarded by mu; see Problem
	// retired holds the secrets that this node will drop soon, and when it decided to. It still
	// accepts them, but no longer lists them when other nodes ask. Guarded by mu.
	retired map[secret.Secret]time.Time
}

// SecretsConfig is what OpenSecrets needs.
type SecretsConfig struct {
	Dir     string          // data directory
	Given   []secret.Secret // from --secret-file or PYTASKS_SECRET; empty if the cluster has no secret
	NodeID  string
	State   SecretsState
	Cluster Cluster
	Fault   fsm.Fault // see fsm.Config
	Logger  *slog.Logger
}

// SecretsState is the part of the replicated state that Secrets needs. *fsm.State implements it.
type SecretsState interface {
	Nodes() []*fsm.Node
	SecretRotation() *fsm.SecretRotation // nil if there is none
	SigningKeys() *fsm.SigningKeys
	EnvVariables() []*fsm.EnvVariable
	Webhooks() []*fsm.Webhook
}

// OpenSecrets loads the secrets that this node has saved. If the operator's file has changed since
// then, the node also accepts the secrets in that file.
func OpenSecrets(cfg SecretsConfig) (*Secrets, error) {
	s := &Secrets{
		cfg: cfg, file: filepath.Join(cfg.Dir, secret.RingFile),
		log: cfg.Logger.With("component", "secrets"), wake: make(chan struct{}, 1),
		retired: map[secret.Secret]time.Time{},
	}
	if len(cfg.Given) == 0 {
		return s, nil
	}
	var accepted []secret.Secret
	text, err := os.ReadFile(s.file)
	switch {
	case errors.Is(err, os.ErrNotExist):
	case err != nil:
		return nil, fmt.Errorf("read the secrets of this node: %w", err)
	default:
		if err := config.CheckPrivate(s.file); err != nil {
			return nil, err
		}
		if err := json.Unmarshal(text, &s.saved); err != nil {
			return nil, fmt.Errorf("%s is damaged: remove it, and start the node with the newest secret", s.file)
		}
		if accepted, err = parseSecrets(s.saved.Secrets); err != nil {
			return nil, fmt.Errorf("%s: %w", s.file, err)
		}
	}
	if !slices.Equal(secretIDs(cfg.Given), s.saved.Given) {
		accepted = append(accepted, cfg.Given...)
	}
	s.ring = secret.NewRing(accepted[0], accepted[1:]...)
	return s, nil
}

func parseSecrets(texts []string) ([]secret.Secret, error) {
	var all []secret.Secret
	for _, text := range texts {
		one, err := secret.Parse(text)
		if err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	return all, nil
}

// secretIDs returns the id of each secret.
func secretIDs(all []secret.Secret) (ids []string) {
	for _, one := range all {
		ids = append(ids, one.ID())
	}
	return ids
}

// moveToFront returns all secrets with first at the front. It adds first if it is missing.
func moveToFront(all []secret.Secret, first secret.Secret) []secret.Secret {
	rest := slices.DeleteFunc(slices.Clone(all), func(one secret.Secret) bool { return one == first })
	return append([]secret.Secret{first}, rest...)
}

// Ring returns the secrets that encrypt the traffic between nodes, nil if the cluster has none.
func (s *Secrets) Ring() *secret.Ring { return s.ring }

// Mismatch tells s that this node could not join the others because they use a different secret.
// used is the secret that it tried. If the node has not reached the leader since it started, it now
// tries its next secret.
func (s *Secrets) Mismatch(used secret.Secret) {
	if s.ring == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	all := s.ring.Secrets()
	if s.caughtUp || used != all[0] || len(all) == 1 {
		return
	}
	s.log.Warn("the other nodes use a different secret, trying the next one", "tried", used.ID(), "next", all[1].ID())
	s.ring.Set(append(all[1:], used))
}

// Run keeps the accepted secrets up to date until ctx ends.
func (s *Secrets) Run(ctx context.Context) error {
	if s.ring == nil {
		return nil
	}
	if err := s.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	var warned secret.Secret // the last one that the operator was told to write into the file
	for {
		err := s.followRotation()
		if err == nil {
			err = s.followFile(ctx)
		}
		s.report(err)
		var retry <-chan time.Time
		if !s.isSettled() {
			retry = time.After(upkeepEvery)
		} else if used := s.ring.Current(); used != s.cfg.Given[0] && used != warned {
			warned = used
			s.log.Warn("the secret given to this node has been replaced; run `pytasks secret show` to print the new "+
				"one, and update the node's secret file", "data_dir", s.cfg.Dir)
		}
		select {
		case <-s.wake:
		case <-retry:
		case <-ctx.Done():
			return nil
		}
	}
}

// report keeps an error for Problem, and logs it if it is new. nil means that all is well.
func (s *Secrets) report(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.problem
	if s.problem = ""; err != nil {
		s.problem = err.Error()
	}
	if s.problem != "" && s.problem != old {
		s.log.Warn(s.problem)
	}
}

// Problem returns why this node cannot update its secrets, for example because it waits for other
// nodes. It returns "" if there is no problem.
func (s *Secrets) Problem() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problem
}

// save writes the secrets to the data directory, and then accepts them and no others. The order
// matters: other nodes may switch to a secret as soon as this node accepts it, so this node must
// still have it after a crash. replacing and replaced are fields of secret.SavedRing. mu is held.
func (s *Secrets) save(all []secret.Secret, replacing string, replaced []string) error {
	next := secret.SavedRing{Given: secretIDs(s.cfg.Given), Replacing: replacing}
	for _, one := range all {
		next.Secrets = append(next.Secrets, one.Text())
	}
	for _, id := range replaced {
		if id != all[0].ID() && !slices.Contains(next.Replaced, id) {
			next.Replaced = append(next.Replaced, id)
		}
	}
	if !reflect.DeepEqual(next, s.saved) {
		text, err := json.Marshal(next)
		if err == nil {
			err = s.cfg.Fault.At("secrets.save.before")
		}
		if err == nil {
			err = datadir.WriteDurably(s.file, append(text, '\n'))
		}
		if err != nil {
			return fmt.Errorf("save the secrets of this node: %w", err)
		}
		s.saved = next
		_ = s.cfg.Fault.At("secrets.save.after")
	}
	s.ring.Set(all)
	return nil
}

// errNotCaughtUp means that a node has just started, and may still change which secrets it accepts.
var errNotCaughtUp = errors.New("the node has not reached the leader since it started")

// answerIDs handles methodSecrets.
func (s *Secrets) answerIDs(context.Context, string, []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.caughtUp {
		return nil, errNotCaughtUp
	}
	lasting := slices.DeleteFunc(s.ring.Secrets(), func(one secret.Secret) bool { return !s.retired[one].IsZero() })
	return []byte(strings.Join(secretIDs(lasting), " ")), nil
}

// seal encrypts text with the current secret, so that it can be replicated. by is the secret's id.
// If the cluster has no secret, by is empty and text stays as it is.
func (s *Secrets) seal(label string, text []byte) (by string, sealed []byte) {
	if s.ring == nil {
		return "", text
	}
	current := s.ring.Current()
	return current.ID(), current.Seal(label, text)
}

// isCurrent reports whether seal would use the secret with this id now.
func (s *Secrets) isCurrent(by string) bool {
	return s.ring == nil && by == "" || s.ring != nil && by == s.ring.Current().ID()
}

// open decrypts what seal returned.
func (s *Secrets) open(label, by string, sealed []byte) ([]byte, error) {
	if by == "" {
		return sealed, nil
	}
	if s.ring != nil {
		if one, ok := s.ring.Find(by); ok {
			return one.Open(label, sealed)
		}
	}
	return nil, fmt.Errorf("it is sealed with the secret %s, which this node does not have: "+
		"start the node with that secret", by)
}

// reseal decrypts what seal returned, and encrypts it again with the current secret. If the current
// secret already encrypts it, reseal returns it unchanged.
func (s *Secrets) reseal(label, by string, sealed []byte) (newBy string, newSealed []byte, err error) {
	if s.isCurrent(by) {
		return by, sealed, nil
	}
	text, err := s.open(label, by, sealed)
	if err != nil {
		return "", nil, err
	}
	newBy, newSealed = s.seal(label, text)
	return newBy, newSealed, nil
}
