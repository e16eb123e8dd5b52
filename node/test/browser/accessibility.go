package browser

import (
	_ "embed"
	"encoding/json"
	"slices"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/dom"
	"github.com/chromedp/cdproto/runtime"
)

// accessibilityScript is an expression. Its value is an object with the checks.
//
//go:embed accessibility.js
var accessibilityScript string

// namedRoles are the roles that need a name: without one, screen readers say only "button".
var namedRoles = []string{
	"button", "link", "textbox", "searchbox", "combobox", "listbox", "checkbox", "radio", "switch", "slider", "spinbutton", "tab",
	"menuitem", "image", "dialog", "Date", "DateTime", "InputTime", "ColorWell", "DisclosureTriangle",
}

// resolve returns the id of a node's element, or "" if the page has removed it.
func (p *Page) resolve(n *accessibility.Node) objectID {
	found, err := try(p, command(dom.ResolveNode, dom.ResolveNodeParams{BackendNodeID: n.BackendDOMNodeID}))
	if err != nil {
		return ""
	}
	return found.Object.ObjectID
}

// textOf returns the role or the name of a node, or "" if it has none.
func textOf(v *accessibility.Value) (text string) {
	if v != nil {
		_ = json.Unmarshal(v.Value, &text) // other values are no text
	}
	return text
}

// CheckAccessibility fails the test for everything that AccessibilityProblems finds.
func (p *Page) CheckAccessibility() {
	p.t.Helper()
	for _, problem := range p.AccessibilityProblems() {
		p.t.Errorf("accessibility: %s", problem)
	}
}

// AccessibilityProblems returns the accessibility problems of the page as it is now: too little
// contrast, fields and buttons without names, a missing structure, content that is wider than the
// window, and elements that the keyboard does not reach or that do not show the focus. If the
// viewport is mobile, it also checks the size of touch targets. It moves the focus.
func (p *Page) AccessibilityProblems() []string {
	p.t.Helper()
	checks := p.object(accessibilityScript)
	if checks == "" {
		p.t.Fatal("accessibility.js does not run in this page")
	}
	must(p, callOn[any](checks, "function (touch) { this.checkPage(touch) }", p.viewport.Mobile))

	for more := true; more; {
		p.Press("Tab")
		more = must(p, callOn[bool](checks, "function () { return this.afterTab() }"))
	}
	must(p, callOn[any](checks, "function () { this.checkFocus() }"))

	for _, n := range must(p, command(accessibility.GetFullAXTree, accessibility.GetFullAXTreeParams{})).Nodes {
		if n.Ignored || textOf(n.Name) != "" || !slices.Contains(namedRoles, textOf(n.Role)) {
			continue
		}
		if element := p.resolve(n); element != "" {
			must(p, command(runtime.CallFunctionOn, runtime.CallFunctionOnParams{
				ObjectID:            checks,
				FunctionDeclaration: "function (element, role) { this.reportNameless(element, role) }",
				Arguments:           []*runtime.CallArgument{{ObjectID: element}, {Value: n.Role.Value}},
			}))
		}
	}
	return must(p, callOn[[]string](checks, "function () { return this.problems() }"))
}
