package security

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/oauth2-proxy/mockoidc"

	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// provider is the OpenID Connect provider of the oauth2-proxy project.
type provider struct {
	*mockoidc.MockOIDC
	mu sync.Mutex // its fields have no lock, so the test and its requests hold this one
}

func startProvider(t *testing.T) *provider {
	t.Helper()
	m, err := mockoidc.NewServer(newRSAKey(t))
	if err != nil {
		t.Fatal(err)
	}
	p := &provider{MockOIDC: m}
	m.ClientID = "pytasks"
	_ = m.AddMiddleware(func(next http.Handler) http.Handler { // fails only after Start
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.change(func() { next.ServeHTTP(w, r) }) })
	})
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err == nil {
		err = m.Start(listener, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Server.Close() })
	return p
}

func newRSAKey(t *testing.T) *rsa.PrivateKey {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func (p *provider) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

// login gets a token as a web application does, with an authorization code.
func (p *provider) login(t *testing.T, subject string, groups ...string) string {
	t.Helper()
	p.QueueUser(&mockoidc.MockUser{Subject: subject, Groups: groups})
	browser := &http.Client{
		Transport:     &http.Transport{DisableKeepAlives: true},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	post := func(endpoint string, form url.Values) (http.Header, []byte) {
		form.Set("client_id", p.ClientID)
		answer, err := browser.PostForm(endpoint, form)
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		body, err := io.ReadAll(answer.Body)
		if err != nil || answer.StatusCode >= 400 {
			t.Fatalf("%s: %s %s, %v", endpoint, answer.Status, body, err)
		}
		return answer.Header, body
	}
	header, _ := post(p.AuthorizationEndpoint(), url.Values{
		"scope": {"openid groups"}, "response_type": {"code"}, "state": {"s"}, "redirect_uri": {p.Addr() + "/app"},
	})
	back, err := url.Parse(header.Get("Location"))
	if err != nil {
		t.Fatal(err)
	}
	_, body := post(p.TokenEndpoint(), url.Values{
		"client_secret": {p.ClientSecret}, "grant_type": {"authorization_code"}, "code": {back.Query().Get("code")},
	})
	return harness.StringField(body, "id_token")
}

// TestIssuers uses the tokens of two real providers on a node with the log and on a light one.
func TestIssuers(t *testing.T) {
	harness.SkipIfShort(t)
	corp, partner, stranger := startProvider(t), startProvider(t), startProvider(t)
	const entry = `{name: %s, url: %q, audience: pytasks, grants: [{claim: groups, value: lab, allow: test.*}]}`
	flags := []string{"--anonymous", "none", "--issuers",
		fmt.Sprintf("["+entry+","+entry+"]", "corp", corp.Issuer(), "partner", partner.Issuer())}
	ps := harness.StartCluster(t, 1, flags...)
	voter, light := ps[0], ps.StartTemporary("light", flags...)
	light.WaitReady()
	check := func(what, token, request, body string, status int, says string) {
		t.Helper()
		method, path, _ := strings.Cut(request, " ")
		for _, p := range []*harness.Process{voter, light} {
			a, err := p.SendPatiently(method, path, body, harness.Bearer(token)...)
			if err != nil || a.Status != status || !strings.Contains(string(a.Body), says) {
				t.Errorf("%s: %s at %s: got %v, %v, want %d with %q", what, request, p.Name, a, err, status, says)
			}
		}
	}

	// Three callers have the name of the first user. Each sees only their own task.
	const task = `{"type":"test.main.myProtectedTask","args":{"x":1,"y":2}`
	admin := voter.Login(config.FirstUser, ps.AdminPassword())
	voter.Request(200, "POST", "/task", task+`,"id":"admin"}`, harness.Bearer(admin)...)
	tokens := map[string]string{"corp": corp.login(t, "admin", "lab"), "partner": partner.login(t, "admin", "lab")}
	for name, token := range tokens {
		light.Request(200, "POST", "/task?wait=30s", task+`,"id":"`+name+`"}`, harness.Bearer(token)...)
	}
	for name, token := range tokens {
		check(name, token, "GET /task/"+name, "", 200, `"owner":"`+name+`:admin"`)
		check(name, token, "GET /task/"+name, "", 200, `"SUCCESS"`)
		for _, other := range []string{"admin", "corp", "partner"} {
			if other != name {
				check(name, token, "GET /task/"+other, "", 404, "")
				check(name, token, "DELETE /task/"+other, "", 404, "")
			}
		}
		var list wire.TaskList
		if err := light.GetJSON("/task", &list, harness.Bearer(token)...); err != nil || len(list.Items) != 1 {
			t.Errorf("%s lists %v, %v, want one task", name, list.Items, err)
		}
	}

	token := tokens["corp"]
	check("renewal", token, "POST /token", "", 403, "cannot be renewed")
	check("login code", token, "POST /token/code", "", 403, "cannot be renewed")
	check("API key", token, "POST /apikeys", `{"name":"k","user":"admin"}`, 403, "users:write")
	check("schedule", token, "POST /schedules", `{"name":"s","cron":"0 0 * * *","task":`+task+`}}`, 403, "must belong to a user")
	check("a user with that name", admin, "POST /users", `{"name":"corp:admin","password":"a long password"}`, 422, "")
	check("another group", corp.login(t, "bob", "sales"), "POST /task", task+"}", 403, "grants")

	corp.change(func() { corp.ClientID = "shop" })
	check("wrong audience", corp.login(t, "ann", "lab"), "GET /task", "", 401, "token_audience")
	corp.change(func() { corp.ClientID, corp.AccessTTL = "pytasks", -time.Second })
	check("expired", corp.login(t, "ann", "lab"), "GET /task", "", 401, "token_expired")
	corp.change(func() { corp.AccessTTL = time.Hour })
	check("wrong issuer", stranger.login(t, "ann", "lab"), "GET /task", "", 401, "token_issuer")
	public, err := x509.MarshalPKIXPublicKey(corp.Keypair.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	for method, key := range map[jwt.SigningMethod]any{
		jwt.SigningMethodNone: jwt.UnsafeAllowNoneSignatureType, jwt.SigningMethodHS256: public,
	} {
		swapped, _, err := jwt.NewParser().ParseUnverified(token, jwt.MapClaims{})
		if err != nil {
			t.Fatal(err)
		}
		swapped.Method, swapped.Header["alg"] = method, method.Alg()
		text, err := swapped.SignedString(key)
		if err != nil {
			t.Fatal(err)
		}
		check(method.Alg(), text, "GET /task", "", 401, "token_algorithm")
	}

	next := newRSAKey(t)
	corp.change(func() { corp.Keypair = &mockoidc.Keypair{PrivateKey: next, PublicKey: &next.PublicKey} })
	rotated := corp.login(t, "admin", "lab")
	check("new key", rotated, "GET /task/corp", "", 200, "")
	check("withdrawn key", token, "GET /task/corp", "", 401, "token_key")

	_ = corp.Server.Close()
	check("issuer down", rotated, "GET /task/corp", "", 200, "")
	light.Stop()
	light = ps.StartTemporary("later", flags...)
	light.WaitReady()
	check("started while another issuer is down", tokens["partner"], "GET /task/partner", "", 200, "")
	if a, err := light.Send("GET", "/task/corp", "", harness.Bearer(rotated)...); err != nil || a.Code() != "no_keys" {
		t.Errorf("started while the issuer is down: got %v, %v, want no_keys", a, err)
	}
}
