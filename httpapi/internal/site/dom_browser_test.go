package site_test

import (
	"net/http/httptest"
	"testing"

	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

// TestRender: render changes only the elements that differ, so that users keep what they have
// typed, opened or focused.
func TestRender(t *testing.T) {
	s := apitest.New(func(o *httpapi.Options) { o.LoopbackOnly = true })
	server := httptest.NewServer(s)
	defer server.Close()
	p := browser.Open(t)
	p.Goto(server.URL + "/")
	p.Eval(`import(document.querySelector("script[src]").src.replace("main.js", "lib/dom.js")).then(({ h, render }) => {
		const box = document.body.appendChild(document.createElement("div"));
		window.item = (key) => h("input", { key, id: key });
		window.h = h;
		window.show = (...children) => { render(box, ...children); return [...box.children].map((e) => e.id).join(" "); };
	})`)
	for _, tt := range []struct{ name, before, after, want string }{
		{"an element appears before it", `null, [], item("x")`, `h("p", { id: "p" }), [item("a")], item("x")`, "p a x"},
		{"an element before it goes", `[item("a"), item("b")], h("input", { id: "x" })`, `[], h("input", { id: "x" })`, "x"},
		{"a list before it gets its first element", `[], h("p", { id: "p" }), h("input", { id: "x" })`,
			`[item("a")], h("p", { id: "p" }), h("input", { id: "x" })`, "a p x"},
		{"its list is sorted again", `["a", "b", "x"].map(item)`, `["x", "b", "a"].map(item)`, "x b a"},
		{"it moves down", `["x", "a", "b"].map(item)`, `["a", "b", "x"].map(item)`, "a b x"},
		{"two elements have the same key", `["x", "a", "a"].map(item)`, `["a", "a", "x"].map(item)`, "a a x"},
		{"another element gets the key", `[h("p", { key: "a", id: "a" }), item("x")]`, `["a", "x"].map(item)`, "a x"},
	} {
		p.Eval(`show(); show(` + tt.before + `); window.x = document.getElementById("x"); x.value = "typed"; x.focus()`)
		if got := p.Eval(`show(` + tt.after + `)`); got != tt.want {
			t.Errorf("%s: the elements are %q, want %q", tt.name, got, tt.want)
		}
		if p.Eval(`document.getElementById("x") === x && x.value === "typed" && document.activeElement === x`) != "true" {
			t.Errorf("%s: the field has lost the focus or its text", tt.name)
		}
	}
}
