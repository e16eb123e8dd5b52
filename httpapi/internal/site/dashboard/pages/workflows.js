// The workflows, newest first.

import { get, queryText } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { duration, plural } from "../lib/format.js";
import { badge, code, statusWord, time } from "../lib/ui.js";

const statuses = ["", "STARTED", "FAILURE", "SUCCESS", "REVOKED"];
const pageSize = 50;

export async function show(page) {
  const view = { page, pages: 1 };
  await page.live(async (consistency) => {
    const workflows = [];
    let cursor;
    for (let i = 0; i < view.pages; i++) {
      const answer = await get("workflows", {
        status: page.query.get("status"), name: page.query.get("name"), limit: pageSize, cursor, consistency,
      }, { signal: page.signal });
      workflows.push(...answer.workflows);
      cursor = answer.next_cursor;
      if (!cursor) break;
    }
    draw(view, workflows, cursor);
  });
}

function draw(view, workflows, more) {
  const { page } = view;
  const status = page.query.get("status") || "";
  const name = page.query.get("name");
  page.render("Workflows",
    h("div", { class: "heading" }, h("h1", {}, "Workflows")),
    h("nav", { class: "choices", "aria-label": "Status" }, statuses.map((s) =>
      h("a", { key: s, href: "#workflows" + queryText({ status: s, name }), "aria-current": s === status ? "true" : null },
        s ? statusWord(s) : "All"))),
    name && h("p", { class: "breakable" }, `Only workflows with the name ${name}. `,
      h("a", { href: "#workflows" + queryText({ status }) }, "Show all")),
    workflows.length ? table(workflows)
      : status || name ? h("div", { class: "card empty" }, h("p", {}, "No workflow matches.")) : empty(),
    more && h("button", { class: "show-more", onclick: () => { view.pages++; page.refresh("stale"); } }, "Show more"));
}

const table = (workflows) => h("section", { class: "card", "aria-label": "Workflows" },
  h("div", { class: "table first" }, h("table", {},
    h("thead", {}, h("tr", {}, h("th", {}, "Status"), h("th", {}, "Workflow"), h("th", { class: "wide" }, "Owner"),
      h("th", {}, "Started"), h("th", { class: "number wide" }, "Time"))),
    h("tbody", {}, workflows.map(row)))));

const row = (w) => h("tr", { key: w.id },
  h("td", {}, badge(w.status)),
  h("td", { class: "breakable" }, h("a", { href: "#workflow/" + w.id }, w.name || w.id),
    h("div", { class: "muted" }, plural(w.step_count, "step"),
      w.reruns > 0 && `, run again ${w.reruns === 1 ? "once" : w.reruns + " times"}`)),
  h("td", { class: "wide" }, w.owner || "–"),
  h("td", {}, time(w.created_at)),
  h("td", { class: "number wide" }, w.reruns ? "–" : duration(seconds(w))));

const seconds = ({ created_at: start, finished_at: end }) => ((end ? new Date(end) : Date.now()) - new Date(start)) / 1000;

const empty = () => h("div", { class: "card" },
  h("p", {}, "There are no workflows yet. A workflow is several tasks that use each other's results. In Python:"),
  code(`from pytasks import task, workflow

@task
def orders(day: str) -> list:
    return [20, 30]

@task
def charge(amount: float) -> float:
    return amount * 1.19

@task
def report(paid: list) -> float:
    return sum(paid)

if __name__ == "__main__":
    with workflow("nightly"):
        paid = charge.map(orders.submit("today"))
        total = report.submit(paid)
    print(total.result())`));
