package dashboard

import (
	"testing"

	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

const exactPack = `
from pytasks import task

@task(exact=True)
def study(limit: float, names: dict, note: str = "", **more):
    return {"seen": repr([limit, names, note, more]), "pair": (1, limit), "data": bytes(1 << 20), "tags": {note}}
`

// TestExactValues: the dashboard shows values that JSON lacks, and sends them again unchanged.
func TestExactValues(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	u := newUser(t)
	ps := startCluster(t, nil, nil)
	p := ps[0]
	p.CLI("pack", "install", harness.WriteFolder(t, "lab", "main.py", exactPack), "--addr", p.URL)
	const args = `{"limit":{"$pytasks":"float","value":null,"as":"float","text":"inf"},"note":"<b>bold</b>","extra":1,` +
		`"names":{"$pytasks":"dict","value":{"7":"a","1":"b"},"keys":[7,1]}}` // JavaScript would sort these keys
	answer := p.Request(200, "POST", "/run/lab.main.study?wait=30s", args, wire.ValuesHeader, wire.ValuesExact)

	u.Goto(p.URL + "/#tasks")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees(`"limit":inf`)
	u.Goto(p.URL + "/#task/" + harness.StringField(answer.Body, "id"))
	u.sees("(1, inf)", "Download", `["<b>bold</b>"] set`)
	u.Until(`!document.querySelector("main b") && !document.body.innerText.includes("$pytasks")`)
	u.Screenshot("exact-task")

	u.ClickNamed("link", "Edit and run")
	u.sees("Further arguments: extra.", "Pytasks-Values: exact")
	u.FillNamed("textbox", "note", "again")
	u.ClickNamed("button", "Run")
	u.sees(`[inf, {7: 'a', 1: 'b'}, 'again', {'extra': 1}]`)
	u.CheckAccessibility()
	u.Screenshot("exact-form")

	u.ClickNamed("button", "Replace limit")
	u.FillNamed("textbox", "limit", "2.5")
	u.ClickNamed("button", "Edit as JSON")
	u.ClickNamed("button", "Run")
	u.sees(`[2.5, {7: 'a', 1: 'b'}, 'again', {'extra': 1}]`)
	u.CheckConsoleAndRequests()
}
