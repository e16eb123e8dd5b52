package browser

import (
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// Click waits until a user could click on an element, and then clicks on it. The test fails if the
// element stays hidden, disabled or covered by another one.
func (p *Page) Click(selector string) {
	p.t.Helper()
	p.clickOn(selector, p.bySelector(selector))
}

// ClickNamed clicks on an element with a role, such as "button" or "link", and a name. The name is what
// screen readers say, usually the text of the element.
func (p *Page) ClickNamed(role, name string) {
	p.t.Helper()
	p.clickOn(fmt.Sprintf("%s %q", role, name), p.byName(role, name))
}

// Fill replaces the text of a field, as if a user typed it. In a <select>, it chooses the option with
// that text. Fields for dates and times get a value such as "2026-01-31".
func (p *Page) Fill(selector, text string) {
	p.t.Helper()
	p.fillIn(selector, p.bySelector(selector), text)
}

// FillNamed fills a field with a role, such as "textbox", and a name. The name is what screen readers
// say, usually the label of the field.
func (p *Page) FillNamed(role, name, text string) {
	p.t.Helper()
	p.fillIn(fmt.Sprintf("%s %q", role, name), p.byName(role, name), text)
}

func (p *Page) fillIn(what string, find finder, text string) {
	p.t.Helper()
	p.reach(what, find)
	typed, err := try(p, callOn[bool](find(), `function (text) {
		this.focus();
		if (this.isContentEditable) { getSelection().selectAllChildren(this); return true }
		const kinds = ["text", "search", "url", "tel", "email", "password", "number", "textarea"];
		if (kinds.includes(this.type)) { this.select(); return true }
		const option = [...(this.options ?? [])].find((o) => o.text.trim() === text);
		if (this.options && !option) throw new Error("no option " + text);
		this.value = option ? option.value : text;
		this.dispatchEvent(new Event("input", { bubbles: true }));
		this.dispatchEvent(new Event("change", { bubbles: true }));
		return false;
	}`, text))
	if err != nil {
		p.t.Fatalf("fill %s: %v", what, err)
	}
	switch {
	case !typed:
	case text == "":
		p.Press("Delete")
	default:
		must(p, command(input.InsertText, input.InsertTextParams{Text: text}))
	}
}

// Drop drags files or folders from outside the browser onto an element, such as <input
// type="file">.
func (p *Page) Drop(selector string, files ...string) {
	p.t.Helper()
	_, at := p.reach(selector, p.bySelector(selector))
	paths := make([]string, len(files))
	for i, file := range files {
		var err error
		if paths[i], err = filepath.Abs(file); err != nil {
			p.t.Fatal(err)
		}
	}
	const copyFiles = 1
	data := &input.DragData{Items: []*input.DragDataItem{}, Files: paths, DragOperationsMask: copyFiles}
	for _, event := range []input.DispatchDragEventType{"dragEnter", "dragOver", "drop"} {
		must(p, command(input.DispatchDragEvent, input.DispatchDragEventParams{Type: event, X: at.X, Y: at.Y, Data: data}))
	}
}

// finder returns an element of the page, or "" if there is none at the moment.
type finder func() objectID

func (p *Page) bySelector(selector string) finder {
	return func() objectID { return p.object(fmt.Sprintf("document.querySelector(%q)", selector)) }
}

func (p *Page) byName(role, name string) finder {
	return func() objectID {
		found, err := try(p, command(accessibility.QueryAXTree, accessibility.QueryAXTreeParams{
			ObjectID: p.object("document"), Role: role, AccessibleName: name,
		}))
		if err != nil {
			return ""
		}
		for _, n := range found.Nodes {
			if !n.Ignored {
				return p.resolve(n)
			}
		}
		return ""
	}
}

// clickOn aims again if the page has moved the element away from below the mouse.
func (p *Page) clickOn(what string, find finder) {
	p.t.Helper()
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		element, at := p.reach(what, find)
		guard, err := try(p, callOn[*runtime.RemoteObject](element, guardClick))
		if err != nil {
			continue // the browser has opened another page
		}
		must(p, chromedp.Steps(chromedp.MouseEvent("mouseMoved", at.X, at.Y), chromedp.MouseClickXY(at.X, at.Y)))
		// The guard is gone if the click has opened another page.
		if missed, _ := try(p, callOn[bool](guard.ObjectID, `function () { this.abort(); return !!this.missed }`)); !missed {
			return
		}
	}
	p.t.Fatalf("%s moves away before each click", what)
}

// guardClick keeps a click from the page if it begins on another element than this one.
const guardClick = `function () {
	const guard = new AbortController();
	for (const type of ["pointerdown", "mousedown", "pointerup", "mouseup", "click"]) {
		addEventListener(type, (e) => {
			guard.missed ??= !e.composedPath().some((node) => node === this || node.control === this);
			if (guard.missed) { e.preventDefault(); e.stopImmediatePropagation() }
		}, { capture: true, signal: guard.signal });
	}
	return guard;
}`

// reach waits until the mouse can reach an element, and returns it with the point to click on.
func (p *Page) reach(what string, find finder) (objectID, point) {
	p.t.Helper()
	for deadline := time.Now().Add(patience); ; {
		element, at := find(), point{Problem: "does not exist"}
		if element != "" {
			var err error
			if at, err = try(p, callOn[point](element, clickPoint)); err != nil {
				at.Problem = err.Error() // the browser has opened another page
			}
		}
		if at.Problem == "" {
			return element, at
		}
		if time.Now().After(deadline) || p.ctx.Err() != nil {
			text, _ := p.evaluate(`document.body?.innerText.slice(0, 2000)`)
			p.t.Fatalf("%s %s\nThe page shows: %s", what, at.Problem, text)
		}
		_, _ = p.evaluate(nextChange)
	}
}

// point is the result of clickPoint: where to click on an element, or why a user cannot.
type point struct {
	Problem string
	X, Y    float64
}

// clickPoint checks more than chromedp.Click, which also clicks on covered and disabled elements.
const clickPoint = `async function () {
	const frame = () => new Promise(requestAnimationFrame);
	this.scrollIntoViewIfNeeded();
	await frame();
	const box = this.getClientRects()[0];
	await frame();
	const now = this.getClientRects()[0];
	if (!this.checkVisibility({ visibilityProperty: true }) || !now?.width || !now.height) return { Problem: "is hidden" };
	if (box?.x !== now.x || box.y !== now.y) return { Problem: "is moving" };
	if (this.matches(":disabled, [aria-disabled=true]")) return { Problem: "is disabled" };
	const X = now.x + now.width / 2, Y = now.y + now.height / 2;
	const top = this.getRootNode().elementFromPoint(X, Y);
	if (!this.contains(top) && top?.closest("label")?.control !== this) {
		return { Problem: "is covered by " + (top ? top.cloneNode().outerHTML : "the edge of the window") };
	}
	return { Problem: "", X, Y };
}`

// nextChange waits until the page changes. Some changes cause no event, so it waits 100 ms at most.
const nextChange = `new Promise((done) => {
	const observer = new MutationObserver(() => { observer.disconnect(); done() });
	observer.observe(document, { subtree: true, childList: true, attributes: true });
	setTimeout(() => { observer.disconnect(); done() }, 100);
})`

// modifiers are the keys that can be held.
var modifiers = map[string]chromedp.Modifier{
	"Alt": chromedp.ModifierAlt, "Control": chromedp.ModifierCtrl, "Meta": chromedp.ModifierMeta, "Shift": chromedp.ModifierShift,
}

// Press presses a key, such as "a", "Tab", "Shift+Tab" or "Control+k".
func (p *Page) Press(keys string) {
	p.t.Helper()
	var held chromedp.Modifier
	for name, rest, _ := strings.Cut(keys, "+"); modifiers[name] != 0; name, rest, _ = strings.Cut(keys, "+") {
		held, keys = held|modifiers[name], rest
	}
	for r, key := range kb.Keys {
		if key.Key == keys {
			must(p, chromedp.KeyEvent(string(r), chromedp.KeyModifiers(held)))
			return
		}
	}
	p.t.Fatalf("unknown key %q", keys)
}
