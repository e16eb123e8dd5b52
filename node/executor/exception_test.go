package executor

import "testing"

func TestHideInJSON(t *testing.T) {
	m := newMask([]string{`KEY=pä"ssword`, "PIN=12345678"}, nil)
	for value, want := range map[string]string{
		`{"args":["no p\u00e4\"ssword here",1.50]}`: `{"args":["no *** here",1.50]}`,
		`{"args":["cut: p\u00e4\"sswo..."]}`:        `{"args":["cut: ***..."]}`,
		`{"args":["\udcff<"]}`:                      `{"args":["\udcff<"]}`,
		`{"args":[12345678]}`:                       ``,
		``:                                          ``,
	} {
		if got := m.hideInJSON([]byte(value)); got != want {
			t.Errorf("hideInJSON(%s) = %s, want %s", value, got, want)
		}
	}
}
