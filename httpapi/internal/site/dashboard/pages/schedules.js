// The schedules: what runs when, and whether it worked the last time.

import { get, post, remove } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { readable } from "../lib/exact.js";
import { date } from "../lib/format.js";
import { print } from "../lib/json.js";
import { badge, card, code, confirm, errorNotice, facts, notice, signInTo, time } from "../lib/ui.js";
import { edit } from "./schedules/form.js";

// The address #schedules/NAME shows one schedule.
export const show = (page) => page.live(async (consistency) => {
  const { signal, path: [name] } = page;
  if (name) drawOne(page, await get("schedules/" + encodeURIComponent(name), { consistency }, { signal, exact: true }));
  else drawAll(page, (await get("schedules", { consistency }, { signal, exact: true })).schedules);
});

// mayChange reports whether the user may change a schedule. Users change their own, and those of packs belong
// to the code of the pack.
const mayChange = ({ can, who }, { owner }) => can.cancel || (owner ? owner === who.user : can.submit);

function drawAll(page, schedules) {
  const add = () => edit(page, null, schedules.map((s) => s.name));
  page.render("Schedules",
    h("div", { class: "heading" }, h("h1", {}, "Schedules"),
      page.can.submit ? h("button", { class: "primary", onclick: add }, "Add a schedule") : signInTo(page, "add schedules")),
    !schedules.length ? empty(page)
      : h("section", { class: "card", "aria-label": "Schedules" }, h("div", { class: "table first" }, h("table", {},
        h("thead", {}, h("tr", {}, h("th", {}, "Schedule"), h("th", { class: "wide" }, "When"), h("th", {}, "Next firing"),
          h("th", {}, "Last firing"))),
        h("tbody", {}, schedules.map(row))))));
}

const row = (s) => h("tr", { key: s.name },
  h("td", { class: "breakable" }, h("a", { href: "#schedules/" + encodeURIComponent(s.name) }, s.name),
    target(s) !== s.name && h("div", { class: "muted" }, target(s))),
  h("td", { class: "wide" }, when(s)),
  h("td", {}, nextRun(s)),
  h("td", {}, s.last_runs[0] ? outcome(s.last_runs[0]) : "–", s.problem && h("div", { class: "error-text" }, s.problem)));

const target = (s) => s.task?.type || (s.workflow.name ? `Workflow ${s.workflow.name}` : "A workflow");

const when = ({ cron, at, timezone }) => (cron
  ? [h("code", {}, cron), " ", !cron.startsWith("@every") && h("span", { class: "muted" }, timezone)]
  : ["Once, ", date(at)]);

const nextRun = (s) => (s.paused ? "Paused" : s.next_runs[0] ? time(s.next_runs[0]) : "–");

const reasons = { missed: "Missed", overlap: "Skipped", error: "Not started" };
const reasonTexts = { missed: "The cluster was down.", overlap: "The previous firing had not finished." };

const hasStarted = (run) => run.task || run.workflow;

// outcome shows what happened at one time: the status of the task or workflow, or why there is none.
function outcome(run) {
  if (!hasStarted(run)) {
    return h("span", { class: "badge " + (run.reason === "error" ? "failure" : ""), title: run.error || reasonTexts[run.reason] },
      reasons[run.reason] || run.reason);
  }
  if (!run.status) return h("span", { class: "muted" }, "Deleted");
  return h("a", { class: "plain", href: run.task ? "#task/" + run.task : "#workflow/" + run.workflow }, badge(run.status));
}

const empty = ({ can }) => h("div", { class: "card" },
  h("p", {}, "There are no schedules yet. ", can.submit ? "Add one here, or write it above a function of a pack:"
    : "They can be part of the code of a pack:"),
  code(`@task(schedule="0 3 * * *")
def cleanup():
    …`),
  h("p", {}, "A schedule never runs twice for the same time, even if a node fails."));

function drawOne(page, s) {
  const path = "schedules/" + encodeURIComponent(s.name);
  const act = (text, done, route) => h("button", { onclick: () => page.act(done, () => post(`${path}/${route}`)) }, text);
  const runNow = () => page.act("Started.", () => post(path + "/run"));
  const removeIt = async () => {
    const content = h("p", {}, "Its running tasks continue.");
    if (!(await confirm(`Remove ${s.name}?`, "Remove the schedule", { danger: true, content }))) return;
    await page.act("Removed.", async () => {
      await remove(path);
      location.hash = "schedules";
    });
  };
  page.render(s.name,
    h("div", { class: "heading" },
      h("h1", {}, s.name, s.paused && [" ", h("span", { class: "badge" }, "Paused")]),
      mayChange(page, s) && h("div", { class: "actions" },
        h("button", { onclick: runNow }, "Run now"),
        s.paused ? act("Resume", "Resumed.", "resume") : act("Pause", "Paused.", "pause"),
        !s.pack && [
          h("button", { onclick: () => edit(page, s) }, "Edit"),
          h("button", { class: "danger", onclick: removeIt }, "Remove"),
        ])),
    s.problem && errorNotice({ message: s.problem, detail: "The schedule tries again at its next time." }),
    s.pack && notice("info", "This schedule is part of the code of the pack ", h("a", { href: "#packs/" + s.pack }, s.pack), "."),
    h("div", { class: "with-aside" },
      h("div", { class: "stack" }, lastRuns(s), s.workflow && card("Steps", {}, code(print(s.workflow.steps, "  ")))),
      h("div", { class: "stack" },
        card("Next firings", {}, s.paused || !s.next_runs.length
          ? h("p", { class: "muted" }, s.paused ? "None while it is paused." : "None.")
          : h("ul", { class: "entries" }, s.next_runs.map((t) =>
            h("li", { key: t }, date(t), " ", h("span", { class: "muted" }, time(t)))))),
        card("What it runs", {}, facts(["When", when(s)], ["Starts", target(s)], ["Owner", s.owner]),
          s.task && code(print(readable(s.task.args), "  "))))));
}

const lastRuns = ({ last_runs: runs }) => card("Last firings", {}, !runs.length ? h("p", { class: "muted" }, "It has not run yet.")
  : h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, h("th", {}, "When"), h("th", {}, "Result"))),
    h("tbody", {}, runs.map((run) => h("tr", { key: run.at + hasStarted(run) },
      h("td", {}, run.since && [time(run.since), " to "], time(run.at)),
      h("td", {}, outcome(run), !hasStarted(run) && h("div", { class: "muted" }, run.error || reasonTexts[run.reason]))))))));
