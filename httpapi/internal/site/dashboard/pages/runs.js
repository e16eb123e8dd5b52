// The runs, and what each user's tasks have used. #runs/NAME is one run. (#run is the form that starts a task.)

import { get, queryText } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration } from "../lib/format.js";
import { runTable } from "../lib/runs.js";
import { card, time } from "../lib/ui.js";
import { showRun } from "./runs/one.js";

const statuses = {
  "": "All", RUNNING: "Running", WAITING: "Waiting", FAILURE: "Failed", SUCCESS: "Succeeded", STOPPED: "Stopped", CANCELLED: "Cancelled",
};
const firstLimit = 20, maxLimit = 1000; // runs

export async function show(page) {
  if (page.path[0]) return showRun(page);
  const { signal, query } = page;
  const view = { page, limit: firstLimit, status: query.get("status") || "", owner: query.get("owner") };
  await page.live(async (consistency) => {
    const { status, owner, limit } = view;
    const [runs, { users }] = await Promise.all([
      get("runs", { status, owner, limit, consistency }, { signal }), get("usage", { consistency }, { signal }),
    ]);
    draw(view, runs, users);
  });
}

function draw(view, { items, more }, users) {
  const { page, status, owner } = view;
  const showMore = () => {
    view.limit = Math.min(5 * view.limit, maxLimit);
    page.refresh("stale").catch(() => {}); // page.live tries again
  };
  page.render("Runs",
    h("div", { class: "heading" }, h("h1", {}, "Runs")),
    h("nav", { class: "choices", "aria-label": "Status" }, Object.entries(statuses).map(([s, text]) =>
      h("a", { key: s, href: "#runs" + queryText({ status: s, owner }), "aria-current": s === status ? "true" : null }, text))),
    owner && h("p", { class: "breakable" }, `Only runs of ${owner}. `, h("a", { href: "#runs" + queryText({ status }) }, "Show all")),
    items.length ? h("section", { class: "card", "aria-label": "Runs" }, runTable(items, "first"))
      : h("div", { class: "card empty" }, status || owner ? h("p", {}, "No run matches.") : noRuns()),
    more && view.limit < maxLimit && h("button", { class: "show-more", onclick: showMore }, "Show more"),
    users.length > 0 && usage(users));
}

const noRuns = () => [
  h("p", {}, "There are no runs yet."),
  h("p", {}, "A run is the calls of one program: a map, an Executor, a Pool, joblib or ", h("code", {}, "pytasks exec"), "."),
];

const usage = (users) => card("Usage by user", { actions: h("span", { class: "muted" }, "All tasks, also those without a run") },
  h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, h("th", {}, "User"), h("th", { class: "wide" }, "Since"), h("th", { class: "number" }, "Tasks"),
      h("th", { class: "number wide" }, "Computing"), h("th", { class: "number" }, "CPU time"),
      h("th", { class: "number" }, "Peak memory"))),
    h("tbody", {}, users.map(({ owner, since, tasks, usage: used }) => h("tr", { key: owner || "" },
      h("td", { class: "breakable" }, owner ? h("a", { href: "#runs" + queryText({ owner }) }, owner) : "Anonymous"),
      h("td", { class: "wide" }, time(since)),
      h("td", { class: "number" }, count(tasks)),
      h("td", { class: "number wide" }, duration(used.phases.computing)),
      h("td", { class: "number" }, used.cpu_seconds ? duration(used.cpu_seconds) : "–"),
      h("td", { class: "number" }, used.peak_memory ? bytes(used.peak_memory) : "–")))))));
