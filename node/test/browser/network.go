package browser

import (
	"cmp"
	"encoding/json"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

// Request is a request of the page.
type Request struct {
	Method, URL string
	Status      int   // of the answer; 0 if there is none yet
	Bytes       int64 // received so far: headers and the compressed body
}

// networkChanged is the error of open requests when a network interface appears or disappears. Other
// tests that run at the same time add and remove some.
const networkChanged = "net::ERR_NETWORK_CHANGED"

// noteEvent records the messages and the requests of the page.
func (p *Page) noteEvent(event any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch e := event.(type) {
	case *network.EventRequestWillBeSent:
		if e.RedirectResponse != nil {
			p.request(e.RequestID).Status = int(e.RedirectResponse.Status)
		}
		p.addRequest(e.RequestID, Request{Method: e.Request.Method, URL: e.Request.URL})
	case *network.EventWebSocketCreated:
		p.addRequest(e.RequestID, Request{Method: "GET", URL: e.URL})
	case *network.EventResponseReceived:
		p.request(e.RequestID).Status = int(e.Response.Status)
	case *network.EventDataReceived:
		p.request(e.RequestID).Bytes += e.EncodedDataLength
	case *network.EventLoadingFinished:
		p.request(e.RequestID).Bytes = int64(e.EncodedDataLength)
	case *page.EventJavascriptDialogOpening:
		// The page is blocked until the dialog is closed. This goroutine must not wait for that.
		go try(p, command(page.HandleJavaScriptDialog, page.HandleJavaScriptDialogParams{Accept: true}))
	case *log.EventEntryAdded:
		if e.Entry.Level == "error" || e.Entry.Level == "warning" {
			p.messages = append(p.messages, e.Entry.Text+" "+e.Entry.URL)
		}
	case *runtime.EventExceptionThrown:
		p.messages = append(p.messages, (&chromedp.ExceptionError{ExceptionDetails: e.ExceptionDetails}).Error())
	case *runtime.EventConsoleAPICalled:
		if e.Type == "error" || e.Type == "warning" || e.Type == "assert" {
			text, _ := json.Marshal(e.Args) // it was JSON before
			p.messages = append(p.messages, string(text))
		}
	}
}

func (p *Page) addRequest(id network.RequestID, r Request) {
	p.byID[id] = &r
	p.requests = append(p.requests, &r)
}

// request returns the latest request with an id. Changes to one that the page has not sent are lost.
func (p *Page) request(id network.RequestID) *Request { return cmp.Or(p.byID[id], &Request{}) }

// Requests returns all requests of the page since Open, in their order.
func (p *Page) Requests() []Request {
	p.t.Helper()
	p.Eval("1") // all earlier events have arrived when this returns
	p.mu.Lock()
	defer p.mu.Unlock()
	var all []Request
	for _, r := range p.requests {
		all = append(all, *r)
	}
	return all
}

// Block makes requests fail if their URLs match one of the patterns, such as "*/main.js". Call it
// without patterns to let all requests through again.
func (p *Page) Block(patterns ...string) {
	p.t.Helper()
	// cdproto has only the newer parameter, whose patterns must name a scheme and a host.
	block := cdp.Command[map[string][]string, cdp.Empty]{Method: network.CommandSetBlockedURLs}
	must(p, command(block, map[string][]string{"urls": append([]string{}, patterns...)}))
}

// Messages returns the errors and warnings in the console since the last call. A test that causes errors
// on purpose must call it before CheckConsoleAndRequests, which would report them.
func (p *Page) Messages() []string {
	p.t.Helper()
	p.Eval("1") // all earlier events have arrived when this returns
	p.mu.Lock()
	defer p.mu.Unlock()
	messages := p.messages
	p.messages = nil
	return messages
}

// CheckConsoleAndRequests checks that the console has no errors and warnings, and that the page sent
// requests only to the servers that Goto was called with. It ignores two errors after which pages repeat
// the request: status 503, which nodes send while they elect a leader, and changes of the network.
func (p *Page) CheckConsoleAndRequests() {
	p.t.Helper()
	for _, text := range p.Messages() {
		if !strings.Contains(text, "the server responded with a status of 503") && !strings.Contains(text, networkChanged) {
			p.t.Errorf("message in the console: %.1000s", text)
		}
	}
	requests := p.Requests()
	for _, r := range requests {
		u, err := url.Parse(r.URL)
		if err != nil || !p.origins[u.Host] && !slices.Contains([]string{"about", "blob", "data"}, u.Scheme) {
			p.t.Errorf("request to another server: %s", r.URL)
		}
	}
	if len(requests) == 0 {
		p.t.Error("the page has sent no requests")
	}
}

// Load says what it takes to load a page with an empty cache.
type Load struct {
	Requests   int
	Bytes      int64         // headers and compressed bodies
	FirstPaint time.Duration // until the first text or picture is visible
}

// MeasureLoad opens a page with an empty cache. It counts what arrives until an expression is true,
// such as one that checks whether the page shows its data.
func (p *Page) MeasureLoad(address, expression string) Load {
	p.t.Helper()
	must(p, command(network.ClearBrowserCache, cdp.Empty{}))
	before := len(p.Requests())
	p.Goto(address)
	p.Until(expression)
	paint := p.Until(`performance.getEntriesByName("first-contentful-paint")[0].startTime`)
	milliseconds, err := time.ParseDuration(paint + "ms")
	if err != nil {
		p.t.Fatal(err)
	}
	load := Load{FirstPaint: milliseconds}
	for _, r := range p.Requests()[before:] {
		load.Requests++
		load.Bytes += r.Bytes
	}
	return load
}
