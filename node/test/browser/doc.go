// Package browser lets tests use web pages in a real Chromium, as a user does:
//
//	p := browser.Open(t)
//	p.Goto(server.URL)
//	p.Fill("#name", "ann")
//	p.ClickNamed("button", "Run")
//	p.Until(`document.querySelector(".state").innerText === "done"`)
//	p.CheckAccessibility()
//	p.CheckConsoleAndRequests()
//
// Clicks and keys are real input events, so a test fails if a user could not reach an element
// either. All methods wait for what they need, and end the test if it does not happen. The
// package drives the browser with chromedp.
package browser
