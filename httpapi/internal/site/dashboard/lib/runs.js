// Parts of the pages that show runs, and what their tasks have used.

import { anonymous, queryText } from "./api.js";
import { h } from "./dom.js";
import { count, duration, plural } from "./format.js";
import { badge, time } from "./ui.js";

export const runAddress = (name, owner) => "#runs/" + encodeURIComponent(name) + queryText({ owner: owner || anonymous });

export const runBadge = ({ status, waiting }) => badge({ RUNNING: waiting ? "PENDING" : "STARTED", CANCELLED: "REVOKED" }[status] || status);

// phases are the parts of a task's time, in their order. Each has a colour --phase-NAME in style.css.
export const phases = ["waiting", "environment", "importing", "transfer", "computing"];

// legendEntry explains a colour or a mark.
export const legendEntry = (name, value) => h("span", { key: name, class: "legend-entry phase-" + name },
  name, value && [" ", h("strong", {}, value)]);

// phaseTimes lists the phases that have taken time.
export const phaseTimes = (seconds) => h("div", { class: "legend" },
  phases.filter((name) => seconds[name] > 0).map((name) => legendEntry(name, duration(seconds[name]))));

// progressBar shows the calls of a run. Without a total, it shows those that the program has sent so far.
export function progressBar({ total, done, failed, cancelled, running, waiting }) {
  const all = Math.max(total || 0, done + failed + cancelled + running + waiting, 1);
  const percent = Math.floor(100 * (done + failed) / all);
  return h("div", { class: "bar calls", role: "progressbar", "aria-label": "Progress", "aria-valuenow": percent },
    Object.entries({ done, failed, running }).map(([name, n]) =>
      n > 0 && h("div", { key: name, class: name, style: { width: 100 * n / all + "%" } })));
}

export const doneInWords = ({ done, total }) =>
  (total ? `${count(done)} of ${plural(total, "call")}` : plural(done, "call")) + " done";

// runTable lists runs. className is for a table at the top of a card.
export const runTable = (runs, className = "") => h("div", { class: "table run-list " + className }, h("table", {},
  h("thead", {}, h("tr", {}, h("th", { class: "wide" }, "Status"), h("th", {}, "Run"), h("th", {}, "Progress"),
    h("th", { class: "wide" }, "Owner"), h("th", { class: "wide" }, "Started"), h("th", { class: "number wide" }, "Time"))),
  h("tbody", {}, runs.map(row))));

const row = (run) => h("tr", { key: run.owner + "/" + run.name },
  h("td", { class: "wide" }, runBadge(run)),
  h("td", { class: "breakable" }, h("a", { href: runAddress(run.name, run.owner) }, run.name),
    h("div", { class: "hint wide" }, run.command?.slice(0, 100) || run.types.join(", ")), h("div", { class: "phone-only" }, runBadge(run))),
  h("td", {}, progressBar(run.calls), h("div", { class: "hint" }, (run.command && run.pending_reason) || doneInWords(run.calls),
    run.calls.running > 0 && `, ${count(run.calls.running)} running`,
    run.calls.failed > 0 && [", ", h("span", { class: "failed" }, count(run.calls.failed), " failed")])),
  h("td", { class: "wide breakable" }, run.owner || "–"),
  h("td", { class: "wide nowrap" }, time(run.started_at)),
  h("td", { class: "number wide" }, duration(run.seconds),
    run.seconds_left > 0 && h("div", { class: "hint" }, duration(Math.ceil(run.seconds_left)), " left")));
