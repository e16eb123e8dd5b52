// A horizontal bar that shows when a task waited, when each attempt ran, and how it ended.

import { h } from "../../lib/dom.js";
import { clock, date, duration, plural, sentence } from "../../lib/format.js";
import { card } from "../../lib/ui.js";

const reasons = {
  error: "failed", panic: "failed", timeout: "took too long", crash: "crashed", memory: "needed too much memory",
  pack_removed: "lost its pack",
};
// Attempts that ended without a fault of the task. Nodes also drain themselves before they stop.
const interruptions = {
  worker_lost: (node) => `node ${node} was lost`,
  drain: (node) => `node ${node} was drained or stopped`,
  cut_off: (node) => `node ${node} lost contact with the cluster`,
  restored: () => "the cluster was restored from a backup",
};
const keptAttempts = 20;
const outcomes = { SUCCESS: "succeeded", REVOKED: "was cancelled", STARTED: "still runs" };
const colours = { SUCCESS: "success", STARTED: "running", REVOKED: "muted" };

// endInWords says how an attempt ended: "Attempt 1 was interrupted: node c was lost."
export function endInWords(attempt) {
  const { how, message } = ending(attempt);
  return sentence(`Attempt ${attempt.attempt} ${how}` + (message ? ": " + message : ""));
}

function ending({ reason, node, message }) {
  if (reason === "again") return { how: "asked to run again", message, colour: "running" };
  const interruption = interruptions[reason]?.(node);
  return interruption ? { how: "was interrupted", message: message || interruption, colour: "muted" }
    : { how: reasons[reason] || "failed", message, colour: "failure" };
}

// attempts returns all attempts of a task, oldest first.
function attempts(task) {
  const list = (task.attempts || []).map((a) => ({
    number: a.attempt, node: a.node, start: at(a.started_at), end: at(a.ended_at), ...ending(a),
  }));
  const start = at(task.assigned_at || task.started_at);
  if (start && task.attempt > (list.at(-1)?.number || 0)) {
    const last = { number: task.attempt, node: task.node, start, end: at(task.finished_at) || Date.now() };
    list.push(task.status in outcomes ? { ...last, how: outcomes[task.status], colour: colours[task.status] }
      : { ...last, ...ending({ ...task, message: task.error?.message }), colour: "failure" });
  }
  return list;
}

const at = (time) => (time ? Date.parse(time) : 0);
const seconds = (part) => Math.max(0, part.end - part.start) / 1000;

export function timeline(task) {
  const tried = attempts(task);
  const created = at(task.created_at);
  const end = at(task.finished_at) || Date.now();
  const parts = [];
  // A task keeps only its last attempts. What happened before them is not known.
  const isCut = task.attempts?.length >= keptAttempts && tried[0].number > 1;
  const begin = isCut ? tried[0].start : created;
  let last = begin;
  for (const attempt of tried) {
    parts.push({ start: last, end: attempt.start }, attempt);
    last = attempt.end;
  }
  if (!task.finished_at && task.status !== "STARTED") parts.push({ start: last, end });
  const waited = parts.filter((p) => !p.number).reduce((sum, p) => sum + seconds(p), 0);
  const ran = tried.reduce((sum, a) => sum + seconds(a), 0);
  const summary = `Waited ${duration(waited)}` + (tried.length ? `, ran ${duration(ran)}` : "") +
    (isCut ? ` in the last ${tried.length} of ${plural(task.attempt, "attempt")}`
      : tried.length > 1 ? ` in ${plural(tried.length, "attempt")}` : "");
  const inWords = parts.filter((p) => p.number || seconds(p) >= 1).map(describe).join("; ");
  return card("Timeline", { actions: h("span", { class: "muted" }, summary) },
    h("div", {},
      h("div", { class: "timeline", role: "img", "aria-label": inWords },
        parts.map((part, i) => h("span", {
          key: i, title: describe(part), class: part.number ? "attempt" : "",
          style: { "flex-grow": String(part.end - part.start), "--colour": `var(--${part.colour || "line"})` },
        }))),
      h("div", { class: "times muted" }, h("span", { title: date(begin) }, clock(begin)),
        h("span", {}, task.finished_at ? clock(end) : "now"))),
    tried.length > 1 && attemptTable(tried, isCut));
}

function describe(part) {
  const time = duration(seconds(part));
  if (!part.number) return `Waited ${time}`;
  return `Attempt ${part.number} on ${part.node} ${part.how} after ${time}` + (part.message ? ": " + part.message : "");
}

const attemptTable = (tried, isCut) => h("details", {}, h("summary", {}, isCut ? "The last attempts" : "All attempts"),
  h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, ["Attempt", "Node", "Started", "Took", "Outcome"].map((name) => h("th", {}, name)))),
    h("tbody", {}, tried.toReversed().map((a) => h("tr", { key: a.number },
      h("td", {}, a.number), h("td", {}, a.node), h("td", {}, clock(a.start)), h("td", {}, duration(seconds(a))),
      h("td", {}, a.how, a.message && h("span", { class: "muted" }, ": ", a.message))))))));
