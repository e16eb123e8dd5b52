package browser

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/page"
)

// Goto opens a page and waits until it has loaded.
func (p *Page) Goto(address string) {
	p.t.Helper()
	if u, err := url.Parse(address); err == nil {
		p.origins[u.Host] = true
	}
	// chromedp.Navigate waits for a load event, which does not come if only the fragment changes.
	navigate := command(page.Navigate, page.NavigateParams{URL: address})
	shown := must(p, navigate)
	for shown.ErrorText == networkChanged {
		shown = must(p, navigate)
	}
	if shown.ErrorText != "" {
		p.t.Fatalf("open %s: %s", address, shown.ErrorText)
	}
	p.Until(`document.readyState === "complete"`)
}

// Eval runs JavaScript and returns its value: strings as they are, others as JSON. It waits for
// promises.
func (p *Page) Eval(script string) string {
	p.t.Helper()
	text, err := p.evaluate(script)
	if err != nil {
		p.t.Fatalf("%s: %v", script, err)
	}
	return text
}

// Until waits until a JavaScript expression is true, and returns its value as a string. An
// expression that throws counts as false.
func (p *Page) Until(expression string) string {
	p.t.Helper()
	// Some changes, such as those of a field's value, cause no event. The interval finds them.
	script := fmt.Sprintf(`new Promise((done) => {
		const end = (v) => { observer.disconnect(); clearInterval(interval); clearTimeout(timeout); done(v) };
		const look = () => { let v; try { v = %s } catch { v = false } if (v) end("true " + v) };
		const observer = new MutationObserver(look);
		const interval = setInterval(look, 100);
		const timeout = setTimeout(() => end("false " + document.body?.innerText.slice(0, 2000)), %d);
		observer.observe(document, { subtree: true, childList: true, attributes: true, characterData: true });
		look();
	})`, expression, patience.Milliseconds())
	for deadline := time.Now().Add(patience); ; {
		answer, err := p.evaluate(script)
		if v, ok := strings.CutPrefix(answer, "true "); ok && err == nil {
			return v
		}
		if err == nil {
			p.t.Fatalf("still not true: %s\nThe page shows: %s", expression, answer[len("false "):])
		}
		// The promise is lost when the browser opens another page. Look there, too.
		if time.Now().After(deadline) || p.ctx.Err() != nil {
			p.t.Fatalf("%s: %v", expression, err)
		}
	}
}

// Viewport sets the size of the window in CSS pixels. Mobile pages have a touch screen, and zoom
// out if they have no <meta name="viewport">.
func (p *Page) Viewport(width, height int, mobile bool) {
	p.t.Helper()
	w, h := int64(width), int64(height)
	p.viewport = emulation.SetDeviceMetricsOverrideParams{
		Width: w, Height: h, ScreenWidth: w, ScreenHeight: h, DeviceScaleFactor: 1, Mobile: mobile,
	}
	must(p, command(emulation.SetDeviceMetricsOverride, p.viewport))
	must(p, command(emulation.SetTouchEmulationEnabled, emulation.SetTouchEmulationEnabledParams{Enabled: mobile}))
}

// ColorScheme sets which colors the user prefers, "light" or "dark". The new colors show at once,
// without transitions.
func (p *Page) ColorScheme(scheme string) {
	p.t.Helper()
	must(p, command(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{
		{Name: "prefers-color-scheme", Value: scheme}, {Name: "prefers-reduced-motion", Value: "reduce"},
	}}))
}

// maxPicture is the largest height of a picture in pixels. Pages with long lists can be much
// higher.
const maxPicture = 3000

// Screenshot writes a picture of the page to name.png, in the folder PYTASKS_TEST_SCREENSHOTS
// or, without that, in build/screenshots of this module.
func (p *Page) Screenshot(name string) {
	p.t.Helper()
	must(p, command(emulation.SetScrollbarsHidden, emulation.SetScrollbarsHiddenParams{Hidden: true}))
	defer must(p, command(emulation.SetScrollbarsHidden, emulation.SetScrollbarsHiddenParams{}))
	content := must(p, command(page.GetLayoutMetrics, cdp.Empty{})).CSSContentSize
	height := max(min(int64(content.Height), maxPicture), p.viewport.Height)
	if tall := p.viewport; tall.Height > 0 { // elements fixed to the bottom of the window belong at the bottom of the picture
		tall.Height = height
		must(p, command(emulation.SetDeviceMetricsOverride, tall))
		defer must(p, command(emulation.SetDeviceMetricsOverride, p.viewport))
	}
	png := must(p, command(page.CaptureScreenshot, page.CaptureScreenshotParams{
		CaptureBeyondViewport: new(true), Clip: &page.Viewport{Width: content.Width, Height: float64(height), Scale: 1},
	})).Data
	file := filepath.Join(p.screenshotFolder(), name+".png")
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(file, png, 0o644); err != nil {
		p.t.Fatal(err)
	}
}

func (p *Page) screenshotFolder() string {
	p.t.Helper()
	if folder := os.Getenv("PYTASKS_TEST_SCREENSHOTS"); folder != "" {
		return folder
	}
	folder, err := os.Getwd()
	if err != nil {
		p.t.Fatal(err)
	}
	for {
		if _, err := os.Stat(filepath.Join(folder, "go.mod")); err == nil {
			return filepath.Join(folder, "build", "screenshots")
		}
		if folder == filepath.Dir(folder) {
			p.t.Fatal("the test does not run in a Go module; set PYTASKS_TEST_SCREENSHOTS")
		}
		folder = filepath.Dir(folder)
	}
}
