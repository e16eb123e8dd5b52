package security

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/cluster"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/node/config"
	"pytasks/node/internal/loops"
)

// maxKeys is how many signing keys the state machine allows.
const maxKeys = 8

// Cluster is how this package reaches the other nodes.
type Cluster interface {
	// ID returns the id of the cluster.
	ID() string
	// Call calls a method of another node.
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
	// CatchUp waits until the state on this node has applied everything committed so far.
	CatchUp(ctx context.Context) error
	// Members returns all nodes that gossip knows.
	Members() []cluster.Member
}

// KeysConfig is what NewKeys needs.
type KeysConfig struct {
	PrivatePEM, PublicPEM []byte         // the operator's key; if both are empty, the cluster creates its own
	TokenTTL              time.Duration  // how long a token is valid
	NoExpiry              bool           // tokens are valid forever
	Issuers               config.Issuers // whose tokens are valid, too

	NodeID      string
	State       *fsm.State
	Queue       *fsm.Queue
	Secrets     *Secrets
	Cluster     Cluster
	Credentials Credentials
	Now         func() time.Time
	Logger      *slog.Logger
}

// Keys are the keys that sign and verify tokens: the one that the operator gave to this node, or
// those that the cluster created. It implements httpapi.Keys.
type Keys struct {
	cfg   KeysConfig
	log   *slog.Logger
	given *auth.Key // nil if the cluster creates its own keys

	issuers []*auth.Issuer
	// givenID tells the given key and the issuers from those of other nodes. It is empty if there are none.
	givenID string

	// otherKeys has the names of the nodes that were given another key, as a string. It may be empty.
	otherKeys atomic.Value

	mu     sync.Mutex
	set    *auth.KeySet     // the last result of Set; guarded by mu
	from   *fsm.SigningKeys // what set was made from, with issuer; guarded by mu
	issuer string           // guarded by mu
}

// NewKeys returns the keys of this node.
func NewKeys(cfg KeysConfig) (*Keys, error) {
	k := &Keys{cfg: cfg, log: cfg.Logger.With("component", "keys")}
	issuers, err := cfg.Issuers.Parse()
	if err != nil {
		return nil, fmt.Errorf("--issuers: %w", err)
	}
	if len(cfg.PrivatePEM)+len(cfg.PublicPEM) > 0 {
		if k.given, err = auth.ParsePEM(cfg.PrivatePEM, cfg.PublicPEM); err != nil {
			return nil, err
		}
		k.givenID = k.given.ID
	}
	// A new connection for each refresh cannot have gone stale, and needs no closing.
	transport := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, MaxResponseHeaderBytes: 64 << 10,
	}
	for _, issuer := range issuers {
		k.issuers = append(k.issuers, auth.NewIssuer(issuer, transport, k.log))
		k.givenID += fmt.Sprintf(" %x", sha256.Sum256(fmt.Appendf(nil, "%q", issuer)))
	}
	return k, nil
}

// Set returns the keys that sign and verify tokens now.
func (k *Keys) Set() *auth.KeySet {
	current, issuer := k.cfg.State.SigningKeys(), "pytasks/"+k.cfg.Cluster.ID()
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.set != nil && k.from == current && k.issuer == issuer {
		return k.set
	}
	var keys []*auth.Key
	if k.given != nil {
		keys = append(keys, k.given)
	} else {
		keys = k.open(current)
	}
	rules := auth.Rules{Issuer: issuer, External: k.given != nil, NoExpiry: k.cfg.NoExpiry}
	k.set = auth.NewKeySet(rules, keys...).WithIssuers(k.issuers...)
	k.from, k.issuer = current, issuer
	return k.set
}

// open returns the cluster's keys. If this node cannot open the private half of the first one, it
// only verifies tokens.
func (k *Keys) open(current *fsm.SigningKeys) (keys []*auth.Key) {
	for i, key := range current.GetKeys() {
		var private []byte
		if i == 0 {
			var err error
			if private, err = k.cfg.Secrets.open(keyLabel, key.SealedBy, key.Sealed); err != nil {
				k.log.Warn("this node cannot sign tokens", "key", key.Id, "err", err)
			}
		}
		opened, err := auth.ParseKey(key.PublicDer, private)
		if err != nil {
			k.log.Error("signing key ignored", "key", key.Id, "err", err)
			continue
		}
		keys = append(keys, opened)
	}
	return keys
}

// List returns all keys, the one that signs first.
func (k *Keys) List() (views []httpapi.KeyView) {
	if k.given != nil {
		return []httpapi.KeyView{{ID: k.given.ID, Algorithm: k.given.Algorithm(), Signs: k.given.Signs()}}
	}
	timeOf := func(ms int64) *time.Time {
		if ms == 0 {
			return nil
		}
		return new(time.UnixMilli(ms).UTC())
	}
	for i, key := range k.cfg.State.SigningKeys().GetKeys() {
		views = append(views, httpapi.KeyView{
			ID: key.Id, Algorithm: key.Algorithm, Signs: i == 0,
			CreatedAt: timeOf(key.CreatedMs), VerifyUntil: timeOf(key.VerifyUntilMs),
		})
	}
	return views
}

// Rotate creates a new key that signs from now on. The previous one verifies tokens until the last
// one that it signed expires.
func (k *Keys) Rotate(ctx context.Context) error {
	if k.given != nil {
		return &httpapi.SecretError{Message: "the nodes were started with a key for tokens (--jwt-private-key): " +
			"start them with another one"}
	}
	if err := k.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	current := k.cfg.State.SigningKeys()
	if len(current.GetKeys()) >= maxKeys {
		text := fmt.Sprintf("there are already %d keys with valid tokens: wait until one expires", maxKeys)
		return &httpapi.SecretError{Message: text}
	}
	next, err := k.create()
	if err != nil {
		return err
	}
	put := &fsm.SigningKeysPut{Version: current.GetVersion(), Keys: []*fsm.SigningKey{next}}
	for i, key := range current.GetKeys() {
		old := proto.CloneOf(key)
		if i == 0 && !k.cfg.NoExpiry {
			// Other nodes sign with the old key until they have applied this change.
			old.VerifyUntilMs = k.cfg.Now().Add(k.cfg.TokenTTL + time.Minute).UnixMilli()
		}
		put.Keys = append(put.Keys, old)
	}
	return k.cfg.Queue.SigningKeysPut(ctx, put)
}

// create returns a new key pair whose private half is sealed with the cluster secret.
func (k *Keys) create() (*fsm.SigningKey, error) {
	key, err := k.cfg.Credentials.NewKey()
	if err != nil {
		return nil, fmt.Errorf("create a signing key: %w", err)
	}
	public, publicErr := key.PKIX()
	private, privateErr := key.PKCS8()
	if err := cmp.Or(publicErr, privateErr); err != nil {
		return nil, fmt.Errorf("create a signing key: %w", err)
	}
	by, sealed := k.cfg.Secrets.seal(keyLabel, private)
	return &fsm.SigningKey{
		Id: key.ID, Algorithm: key.Algorithm(), PublicDer: public, Sealed: sealed, SealedBy: by,
		CreatedMs: k.cfg.Now().UnixMilli(),
	}, nil
}

// Credentials creates passwords and keys. Real ones take time and random numbers; a simulation uses
// fake ones.
type Credentials struct {
	NewPassword   func(ctx context.Context) (text, hash string, err error)
	MatchPassword func(ctx context.Context, hash, text string) bool
	NewKey        func() (*auth.Key, error)
}

// RealCredentials returns Credentials that cannot be guessed.
func RealCredentials() Credentials {
	hasher := auth.NewHasher()
	return Credentials{
		NewPassword: func(ctx context.Context) (text, hash string, err error) {
			text = auth.NewPassword()
			hash, err = hasher.Hash(ctx, text)
			return text, hash, err
		},
		MatchPassword: func(ctx context.Context, hash, text string) bool {
			ok, err := hasher.Verify(ctx, hash, text)
			return ok && err == nil
		},
		NewKey: auth.NewKey,
	}
}

const (
	methodTokenKey = "tokenkey" // nothing -> Keys.givenID

	compareKeysEvery   = 30 * time.Second
	retryCompare       = time.Second // after a node did not answer, or if there was no other node
	compareKeysTimeout = 2 * time.Second
)

// Run refreshes the keys of the issuers until ctx ends. It also compares the key and the issuers given to
// this node with those of the other nodes. Nodes with different keys reject each other's tokens.
func (k *Keys) Run(ctx context.Context) error {
	var refreshing sync.WaitGroup
	defer refreshing.Wait()
	for _, issuer := range k.issuers {
		refreshing.Go(func() { issuer.Run(ctx) })
	}
	for {
		wait := retryCompare
		if k.compare(ctx) {
			wait = compareKeysEvery
		}
		if !loops.Sleep(ctx, wait) {
			return nil
		}
	}
}

// compare finds the nodes that were given another key, and reports whether all nodes answered.
func (k *Keys) compare(ctx context.Context) (all bool) {
	var names []string
	asked, failed := 0, false
	for _, m := range k.partners() {
		if m.ID == k.cfg.NodeID || m.Status != cluster.Alive {
			continue
		}
		asked++
		callCtx, cancel := context.WithTimeout(ctx, compareKeysTimeout)
		id, err := k.cfg.Cluster.Call(callCtx, m.ID, methodTokenKey, nil)
		cancel()
		switch {
		case errors.Is(err, cluster.ErrNoMethod): // an older release
		case err != nil:
			failed = true
		case string(id) != k.givenID:
			names = append(names, m.Name)
		}
	}
	if failed && names == nil {
		return false // a node that did not answer may still have another key
	}
	old := k.Problem()
	k.otherKeys.Store(strings.Join(names, ", "))
	if now := k.Problem(); now != "" && now != old {
		k.log.Warn(now)
	}
	return !failed && asked > 0
}

// partners returns the nodes to compare keys with. The nodes that hold the log ask each other, and the rest
// ask the leader. Otherwise, every node would keep a connection to every other.
func (k *Keys) partners() []cluster.Member {
	members := slices.DeleteFunc(k.cfg.Cluster.Members(), func(m cluster.Member) bool {
		return m.Role != cluster.Voter && m.Role != cluster.Nonvoter
	})
	if slices.ContainsFunc(members, func(m cluster.Member) bool { return m.ID == k.cfg.NodeID }) {
		return members
	}
	return slices.DeleteFunc(members, func(m cluster.Member) bool { return !m.Leader })
}

// answerGivenID handles methodTokenKey.
func (k *Keys) answerGivenID(context.Context, string, []byte) ([]byte, error) {
	return []byte(k.givenID), nil
}

// Problem says why this node refuses tokens that should work, and what to do about it. It returns "" if it knows of
// no reason.
func (k *Keys) Problem() string {
	if names, _ := k.otherKeys.Load().(string); names != "" {
		return fmt.Sprintf("this node and %s have different keys or issuers, so they accept different tokens: "+
			"start all nodes with the same --issuers, --jwt-private-key and --jwt-public-key "+
			"(JWT_PRIVATE_PEM and JWT_PUBLIC_PEM), or without any", names)
	}
	for _, issuer := range k.issuers {
		if url, lacks := issuer.LacksKeys(); lacks {
			return "no token of " + url + " works, because this node cannot get its keys; the log says why"
		}
	}
	return ""
}
