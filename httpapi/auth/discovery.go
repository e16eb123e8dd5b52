package auth

import (
	"context"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"golang.org/x/time/rate"
)

const (
	// refreshEvery is how often a node gets an issuer's keys, and so how long a withdrawn one still works.
	refreshEvery = time.Minute
	// Anybody can send tokens with unknown keys. They cause askBurst refreshes, and then one in each askEvery.
	askEvery, askBurst = 10 * time.Second, 3
	// refreshTimeout limits discovery and the download of the keys together.
	refreshTimeout = 10 * time.Second
	// maxIssuerAnswer limits each answer of an issuer, in bytes.
	maxIssuerAnswer = 1 << 20
	// maxIssuerKeys limits the work for a token without a key id, for which all keys are tried.
	maxIssuerKeys = 100
)

// Issuer verifies the tokens of an OpenID Connect provider. It has keys once Run has found them.
type Issuer struct {
	cfg    IssuerConfig
	log    *slog.Logger
	client *http.Client
	asks   *rate.Limiter
	asked  chan chan struct{} // takes pending to Run

	mu      sync.Mutex
	keys    []jose.JSONWebKey // from the last refresh that worked; guarded by mu
	failed  bool              // the last refresh did not work; guarded by mu
	pending chan struct{}     // is closed after the refresh that was asked for, nil if none was; guarded by mu
}

// NewIssuer returns an issuer without contacting it. transport sends its requests.
func NewIssuer(cfg IssuerConfig, transport http.RoundTripper, log *slog.Logger) *Issuer {
	i := &Issuer{
		cfg: cfg, log: log.With("issuer", cfg.URL), client: &http.Client{Transport: issuerTransport{transport, cfg.URL}},
		asks: rate.NewLimiter(rate.Every(askEvery), askBurst), asked: make(chan chan struct{}, 1),
		pending: make(chan struct{}),
	}
	i.asked <- i.pending
	return i
}

// Run keeps the keys up to date until ctx ends. While the issuer is down, the known keys stay.
func (i *Issuer) Run(ctx context.Context) {
	tick := time.Tick(refreshEvery)
	for {
		var done chan struct{}
		select {
		case <-ctx.Done():
			return
		case <-tick:
		case done = <-i.asked:
		}
		keys, err := i.fetchKeys(ctx)
		if err != nil && ctx.Err() == nil {
			// The error may contain a whole page.
			i.log.Warn("cannot get the keys of an issuer; known keys stay in use", "err", fmt.Sprintf("%.400s", err))
		}
		i.mu.Lock()
		if i.failed = err != nil; !i.failed {
			i.keys = keys
		}
		if done != nil {
			i.pending = nil
			close(done)
		}
		i.mu.Unlock()
	}
}

func (i *Issuer) knownKeys() []jose.JSONWebKey {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.keys
}

// LacksKeys returns the issuer's URL, and whether all refreshes so far have failed.
func (i *Issuer) LacksKeys() (url string, lacks bool) {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.cfg.URL, i.failed && i.keys == nil
}

// askForKeys waits for a refresh, unless there were too many. It reports whether the last one has worked.
func (i *Issuer) askForKeys(ctx context.Context) bool {
	i.mu.Lock()
	if i.pending == nil && i.asks.Allow() {
		i.pending = make(chan struct{})
		i.asked <- i.pending // never blocks: Run has taken the previous one
	}
	pending := i.pending
	i.mu.Unlock()
	if pending != nil {
		select {
		case <-pending:
		case <-ctx.Done():
			return false
		}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	return !i.failed
}

// fetchKeys returns the keys with which the issuer signs now. We do not use oidc.RemoteKeySet: it asks the issuer
// for every wrong token, and keeps a withdrawn key until such a token arrives.
func (i *Issuer) fetchKeys(ctx context.Context) ([]jose.JSONWebKey, error) {
	ctx, cancel := context.WithTimeout(ctx, refreshTimeout)
	defer cancel()
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, i.client), i.cfg.URL)
	var found oidc.ProviderConfig
	if err == nil {
		err = provider.Claims(&found)
	}
	if err != nil {
		return nil, fmt.Errorf("discovery: %w", err)
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, found.JWKSURL, nil)
	if err != nil {
		return nil, err
	}
	answer, err := i.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers %s", found.JWKSURL, answer.Status)
	}
	return readKeySet(answer.Body)
}

// readKeySet reads a JSON Web Key Set. As RFC 7517 advises, it skips the keys that it cannot use.
func readKeySet(r io.Reader) (keys []jose.JSONWebKey, err error) {
	var set struct{ Keys []json.RawMessage }
	if err := json.NewDecoder(r).Decode(&set); err != nil {
		return nil, fmt.Errorf("read the keys: %w", err)
	}
	if set.Keys == nil || len(set.Keys) > maxIssuerKeys {
		return nil, fmt.Errorf("the answer is not a list of at most %d keys", maxIssuerKeys)
	}
	for _, text := range set.Keys {
		var k jose.JSONWebKey
		if k.UnmarshalJSON(text) != nil || !k.IsPublic() || k.Use != "" && k.Use != "sig" {
			continue
		}
		if public, isRSA := k.Key.(*rsa.PublicKey); !isRSA || public.N.BitLen() >= rsaBits {
			keys = append(keys, k)
		}
	}
	return keys, nil
}

// CheckIssuerURL returns an error unless a text can be IssuerConfig.URL.
func CheckIssuerURL(text string) error {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Hostname() == "" || u.User != nil || strings.ContainsAny(text, "?#"):
		return errors.New("url must be the iss claim of the tokens, such as https://login.example.com/realms/main")
	case u.Scheme != "https" && (u.Scheme != "http" || !isLoopback(text)):
		return errors.New("url must begin with https://, except on loopback: anybody on the network could forge keys")
	}
	return nil
}

func isLoopback(address string) bool {
	u, err := url.Parse(address)
	return err == nil && (u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback())
}

// issuerTransport applies the rules for all requests to an issuer, including those after a redirect.
type issuerTransport struct {
	next   http.RoundTripper
	issuer string
}

// RoundTrip refuses clear text, unless all stays on this machine, and limits the size of the answer.
func (t issuerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" && (!isLoopback(t.issuer) || !isLoopback(r.URL.String())) {
		return nil, errors.New("the issuer must use https")
	}
	answer, err := t.next.RoundTrip(r)
	if err == nil {
		answer.Body = http.MaxBytesReader(nil, answer.Body, maxIssuerAnswer)
	}
	return answer, err
}
