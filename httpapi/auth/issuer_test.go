package auth

import (
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/golang-jwt/jwt/v5"
)

const providerURL = "https://login.example.com/realms/main"

// provider is an issuer without a network, so that it works in virtual time. node/test/security has a real one.
type provider struct {
	mu        sync.Mutex
	keys      string // the answer at keysURL
	issuer    string // as discovery reports it
	keysURL   string
	redirect  string // where keysURL leads instead
	hangs     bool
	refreshes int
}

func newProvider(keys ...jose.JSONWebKey) *provider {
	p := &provider{issuer: providerURL, keysURL: providerURL + "/keys"}
	p.publish(keys...)
	return p
}

func (p *provider) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *provider) publish(keys ...jose.JSONWebKey) {
	text, _ := json.Marshal(jose.JSONWebKeySet{Keys: append([]jose.JSONWebKey{}, keys...)})
	p.change(func() { p.keys = string(text) })
}

func (p *provider) RoundTrip(r *http.Request) (*http.Response, error) {
	w, hangs := httptest.NewRecorder(), false
	p.change(func() {
		switch hangs = p.hangs; {
		case r.URL.String() == providerURL+"/.well-known/openid-configuration":
			p.refreshes++
			fmt.Fprintf(w, `{"issuer":%q,"jwks_uri":%q}`, p.issuer, p.keysURL)
		case p.redirect != "" && r.URL.String() == p.keysURL:
			http.Redirect(w, r, p.redirect, http.StatusFound)
		default:
			fmt.Fprint(w, p.keys)
		}
	})
	if hangs {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return w.Result(), nil
}

// trust returns the keys of a node that trusts p. It must run in a bubble of synctest.
func (p *provider) trust(t *testing.T, grants ...Grant) *KeySet {
	cfg := IssuerConfig{Name: "corp", URL: providerURL, Audience: "api", Grants: grants}
	i := NewIssuer(cfg, p, slog.New(slog.DiscardHandler))
	go i.Run(t.Context())
	synctest.Wait()
	return NewKeySet(Rules{Issuer: "pytasks/here", External: true}, keys()[1]).WithIssuers(i)
}

// issued returns a token of the provider. more changes its claims, and removes those that are nil.
func issued(t *testing.T, method jwt.SigningMethod, key any, id string, more jwt.MapClaims) string {
	t.Helper()
	claims := jwt.MapClaims{"iss": providerURL, "aud": "api", "sub": "ann", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(claims, more)
	maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
	token := jwt.NewWithClaims(method, claims)
	if id != "" {
		token.Header["kid"] = id
	}
	text, err := token.SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// verifyNow checks a token like a request, which waits for two seconds at most.
func verifyNow(s *KeySet, token string) (*Claims, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return s.VerifyAny(func() context.Context { return ctx }, token, time.Now())
}

func wantError(t *testing.T, s *KeySet, what, token string, want *Error) {
	t.Helper()
	if _, err := verifyNow(s, token); want == nil && err != nil || want != nil && !errors.Is(err, want) {
		t.Errorf("%s: got %v (%s), want %v", what, err, codeOf(err), want)
	}
}

// newPair returns a public key, and a function that signs tokens with its private half.
func newPair(t *testing.T, id string) (jose.JSONWebKey, func(jwt.MapClaims) string) {
	public, private, _ := ed25519.GenerateKey(nil)
	return jose.JSONWebKey{Key: public, KeyID: id}, func(more jwt.MapClaims) string {
		return issued(t, jwt.SigningMethodEdDSA, private, id, more)
	}
}

func TestIssuerTokens(t *testing.T) {
	key, own := keys()[0], keys()[1]
	der, _ := key.PKIX()
	curve, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	weak, _ := rsa.GenerateKey(rand.Reader, 1024)
	synctest.Test(t, func(t *testing.T) {
		p := newProvider(
			jose.JSONWebKey{Key: key.Public, KeyID: "rsa", Algorithm: "RS256", Use: "sig"},
			jose.JSONWebKey{Key: curve.Public(), KeyID: "ec"}, jose.JSONWebKey{Key: []byte("shared"), KeyID: "oct"},
			jose.JSONWebKey{Key: weak.Public(), KeyID: "weak"}, jose.JSONWebKey{Key: key.Public, KeyID: "enc", Use: "enc"})
		p.keys = strings.Replace(p.keys, "[", `[{"kty":"future"},`, 1)
		s, rs256 := p.trust(t), jwt.SigningMethodRS256
		with := func(name string, value any) string {
			return issued(t, rs256, key.private, "rsa", jwt.MapClaims{name: value})
		}
		for _, c := range []struct {
			name, token string
			want        *Error
			says        string
		}{
			{"good", with("aud", []string{"account", "api"}), nil, ""},
			{"no key id", issued(t, rs256, key.private, "", nil), nil, ""},
			{"ES256", issued(t, jwt.SigningMethodES256, curve, "ec", nil), nil, ""},
			{"many groups", with("groups", strings.Repeat("x", 9000)), nil, ""},
			{"our claim with another type", with("epoch", "x"), nil, ""},
			{"too long", with("groups", strings.Repeat("x", 13000)), ErrMalformed, ""},
			{"wrong audience", with("aud", "pytasks"), ErrAudience, `"pytasks", but this cluster needs "api"`},
			{"no audience", with("aud", nil), ErrAudience, `needs "api"`},
			{"wrong issuer", with("iss", providerURL+"/"), ErrIssuer, "does not trust the issuer"},
			{"posing as the cluster", with("iss", "pytasks/here"), ErrSignature, ""},
			{"expired", with("exp", time.Now().Unix()), ErrExpired, "has expired"},
			{"no expiry", with("exp", nil), ErrClaims, "exp"},
			{"no subject", with("sub", nil), ErrClaims, "sub"},
			{"too early", with("nbf", time.Now().Unix()+31), ErrNotYetValid, "clocks"},
			{"none", issued(t, jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType, "rsa", nil), ErrAlgorithm, "none"},
			{"HS256 with the public key", issued(t, jwt.SigningMethodHS256, der, "rsa", nil), ErrAlgorithm, "HS256"},
			{"a published secret", issued(t, jwt.SigningMethodHS256, []byte("shared"), "oct", nil), ErrAlgorithm, "HS256"},
			{"not the key's algorithm", issued(t, jwt.SigningMethodPS256, key.private, "rsa", nil), ErrKey, "PS256"},
			{"not the key's type", issued(t, rs256, key.private, "ec", nil), ErrSignature, ""},
			{"a weak key", issued(t, rs256, weak, "weak", nil), ErrKey, ""},
			{"a key for encryption", issued(t, rs256, key.private, "enc", nil), ErrKey, ""},
			{"the operator's key", issued(t, rs256, own.private, "rsa", nil), ErrSignature, ""},
			{"the operator's key, naming an outside caller",
				issued(t, rs256, own.private, "", jwt.MapClaims{"iss": nil, "aud": nil, "sub": "corp:ann"}), ErrClaims, ""},
		} {
			wantError(t, s, c.name, c.token, c.want)
			if _, err := verifyNow(s, c.token); !strings.Contains(fmt.Sprint(err), c.says) {
				t.Errorf("%s: got %v, want a message with %q", c.name, err, c.says)
			}
		}
	})
}

func TestGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key, sign := newPair(t, "k")
		var grants []Grant
		for _, claim := range []string{"groups", "scope", "realm_access.roles", "https://example.com/roles", "clients.a.b.roles"} {
			grants = append(grants, Grant{Claim: claim, Value: "lab", Allowed: []string{claim}})
		}
		s := newProvider(key).trust(t, append(grants, Grant{Claim: "staff", Value: "true", Scopes: []string{TasksRead}})...)
		for text, want := range map[string]string{
			`{"groups":["x",{},"lab"],"staff":true}`:                           "[tasks:read] [groups]",
			`{"groups":"lab","scope":"openid lab"}`:                            "[] [groups scope]",
			`{"realm_access":{"roles":["lab"]}}`:                               "[] [realm_access.roles]",
			`{"https://example.com/roles":["lab"]}`:                            "[] [https://example.com/roles]",
			`{"clients":{"a.b":{"roles":["lab"]}}}`:                            "[] [clients.a.b.roles]",
			`{"groups":"former lab","scope":"labs"}`:                           "[] []",
			`{"groups":["Lab","x lab"],"staff":false}`:                         "[] []",
			`{"Groups":["lab"],"roles":["lab"]}`:                               "[] []",
			`{"scopes":["admin"],"allowed_tasks":["*"],"auth_time":946684800}`: "[] []",
		} {
			var claims jwt.MapClaims
			if err := json.Unmarshal([]byte(text), &claims); err != nil {
				t.Fatal(err)
			}
			c, err := verifyNow(s, sign(claims))
			if err != nil || fmt.Sprint(c.Scopes, c.Allowed) != want || c.FromCluster() || !s.RenewUntil(c).IsZero() {
				t.Errorf("%s: got %+v, %v, want %s without renewal", text, c, err, want)
			}
		}
	})
}

// TestCallerName also pins the form of names, which are stored with tasks.
func TestCallerName(t *testing.T) {
	i := &Issuer{cfg: IssuerConfig{Name: "corp"}}
	long := strings.Repeat("a", 60)
	for sub, want := range map[string]string{
		"admin": "corp:admin", "ann@example.com": "corp:ann@example.com", "auth0|7": "corp:auth0%7C7",
		long: "corp::Ee45EhHGJWRgtu03WVf63YBhyvuzHa-Wfbh1rr1aqtQ",
	} {
		if got := i.callerName(sub); got != want {
			t.Errorf("%q: got %q, want %q", sub, got, want)
		}
	}
	i.cfg.Name = strings.Repeat("n", 16)
	_, hashed, _ := strings.Cut(i.callerName(long), ":")
	seen, plain := map[string]string{}, regexp.MustCompile(`^[\w:@.%+~-]{1,64}$`)
	for _, sub := range []string{long, long + "b", hashed, hashed[1:], "@", "%40", "a b", "a+b", "A b", "\x00$('ä"} {
		name := i.callerName(sub)
		if seen[name] != "" || !plain.MatchString(name) {
			t.Errorf("%q gets the name %q, which is not plain, or is that of %q", sub, name, seen[name])
		}
		seen[name] = sub
	}
}

func TestIssuerRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, signFirst := newPair(t, "1")
		second, signSecond := newPair(t, "2")
		third, signThird := newPair(t, "2")
		p := newProvider(first)
		s := p.trust(t)
		streaming, err := verifyNow(s, signFirst(nil))
		if err != nil {
			t.Fatal(err)
		}
		p.publish(first, second)
		var requests sync.WaitGroup
		for range 20 {
			requests.Go(func() { wantError(t, s, "a new key", signSecond(nil), nil) })
		}
		requests.Wait()
		p.publish(first, third)
		wantError(t, s, "a new key with an old id", signThird(nil), nil)
		if err := s.Recheck(streaming, time.Now().Add(time.Hour)); !errors.Is(err, ErrExpired) {
			t.Errorf("a stream whose token expires: got %v", err)
		}

		p.publish(third)
		time.Sleep(refreshEvery + time.Second)
		if err := s.Recheck(streaming, time.Now()); !errors.Is(err, ErrKey) {
			t.Errorf("a stream with a withdrawn key: got %v", err)
		}
		wantError(t, s, "a withdrawn key", signFirst(nil), ErrKey)
		p.publish()
		time.Sleep(refreshEvery)
		wantError(t, s, "all keys withdrawn", signThird(nil), ErrKey)
	})
}

func TestIssuerDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key, sign := newPair(t, "1")
		_, signUnknown := newPair(t, "2")
		p := newProvider(key)
		p.hangs = true
		s := p.trust(t)
		wantError(t, s, "down since the start", sign(nil), ErrNoKeys)
		time.Sleep(refreshTimeout)
		if _, lacks := s.issuers[0].LacksKeys(); !lacks {
			t.Error("down since the start: LacksKeys is false")
		}
		p.change(func() { p.hangs = false })
		time.Sleep(refreshTimeout)
		wantError(t, s, "up", sign(nil), nil)

		p.change(func() { p.hangs = true })
		time.Sleep(time.Hour)
		if _, lacks := s.issuers[0].LacksKeys(); lacks {
			t.Error("down later: LacksKeys is true")
		}
		var waiting sync.WaitGroup
		waiting.Go(func() { wantError(t, s, "an unknown key", signUnknown(nil), ErrNoKeys) })
		synctest.Wait()
		start := time.Now()
		if wantError(t, s, "a known key", sign(nil), nil); time.Since(start) > 0 {
			t.Error("a token with a known key waited for the issuer")
		}
		waiting.Wait()
	})
}

func TestUnknownKeysCannotFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProvider()
		s := p.trust(t)
		for n := range 250 {
			_, sign := newPair(t, fmt.Sprint(n))
			wantError(t, s, "an unknown key", sign(nil), ErrKey)
			time.Sleep(100 * time.Millisecond)
		}
		if want := 1 + askBurst + 2; p.refreshes != want {
			t.Errorf("got %d refreshes in 25 s, want %d", p.refreshes, want)
		}
	})
}

// TestBadAnswersOfIssuer: such an answer neither adds a key nor removes one.
func TestBadAnswersOfIssuer(t *testing.T) {
	for name, spoil := range map[string]func(*provider){
		"another issuer":           func(p *provider) { p.issuer += "2" },
		"keys in clear text":       func(p *provider) { p.keysURL = "http://login.example.com/keys" },
		"keys on loopback":         func(p *provider) { p.keysURL = "http://127.0.0.1/keys" },
		"a redirect to clear text": func(p *provider) { p.redirect = "http://login.example.com/keys" },
		"too large":                func(p *provider) { p.keys = strings.Repeat(" ", maxIssuerAnswer) + p.keys },
		"too large a discovery":    func(p *provider) { p.keysURL += strings.Repeat("s", maxIssuerAnswer) },
		"too many keys":            func(p *provider) { p.keys = strings.Replace(p.keys, "[", "["+strings.Repeat("{},", 100), 1) },
		"an error as JSON":         func(p *provider) { p.keys = `{"error":"busy"}` },
		"nothing wrong":            nil,
	} {
		synctest.Test(t, func(t *testing.T) {
			old, signOld := newPair(t, "1")
			next, signNext := newPair(t, "2")
			p := newProvider(old)
			s := p.trust(t)
			p.publish(next)
			wantNext, wantOld := (*Error)(nil), ErrKey
			if spoil != nil {
				p.change(func() { spoil(p) })
				wantNext, wantOld = ErrNoKeys, nil
			}
			wantError(t, s, name+", the new key", signNext(nil), wantNext)
			wantError(t, s, name+", the old key", signOld(nil), wantOld)
		})
	}
}
