package dashboard

import (
	"fmt"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestLostNodes kills the leader, and then the node that serves the page. The page keeps working,
// and the user never has to reload it.
func TestLostNodes(t *testing.T) {
	u := newUser(t)
	ps := startCluster(t, nil, nil, nil, nil)
	leader := ps.Leader()
	own, other := ps.Without(leader)[0], ps.Without(leader)[1]
	seesNewTask := func(value string) {
		t.Helper()
		other.Submit(fmt.Sprintf(`{"type":"test.main.echo","args":{"value":%q}}`, value))
		u.sees(value)
	}

	u.Goto(own.URL + "/#tasks")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("There are no tasks yet.")
	u.Click("h1") // the list stands still while the mouse is over it
	u.Eval(`window.since = "the beginning"`)
	seesNewTask("all is well")

	leader.Kill()
	seesNewTask("the leader is gone")
	u.ClickNamed("link", "Submit")
	u.FillNamed("searchbox", "Search tasks", "echo")
	u.Press("Enter")
	u.FillNamed("textbox", "value", "still here")
	u.ClickNamed("button", "Run")
	u.sees("Succeeded")

	leader.Start()
	leader.WaitReady()
	u.ClickNamed("link", "Tasks")
	own.Kill()
	u.sees("Node "+own.Name+" does not answer. You see data from", "Open this page on", other.Name, "Unknown")
	u.ClickNamed("link", "Nodes") // the browser has not loaded this page yet
	u.sees("This page cannot be shown")
	own.Start()
	u.sees("Free disk")
	u.Until(`!document.body.innerText.includes("does not answer")`)
	u.ClickNamed("link", "Tasks")
	seesNewTask("everybody is back")

	if since := u.Eval(`window.since`); since != "the beginning" {
		t.Error("the page was loaded again")
	}
}

// TestStoppedNode: while one of three nodes is stopped, the dashboard warns that the cluster stops if a
// user stops a second one.
func TestStoppedNode(t *testing.T) {
	u := newUser(t)
	ps := startCluster(t, nil, nil, nil, nil)
	u.Goto(ps[0].URL + "/#nodes")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("Any one node can fail.", "Healthy")

	ps[2].Stop()
	u.sees("1 warning", "No more nodes can fail until you start node "+ps[2].Name, "Stopped")
	u.ClickNamed("button", "Drain")
	u.sees("If you stop " + ps[0].Name + " then, the cluster stops, too. Start " + ps[2].Name + " first.")
	u.ClickNamed("button", "Drain "+ps[0].Name)
	u.sees("Node " + ps[0].Name + " is drained, but do not stop it")
	u.CheckConsoleAndRequests()
}

// TestLostFiles: the dashboard reloads itself if the browser could not load one of its files.
func TestLostFiles(t *testing.T) {
	u := newUser(t)
	ps := startCluster(t, nil, nil)
	for _, file := range []string{"main.js", "dom.js", "style.css"} {
		u.Block("*/" + file)
		u.Goto("about:blank")
		u.Goto(ps[0].URL + "/")
		u.Until(`performance.getEntriesByType("navigation")[0].type === "reload"`)
		u.Block()
		u.sees("Sign in")
		u.Until(`getComputedStyle(document.querySelector("header")).display === "flex"`)
	}
}

// TestSickNode: the overview names a node that fails what the other finishes, and its error stays text.
func TestSickNode(t *testing.T) {
	u := newUser(t)
	ps := startCluster(t, nil, nil, nil)
	sick := ps[1].Name
	ps[0].CLI("pack", "install", harness.WriteFolder(t, "shop", "main.py", fmt.Sprintf(`import os, time
from pytasks import task

@task
def query():
    if os.environ["PYTASKS_NODE"] == %q:
        raise ConnectionError("no <b>route</b>")
    time.sleep(0.5)
`, sick)))
	ps.WaitPackReady("shop", 2)
	ps.SubmitAll(harness.Repeat(`{"type":"shop.main.query","args":{}}`, 200), 4)
	u.Goto(ps[0].URL + "/")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("Node "+sick+" has failed", "which other nodes finish: ConnectionError: no <b>route</b>.")
	u.Goto(ps[0].URL + "/#nodes/" + sick)
	u.sees("Fails", "shop.main.query of admin: ConnectionError: no <b>route</b>")
	u.Goto(ps[0].URL + "/#tasks?status=FAILURE")
	u.sees("shop.main.query, all on node " + sick)
	u.CheckConsoleAndRequests()
}
