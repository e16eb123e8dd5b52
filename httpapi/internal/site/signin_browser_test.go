package site_test

import (
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/httpapi/wire"
	"pytasks/node/test/browser"
)

// TestSignInWithLink: the link of `pytasks dashboard` signs a browser in, even in a tab that already
// shows the page. The code does not stay in the address bar. After the node restarts, the page forgets
// its old token and asks the user to sign in.
func TestSignInWithLink(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.Anonymous, o.LoopbackOnly = access.AnonymousNone, true })
	server := httptest.NewServer(s)
	defer server.Close()
	link := func() string {
		w := s.Local("POST", "/token/code", "", "")
		apitest.WantStatus(t, w, 200)
		var v wire.Code
		if err := json.Unmarshal(w.Body.Bytes(), &v); err != nil {
			t.Fatal(err)
		}
		return "#login=" + v.Code
	}
	p := browser.Open(t)
	signedIn := func() {
		t.Helper()
		p.Until(`document.querySelector(".account").innerText === "admin"`)
		if address := p.Eval("location.href"); strings.Contains(address, "login") {
			t.Errorf("the code is still in the address %s", address)
		}
	}
	first := link()
	p.Goto(server.URL + "/" + first)
	signedIn()

	// Opening the link again shows the page, without a message about the used code.
	p.Goto(server.URL + "/?again" + first)
	signedIn()
	if text := p.Eval(`document.querySelector("#messages").innerText`); text != "" {
		t.Errorf("the second use of the link says %q", text)
	}

	p.Eval(`localStorage.clear()`)
	p.Goto(server.URL + "/")
	p.Until(`document.querySelector("input[name=password]")`)
	p.Eval(`window.visited = []; void addEventListener("hashchange", () => visited.push(location.hash))`)
	p.Eval(`void (location.hash = "` + link() + `&to=tasks?status=FAILURE")`)
	signedIn()
	p.Until(`location.hash === "#tasks?status=FAILURE"`)
	if visited := p.Eval(`visited.join(" ")`); strings.Contains(visited, "#signin") {
		t.Errorf("the page asked the new user to sign in: %s", visited)
	}

	// A tab that shows the sign-in form continues when the user signs in in another tab.
	p.Eval(`void (window.name = localStorage.getItem("pytasks.token"), localStorage.clear())`)
	p.Goto(server.URL + "/?tab#task/none")
	p.Until(`document.querySelector("input[name=password]")`)
	p.Eval(`void (localStorage.setItem("pytasks.token", window.name), dispatchEvent(new StorageEvent("storage", { key: "pytasks.token" })))`)
	signedIn()
	p.Until(`location.hash === "#task/none"`)

	// A link from somebody else must not switch the browser to their account without asking.
	s.WithPassword(t, "mallory", "her password", 1)
	w := s.Do("POST", "/token/code", "", "Authorization", apitest.TokenOf(t, s.Do("POST", "/token", `{"user":"mallory","password":"her password"}`)))
	p.Eval(`void (location.hash = "#login=` + apitest.DecodeAs[wire.Code](t, w).Code + `")`)
	p.ClickNamed("button", "Go back")
	p.Until(`!document.querySelector("dialog")`)
	signedIn()

	p.Eval(`localStorage.setItem("pytasks.token", "local-old")`)
	p.Goto(server.URL + "/?restarted")
	p.Until(`document.querySelector("input[name=password]")`)
}
