package upgrade

import (
	"fmt"
	"net/http"

	"pytasks/node/test/harness"
)

// ledgers is what useLedgers has left in a cluster. It is saved with the data directories of each release, so its
// fields can only be added to.
type ledgers struct {
	Name   string `json:"name"`
	Cursor string `json:"cursor"` // of a reader who has seen only the first entry
	Views  views  `json:"views"`
}

// useLedgers leaves a ledger with two entries, and deletes another. It needs level 5.
func useLedgers(s session, name string) *ledgers {
	s.T.Helper()
	l := &ledgers{Name: name, Views: views{}}
	l.add(s, "", "first")
	l.Cursor = l.read(s, "", `["first"]`)
	l.add(s, l.Cursor, "zwölf")
	s.do(http.MethodPost, "/ledgers/deleted", `{"entry":"gone"}`)
	s.do(http.MethodDelete, "/ledgers/deleted", "")
	l.Views.keep(s, "/ledgers")
	return l
}

// finish continues with the old cursor. An entry that is sent again is not added twice.
func (l *ledgers) finish(s session) {
	s.T.Helper()
	l.Views.check(s)
	l.add(s, l.Cursor, "zwölf")
	l.add(s, l.read(s, l.Cursor, `["zwölf"]`), "third")
	l.read(s, "", `["first","zwölf","third"]`)
}

func (l *ledgers) add(s session, cursor, entry string) {
	s.T.Helper()
	s.do(http.MethodPost, "/ledgers/"+l.Name, fmt.Sprintf(`{"cursor":%q,"entry":%q}`, cursor, entry))
}

// read checks the entries after a cursor, and returns the next cursor.
func (l *ledgers) read(s session, cursor, want string) string {
	s.T.Helper()
	page := s.do(http.MethodPost, "/ledgers/"+l.Name+"/read", fmt.Sprintf(`{"cursor":%q}`, cursor))
	if why := difference(page, []byte(`{"entries":`+want+`}`)); why != "" {
		s.T.Errorf("ledger %s after the cursor %q: %s", l.Name, cursor, why)
	}
	return harness.StringField(page, "cursor")
}
