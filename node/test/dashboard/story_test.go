package dashboard

import (
	"fmt"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestStory does the everyday work of a user: submit, follow, cancel, repair and retry tasks.
func TestStory(t *testing.T) {
	harness.NeedPython(t)
	u := newUser(t)
	ps := startCluster(t, []string{"etl", "sim"}, []string{"--cpus", "2"}, []string{"--cpus", "2"}, []string{"--cpus", "2"})
	for day := 1; day <= 3; day++ {
		ps[0].RunTask("etl.main.load_orders", fmt.Sprintf(`{"day":"2026-01-0%d","region":"au"}`, day))
	}

	// A link from a colleague shows the sign-in page first.
	u.Goto(ps[1].URL + "/#run")
	u.signIn(config.FirstUser, "wrong")
	u.sees("The name or the password is wrong.")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("Run a task", "sim.main.simulate")

	runWithForm(u)
	followAndCancel(u)
	repairFailed(u)
	installPack(u)
	retryAll(u)
	drainNode(u)

	u.ClickNamed("link", config.FirstUser)
	u.ClickNamed("button", "Sign out")
	u.sees("Sign in")
	u.Until(`!document.querySelector(".health")`)
	u.Goto(ps[1].URL + "/#nodes")
	u.sees("Sign in", "Password")
}

// runWithForm runs a task with the form. The first try has a mistake, which the form must explain.
func runWithForm(u user) {
	u.FillNamed("searchbox", "Search tasks", "orders")
	u.Press("Enter")
	u.FillNamed("textbox", "day", "2026-02-01")
	u.FillNamed("textbox", "limit", "many")
	u.ClickNamed("button", "Run")
	u.sees("Write a whole number")
	u.Until(`document.activeElement.getAttribute("aria-invalid") === "true"`) // the click was not lost
	u.FillNamed("textbox", "limit", "1000")
	u.ClickNamed("button", "Run")
	u.sees("Succeeded", "orders 1000")
}

// followAndCancel starts a long task, reads its output while it runs, and cancels it.
func followAndCancel(u user) {
	u.ClickNamed("link", "All tasks")
	u.FillNamed("searchbox", "Search tasks", "simulate")
	u.Press("Enter")
	u.FillNamed("textbox", "seed", "7")
	u.FillNamed("textbox", "steps", "100000")
	u.FillNamed("textbox", "pause", "0.1")
	u.ClickNamed("button", "Run")
	u.ClickNamed("link", "Open task")
	u.sees("Running", "day 3:", "day 30:")
	u.ClickNamed("button", "Cancel")
	u.ClickNamed("button", "Cancel the task")
	u.sees("This task was cancelled.")
}

// repairFailed finds a failed task, reads why it failed, and runs it again with a valid argument.
func repairFailed(u user) {
	u.ClickNamed("link", "Tasks")
	u.ClickNamed("link", "Failed")
	u.FillNamed("combobox", "Task type", "etl.main.load_orders")
	u.Press("Enter")
	// The causes arrive on their own, and push the list away from below the mouse.
	u.Until(`location.hash.includes("load_orders") && !!document.querySelector(".causes") && !document.querySelector("main [aria-busy]")`)
	u.Click("main tr:has(.badge.failure) a") // the list may still have tasks that succeeded
	u.sees("ValueError: unknown region 'au', want one of eu, us, asia", "in count_orders")
	u.ClickNamed("link", "Edit and run")
	u.FillNamed("textbox", "region", "asia")
	u.ClickNamed("button", "Run")
	u.sees("Succeeded", "orders 61377")
}

func installPack(u user) {
	u.ClickNamed("link", "Packs")
	u.sees("Install a pack")
	u.Drop("main", "testdata/reports")
	u.ClickNamed("link", "Run reports.main.sales")
	u.FillNamed("textbox", "month", "January")
	u.ClickNamed("button", "Run")
	u.sees("Succeeded", "Sales of January: 1204 orders")
}

// retryAll retries the failed tasks, but not the cancelled one.
func retryAll(u user) {
	u.ClickNamed("link", "Tasks")
	u.ClickNamed("link", "Failed")
	u.ClickNamed("button", "Retry all")
	u.sees("They run on the current release of etl")
	u.ClickNamed("button", "Retry 3 tasks")
	u.sees("3 of 3 retried.")
	u.ClickNamed("button", "Close")
}

// drainNode drains a node, with two minutes for its running tasks, and then lets it take tasks again.
func drainNode(u user) {
	u.ClickNamed("link", "Nodes")
	u.ClickNamed("button", "Drain")
	u.sees("Running tasks have some time to finish.")
	u.Fill("[name=timeout]", "2m")
	u.Press("Enter")
	u.sees("is draining.")
	u.ClickNamed("button", "Resume")
	u.sees("is resumed.")
}
