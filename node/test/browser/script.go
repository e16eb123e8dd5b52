package browser

import (
	"context"
	"encoding/json"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

// try runs an action, and gives up if the browser does not answer.
func try[T any](p *Page, action chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(p.ctx, 2*patience)
	defer cancel()
	return chromedp.Run(ctx, action)
}

// must is like try, but ends the test if the action fails.
func must[T any](p *Page, action chromedp.Action[T]) T {
	p.t.Helper()
	result, err := try(p, action)
	if err != nil {
		p.t.Fatal(err)
	}
	return result
}

// command is the action that sends one command of the DevTools protocol.
func command[P, R any](cmd cdp.Command[P, R], params P) chromedp.Action[R] {
	return func(ctx context.Context, t *chromedp.Target) (R, error) { return cdp.Call(ctx, t, cmd, params) }
}

// objectID identifies an object in the page, such as an element.
type objectID = runtime.RemoteObjectID

// evaluate runs a script and returns its value: strings as they are, others as JSON. It waits for
// promises.
func (p *Page) evaluate(script string) (string, error) {
	value, err := try(p, chromedp.Evaluate[[]byte](script, chromedp.EvalAwaitPromise))
	var text string
	if json.Unmarshal(value, &text) == nil {
		return text, err
	}
	return string(value), err
}

// object runs a script whose value is an object. It returns "" if there is none.
func (p *Page) object(script string) objectID {
	object, err := try(p, chromedp.Evaluate[*runtime.RemoteObject](script))
	if err != nil {
		return ""
	}
	return object.ObjectID
}

// callOn is the action that calls a JavaScript function, with an object as `this`. It waits for
// promises.
func callOn[T any](object objectID, function string, args ...any) chromedp.Action[T] {
	return chromedp.CallFunctionOn[T](function, func(call *runtime.CallFunctionOnParams) {
		call.ObjectID, call.AwaitPromise = object, new(true)
	}, args...)
}
