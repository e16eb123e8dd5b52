package browser

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"pytasks/node/test/tiers"
)

// patience is how long to wait for the page. Tests wait that long only when they fail.
const patience = time.Minute

// Page is a page in a Chromium process of its own. Only the goroutine of the test may call its methods.
type Page struct {
	t        testing.TB
	ctx      context.Context                          // chromedp's handle of the page; it ends when the browser stops
	viewport emulation.SetDeviceMetricsOverrideParams // zero until Viewport is called
	origins  map[string]bool                          // servers whose pages the test has opened, such as "127.0.0.1:80"

	mu       sync.Mutex
	messages []string // errors and warnings in the console, and policy violations
	requests []*Request
	byID     map[network.RequestID]*Request // the latest request with each id
}

// debianPackage is Debian's package of headless Chromium. It needs 100 MB, and about ten seconds to
// install.
const debianPackage = "chromium-headless-shell"

// find returns the path of a browser. If there is none, it installs one if the test runs as root, and
// skips the test otherwise.
func find(t testing.TB) string {
	t.Helper()
	tiers.LeaveToCI(t)
	for _, name := range []string{debianPackage, "chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	if os.Geteuid() != 0 {
		t.Skip("no Chromium on the PATH, and only root may install one")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	if out, err := exec.CommandContext(ctx, "apt-get", "install", "-y", "--no-install-recommends", debianPackage).CombinedOutput(); err != nil {
		t.Skipf("no Chromium on the PATH, and apt-get install %s says: %v: %s", debianPackage, err, out)
	}
	path, err := exec.LookPath(debianPackage)
	if err != nil {
		t.Skipf("%s is installed, and not on the PATH: %v", debianPackage, err)
	}
	return path
}

// Open starts a browser with an empty page, and stops it at the end of the test. In short mode, and
// if there is no browser, it skips the test.
func Open(t testing.TB) *Page {
	t.Helper()
	var output bytes.Buffer
	// chromedp's default options would hide the scrollbars and allow pop-ups, unlike a user's browser.
	options := []chromedp.ExecAllocatorOption{chromedp.ExecPath(find(t)), chromedp.CombinedOutput(&output)}
	for _, flag := range []string{
		"headless", "no-sandbox", "disable-gpu", "disable-dev-shm-usage", "no-first-run", "no-proxy-server",
		"disable-background-networking", "disable-component-update",
	} {
		options = append(options, chromedp.Flag(flag, true))
	}
	ctx, stop := chromedp.NewExecAllocator(context.Background(), options...) // cleanups may still use the page
	ctx, _ = chromedp.NewContext(ctx, chromedp.WithLogf(t.Logf))
	t.Cleanup(func() {
		stop()
		if t.Failed() {
			t.Logf("the browser said: %.2000s", output.Bytes())
		}
	})
	p := &Page{t: t, ctx: ctx, byID: map[network.RequestID]*Request{}, origins: map[string]bool{}}
	if err := chromedp.Listen(ctx, p.noteEvent); err != nil {
		t.Fatal(err)
	}
	must(p, command(accessibility.Enable, cdp.Empty{}))
	// Without this, the page believes that its window is in the background, and shows no focus.
	must(p, command(emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}))
	return p
}
