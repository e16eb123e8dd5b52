package apitest

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/wire"
)

// TestKey is shared by all tests, because generating a key is slow.
var TestKey = sync.OnceValue(func() *auth.Key {
	key, err := auth.NewKey()
	if err != nil {
		panic(err)
	}
	return key
})

// FakeAccounts implements Users, Keys, Secrets and Audit in memory.
type FakeAccounts struct {
	ByName  map[string]*fsm.User
	Puts    []*fsm.UserPut
	Keys    *auth.KeySet
	Newer   *auth.KeySet // replaces keys when the node catches up
	Rotated int
	Secret  string
	Records []fsm.AuditRecord
	Err     error
}

func NewAccounts() *FakeAccounts {
	return &FakeAccounts{ByName: map[string]*fsm.User{}, Keys: auth.NewKeySet(auth.Rules{Issuer: "test"}, TestKey())}
}

func (f *FakeAccounts) User(name string) *fsm.User { return f.ByName[name] }

func (f *FakeAccounts) Find(_ context.Context, name string) (*fsm.User, error) {
	return f.ByName[name], nil
}

func (f *FakeAccounts) Users() (all []*fsm.User) {
	for _, name := range []string{"admin", "ann", "bob", "eve"} {
		if u := f.ByName[name]; u != nil {
			all = append(all, u)
		}
	}
	return all
}

func (f *FakeAccounts) UserPut(ctx context.Context, u *fsm.UserPut) error {
	f.Puts = append(f.Puts, u)
	if f.Err != nil {
		return f.Err
	}
	old := f.ByName[u.Name]
	next := &fsm.User{Name: u.Name, PasswordHash: u.PasswordHash, Scopes: u.Scopes, AllowedTasks: u.AllowedTasks, Epoch: old.GetEpoch()}
	if u.PasswordHash == "" {
		next.PasswordHash = old.GetPasswordHash()
	} else {
		next.Epoch++
	}
	f.ByName[u.Name] = next
	return nil
}

func (f *FakeAccounts) UserRemove(_ context.Context, name string) error {
	if f.Err == nil {
		delete(f.ByName, name)
	}
	return f.Err
}

func (f *FakeAccounts) CatchUp(context.Context) error {
	if f.Newer != nil {
		f.Keys, f.Newer = f.Newer, nil
	}
	return nil
}

func (f *FakeAccounts) Set() *auth.KeySet { return f.Keys }
func (f *FakeAccounts) List() []wire.Key {
	return []wire.Key{{ID: "k", Algorithm: "RS256", Signs: true}}
}

func (f *FakeAccounts) Rotate(_ context.Context, text string) error { f.Secret = text; return f.Err }

func (f *FakeAccounts) Rotation(context.Context) wire.Rotation { return wire.Rotation{} }

func (f *FakeAccounts) EachChange(after uint64, out func(fsm.AuditRecord) error) error {
	return f.EachAudit(after, func(r fsm.AuditRecord) error {
		if r.ActionName() == "submit" {
			return nil
		}
		return out(r)
	})
}

func (f *FakeAccounts) EachAudit(after uint64, out func(fsm.AuditRecord) error) error {
	for _, r := range f.Records {
		if r.Index > after {
			if err := out(r); err != nil {
				return err
			}
		}
	}
	return nil
}

// Add adds a user and returns a token for them.
func (f *FakeAccounts) Add(t *testing.T, name string, scopes, allowed []string) string {
	t.Helper()
	f.ByName[name] = &fsm.User{Name: name, Scopes: scopes, AllowedTasks: allowed, Epoch: 5}
	return f.Sign(t, &auth.Claims{Sub: name, Scopes: scopes, Allowed: allowed, Epoch: 5})
}

func (f *FakeAccounts) Sign(t *testing.T, c *auth.Claims) string {
	t.Helper()
	token, err := f.Keys.Sign(c, time.Now(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	return "Bearer " + token
}

// fakeKeys makes FakeAccounts implement Keys. It is a separate type because Secrets also has a Rotate
// method, with other parameters.
type fakeKeys struct{ *FakeAccounts }

func (f fakeKeys) Rotate(context.Context) error { f.Rotated++; return f.Err }

// TokenOf returns the Authorization header for the token in an answer.
func TokenOf(t *testing.T, w *httptest.ResponseRecorder) string {
	t.Helper()
	WantStatus(t, w, 200)
	var v wire.Token
	if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil || v.Token == "" || v.Exp == "" {
		t.Fatalf("got %s, want a token", w.Body)
	}
	return "Bearer " + v.Token
}

// ExternalToken signs claims like another program that has the same key.
func ExternalToken(t *testing.T, claims string) string {
	t.Helper()
	der, err := TestKey().PKCS8()
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		t.Fatal(err)
	}
	text := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"RS256"}`)) + "." + base64.RawURLEncoding.EncodeToString([]byte(claims))
	sig, err := jwt.SigningMethodRS256.Sign(text, key)
	if err != nil {
		t.Fatal(err)
	}
	return "Bearer " + text + "." + base64.RawURLEncoding.EncodeToString(sig)
}

var ExternalRules = auth.Rules{Issuer: "test", External: true, NoExpiry: true}
