package sweeps

import (
	"encoding/json"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

const password = "correct horse battery staple"

// TestLedgers uses the routes below the storage for Optuna as several users, and restores a backup.
func TestLedgers(t *testing.T) {
	t.Parallel()
	nodes := harness.StartCluster(t, 1, "--anonymous", "none")
	p := nodes[0]
	admin := harness.Bearer(p.Login("admin", nodes.AdminPassword()))
	newUser := func(name string) []string {
		body := fmt.Sprintf(`{"name":%q,"password":%q,"allowed_tasks":["*"],"scopes":["packs:write"]}`, name, password)
		p.Request(http.StatusOK, "POST", "/users", body, admin...)
		return harness.Bearer(p.Login(name, password))
	}
	ann, bob := newUser("ann"), newUser("bob")
	has := func(caller []string, want ...string) (cursor string) {
		t.Helper()
		var page wire.LedgerPage
		err := json.Unmarshal(p.Request(http.StatusOK, "POST", "/ledgers/study/read", "{}", caller...).Body, &page)
		if err != nil || !slices.Equal(page.Entries, want) {
			t.Errorf("got %q, %v, want %q", page.Entries, err, want)
		}
		return page.Cursor
	}
	for _, entry := range []string{"a", "<ä>", "a"} {
		p.Request(http.StatusOK, "POST", "/ledgers/study", fmt.Sprintf(`{"entry":%q}`, entry), ann...)
	}
	cursor := `{"cursor":"` + has(ann, "a", "<ä>") + `"`
	has(bob)
	has(admin)
	key := p.Request(http.StatusOK, "POST", "/apikeys", `{"name":"reader","user":"ann","read_only":true}`, admin...)
	reader := harness.Bearer(harness.StringField(key.Body, "key"))
	has(reader, "a", "<ä>")

	for _, tt := range []struct {
		caller             []string
		method, path, body string
		status             int
		want               string
	}{
		{nil, "POST", "/ledgers/study/read", "{}", 401, "token"},
		{nil, "POST", "/ledgers/study", `{"entry":"b"}`, 401, "token"},
		{reader, "POST", "/ledgers/study", `{"entry":"b"}`, 403, "can only read"},
		{bob, "POST", "/ledgers/study", cursor + `,"entry":"b"}`, 404, "another cluster or user"},
		{bob, "POST", "/ledgers/study/read", cursor + "}", 404, "another cluster or user"},
		{bob, "DELETE", "/ledgers/study?owner=ann", "", 403, "belongs to ann"},
		{bob, "GET", "/ledgers", "", 200, `{"ledgers":[]}`},
		{admin, "GET", "/ledgers", "", 200, `{"name":"study","owner":"ann","size":7}`},
		{ann, "POST", "/ledgers/study", `{"entry":"a\nb"}`, 400, "one line"},
		{ann, "POST", "/ledgers/study/read", `{"cursor":"1-2-3"}`, 400, "cursor"},
		{ann, "POST", "/ledgers/study/read", `{"attempts":["x"]}`, 200, `{"x":"lost"}`},
		{ann, "POST", "/ledgers/" + strings.Repeat("n", 129), `{"entry":"b"}`, 400, "1 to 128 characters"},
	} {
		harness.CheckContains(t, string(p.Request(tt.status, tt.method, tt.path, tt.body, tt.caller...).Body), tt.want)
	}

	backup := filepath.Join(t.TempDir(), "backup")
	p.CLI("snapshot", "save", backup)
	p.Request(http.StatusOK, "DELETE", "/ledgers/study?owner=ann", "", admin...)
	has(ann)

	p = harness.NewProcess(t, "restored")
	harness.Pytasks(t, 0, "snapshot", "restore", backup, "--data-dir", p.DataDir())
	p.Start()
	p.WaitReady()
	has(harness.Bearer(p.Login("ann", password)), "a", "<ä>")
}
