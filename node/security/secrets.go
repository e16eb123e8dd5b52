package security

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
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
	"pytasks/httpapi"
	"pytasks/node/config"
	"pytasks/node/datadir"
	"pytasks/node/internal/loops"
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
	}
	var accepted []secret.Secret
	for _, text := range s.saved.Secrets {
		one, err := secret.Parse(text)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.file, err)
		}
		accepted = append(accepted, one)
	}
	if !slices.Equal(secretIDs(cfg.Given), s.saved.Given) {
		accepted = append(accepted, cfg.Given...)
	}
	s.ring = secret.NewRing(accepted[0], accepted[1:]...)
	return s, nil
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
		if !loops.WaitEither(ctx, s.wake, retry) {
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

// Rotation returns the progress of a change of the cluster secret, and which nodes it waits for.
// With Rotate it implements httpapi.Secrets.
func (u *Upkeep) Rotation(ctx context.Context) httpapi.RotationView {
	r := u.cfg.State.SecretRotation()
	if r == nil {
		return httpapi.RotationView{}
	}
	names, _ := u.waitingFor(ctx, r)
	return httpapi.RotationView{From: r.From, To: r.To, Phase: r.Phase, WaitsFor: names}
}

// Rotate starts to replace the cluster secret.
func (u *Upkeep) Rotate(ctx context.Context, text string) error {
	ring := u.cfg.Secrets.ring
	if ring == nil {
		return &httpapi.SecretError{Message: "this cluster has no secret: create one with `pytasks secret new FILE`, " +
			"and start all nodes with --secret-file FILE"}
	}
	to, err := secret.Parse(text)
	if err != nil {
		return &httpapi.SecretError{Message: err.Error()}
	}
	if err := u.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	if err := u.cfg.Secrets.followRotation(); err != nil {
		return err
	}
	from, running := ring.Current(), u.cfg.State.SecretRotation()
	switch {
	case running != nil && running.To == to.ID():
		return nil // a repeated request
	case running != nil:
		text := "the secret is already being changed: try again later"
		if names, _ := u.waitingFor(ctx, running); len(names) > 0 {
			text = "the secret is already being changed; waiting for " + strings.Join(names, ", ")
		}
		return &httpapi.SecretError{Message: text}
	case from == to:
		return &httpapi.SecretError{Message: "the cluster already uses this secret"}
	}
	if _, known := ring.Find(to.ID()); known || u.cfg.Secrets.askOthers(ctx).anyAccepts(to.ID()) {
		// The operator may be replacing a leaked secret, so the new one must not be sent encrypted with it.
		return &httpapi.SecretError{Message: "this secret is already in the secret file of a node: write it into the " +
			"files of all nodes, and restart them one by one"}
	}
	err = u.cfg.Queue.SecretRotate(ctx, &fsm.SecretRotate{Rotation: &fsm.SecretRotation{
		From: from.ID(), To: to.ID(), Sealed: from.Seal(rotationLabel, []byte(to.Text())), Phase: 1,
	}})
	if err != nil && !errors.Is(err, fsm.ErrConflict) {
		return err
	}
	if u.cfg.Cluster.CatchUp(ctx) != nil {
		return fsm.ErrUnknown // ErrNoLeader would say that nothing has changed, and the caller would drop the secret
	}
	if err == nil || u.cfg.State.SecretRotation().GetTo() == to.ID() || ring.Current() == to {
		return nil // a command that is sent twice conflicts with itself
	}
	return &httpapi.SecretError{Message: "another change of the secret has begun at the same time: try again later"}
}

// advanceRotation starts the next phase of a secret rotation when every node is ready for it. First
// all nodes accept the new secret, then all use it, then the old one is dropped.
func (u *Upkeep) advanceRotation(ctx context.Context) error {
	r := u.cfg.State.SecretRotation()
	if r == nil || u.cfg.Secrets.ring == nil {
		return nil
	}
	if err := u.cfg.Secrets.followRotation(); err != nil {
		return err
	}
	if waiting, err := u.waitingFor(ctx, r); len(waiting) > 0 {
		return err
	}
	next := &fsm.SecretRotate{Version: r.Version}
	switch {
	case r.Phase < 2:
		next.Rotation = &fsm.SecretRotation{From: r.From, To: r.To, Sealed: r.Sealed, Phase: 2}
	case sealsAnything(u.cfg.State, r.From):
		return nil // the steps before this one must seal them with the new secret first
	}
	if err := u.cfg.Queue.SecretRotate(ctx, next); err != nil {
		return fmt.Errorf("advance the rotation of the secret: %w", err)
	}
	if next.Rotation == nil {
		u.log.Info("the cluster secret has been changed", "from", r.From, "to", r.To)
	}
	return nil
}

// waitingFor returns the names of the nodes that are not ready for the next phase of a rotation.
// The error names one that does not answer.
func (u *Upkeep) waitingFor(ctx context.Context, r *fsm.SecretRotation) (names []string, err error) {
	for _, n := range u.cfg.Secrets.askOthers(ctx) {
		switch {
		case n.err != nil:
			names = append(names, n.name)
			err = fmt.Errorf("the rotation of the secret waits for node %s, which does not answer; "+
				"if it will not come back, run `pytasks node rm %[1]s`", n.name)
		case !slices.Contains(n.ids, r.To) || r.Phase >= 2 && n.ids[0] != r.To:
			names = append(names, n.name)
		}
	}
	slices.Sort(names)
	return names, err
}

// followRotation updates the accepted secrets for the current phase of a rotation, or for its end.
// It is safe to call it twice in the same phase.
//
// Call it only after the state has caught up with the cluster. After a crash, the state may be older
// than the saved secrets. The node could then go back to a secret that the others have dropped.
func (s *Secrets) followRotation() error {
	if s.ring == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.cfg.State.SecretRotation()
	all, replacing, replaced := s.ring.Secrets(), s.saved.Replacing, slices.Clone(s.saved.Replaced)
	if s.usesNewSecret() && replacing != r.GetFrom() { // the saved rotation has ended
		all = moveToFront(all, s.savedCurrent())
		replacing, replaced = "", append(replaced, replacing)
	}
	if r != nil {
		from, to, err := openRotation(all, r)
		if err != nil {
			return err
		}
		if all = moveToFront(all, to); r.Phase < 2 && from != to {
			all = moveToFront(all, from)
		}
		replacing = r.From
		clear(s.retired)
	}
	if err := s.save(all, replacing, replaced); err != nil {
		return err
	}
	s.caughtUp = true
	return nil
}

// savedCurrent returns the secret that this node used when it last saved its secrets. mu is held.
func (s *Secrets) savedCurrent() secret.Secret {
	one, _ := secret.Parse(s.saved.Secrets[0]) // OpenSecrets has checked it
	return one
}

// usesNewSecret reports whether this node has switched to the new secret of a rotation, and has not
// handled the end of that rotation yet. The leader ends a rotation only after all nodes have
// switched. mu is held.
func (s *Secrets) usesNewSecret() bool {
	return s.saved.Replacing != "" && s.saved.Replacing != s.savedCurrent().ID()
}

// openRotation returns the old and the new secret of a rotation. all holds the secrets that this
// node accepts. If the new one is not among them, openRotation decrypts it with the old one. If the
// old one is not among them, it returns the new one twice.
func openRotation(all []secret.Secret, r *fsm.SecretRotation) (from, to secret.Secret, err error) {
	ids := secretIDs(all)
	iFrom, iTo := slices.Index(ids, r.From), slices.Index(ids, r.To)
	switch {
	case iFrom < 0 && iTo < 0:
		return from, to, errors.New("this node does not have the secret that is being replaced: " +
			"start it with the new one")
	case iFrom < 0:
		return all[iTo], all[iTo], nil
	case iTo >= 0:
		return all[iFrom], all[iTo], nil
	}
	text, err := all[iFrom].Open(rotationLabel, r.Sealed)
	if err != nil {
		return from, to, fmt.Errorf("open the new secret: %w", err)
	}
	if to, err = secret.Parse(string(text)); err != nil {
		return from, to, fmt.Errorf("read the new secret: %w", err)
	}
	return all[iFrom], to, nil
}

// sealsAnything reports whether the secret with this id still encrypts a signing key, a variable, or
// the key of a webhook or of the authority.
func sealsAnything(state SecretsState, id string) bool {
	key := func(k *fsm.SigningKey) bool { return k.SealedBy == id }
	variable := func(v *fsm.EnvVariable) bool { return v.SealedBy == id }
	webhook := func(w *fsm.Webhook) bool { return w.SealedBy == id }
	// SecretsState is part of a release, so it cannot get another method.
	if s, ok := state.(interface{ Authority() *fsm.Authority }); ok && s.Authority().GetSealedBy() == id {
		return true
	}
	return slices.ContainsFunc(state.SigningKeys().GetKeys(), key) ||
		slices.ContainsFunc(state.EnvVariables(), variable) || slices.ContainsFunc(state.Webhooks(), webhook)
}

const (
	// localSecretFile is the name of the file with the local secret.
	localSecretFile = "local-secret"
	// localSecretCheck is how often a node reads this file. All nodes do so at the same moments of
	// the machine's clock. So they all accept a new secret when they switch to it localSecretSwitch later.
	localSecretCheck, localSecretSwitch = 5 * time.Second, time.Second
)

// LocalSecret protects the connections of a node that was started without a cluster secret. All
// nodes of one user on one machine share it in a file that tasks cannot read. Without it, any
// program on the machine could connect to the node and control the cluster.
//
// It encrypts nothing that is stored, so it does not matter if the file is lost.
type LocalSecret struct {
	dir     string
	ring    *secret.Ring
	log     *slog.Logger
	failing bool // the last attempt to share the secret failed
}

// OpenLocalSecret returns the secret in a folder, and creates it if this is the first node. If the
// folder cannot be used, the node gets a secret of its own, and no other node can connect to it.
func OpenLocalSecret(dir string, log *slog.Logger) *LocalSecret {
	l := &LocalSecret{dir: dir, log: log.With("component", "secrets")}
	l.ring = secret.NewRing(l.share(secret.New()))
	return l
}

// Ring returns the secrets that encrypt the traffic between nodes.
func (l *LocalSecret) Ring() *secret.Ring { return l.ring }

// Run keeps the file in place until ctx ends, because programs that tidy up /tmp may remove it.
func (l *LocalSecret) Run(ctx context.Context) error {
	for added := false; ; {
		pause := time.Until(time.Now().Truncate(localSecretCheck).Add(localSecretCheck))
		if added {
			pause = localSecretSwitch
		}
		if !loops.Sleep(ctx, pause) {
			return nil
		}
		added = l.follow()
	}
}

// follow writes the file if it is missing. If a new node was faster and wrote another secret, follow
// accepts that one, and uses it from the next call on. By then, all running nodes accept it.
func (l *LocalSecret) follow() (added bool) {
	shared := l.share(l.ring.Current())
	if _, known := l.ring.Find(shared.ID()); known {
		l.ring.Use(shared.ID())
		return false
	}
	l.ring.Add(shared)
	return true
}

// share returns the secret in the file. If there is no file, share writes own to it. If that fails,
// share logs the reason and returns own.
func (l *LocalSecret) share(own secret.Secret) secret.Secret {
	shared, err := readOrCreate(l.dir, own)
	if err != nil {
		if !l.failing {
			l.log.Warn("cannot share a secret with other nodes on this machine, so they cannot join this one; "+
				"start all of them with the same --secret-file", "err", err)
		}
		shared = own
	}
	l.failing = err != nil
	return shared
}

// readOrCreate returns the secret in the file in dir. If there is no file, it creates one with own.
func readOrCreate(dir string, own secret.Secret) (s secret.Secret, err error) {
	if err := config.MakeOwnDir(dir); err != nil {
		return s, err
	}
	file := filepath.Join(dir, localSecretFile)
	if _, err := os.Lstat(file); errors.Is(err, fs.ErrNotExist) {
		if err := create(file, own.Text()+"\n"); err != nil {
			return s, err
		}
	}
	all, err := secret.ReadFile(file)
	if err != nil {
		return s, err
	}
	return all[0], nil
}

// create creates a file with all of its text at once. If another process creates it at the same time,
// the first one wins. On a disk without hard links, the last one wins, and the others follow it.
func create(file, text string) error {
	tmp, err := os.CreateTemp(filepath.Dir(file), filepath.Base(file)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(tmp.Name())
	_, err = tmp.WriteString(text)
	if err := errors.Join(err, tmp.Sync(), tmp.Close()); err != nil { // an empty file after a crash would stay
		return err
	}
	if err := os.Link(tmp.Name(), file); err == nil || errors.Is(err, fs.ErrExist) { // Link replaces nothing
		return nil
	}
	return os.Rename(tmp.Name(), file)
}
