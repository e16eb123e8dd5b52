package admit_test

import (
	"encoding/hex"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/test/apitest"
)

func TestFolder(t *testing.T) {
	version := strings.Repeat("5e", 32)
	for _, tt := range []struct {
		name, user, call, folder string
		state                    admit.State
		want                     int
	}{
		{"a pool", "ann", "shop.pickle", `"` + version + `"`, nil, 200},
		{"a script", "ann", "shop.plain", `"` + version + `"`, nil, 200},
		{"a caller who may not send code", "bob", "shop.plain", `"` + version + `"`, nil, 403},
		{"an installed pack", "ann", "other.plain", `"` + version + `"`, nil, 422},
		{"a path", "ann", "shop.plain", `"."`, nil, 422},
		{"a number", "ann", "shop.plain", `5`, nil, 422},
		{"too few digits", "ann", "shop.plain", `"` + version[2:] + `"`, nil, 422},
		{"during an upgrade", "ann", "shop.plain", `"` + version + `"`, level4{}, 409},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, catalog := shop(func(o *httpapi.Options) { o.State = tt.state })
			catalog.ByKey["shop.plain"].Settings = true
			tokens := map[string]string{
				"ann": s.Accounts.Add(t, "ann", []string{auth.TasksWrite, auth.PacksWrite}, nil),
				"bob": s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil),
			}
			body := `{"type":"` + tt.call + `","args":{},"folder":` + tt.folder + `}`
			if apitest.WantStatus(t, s.Do("POST", "/task", body, "Authorization", tokens[tt.user]), tt.want); tt.want != 200 {
				return
			}
			if got := hex.EncodeToString(s.Tasks.Last(t).Folder); got != version {
				t.Errorf("got the folder %s, want %s", got, version)
			}
		})
	}
}
