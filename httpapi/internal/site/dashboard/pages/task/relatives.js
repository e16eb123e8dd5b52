// How a task is related to others: the tasks that it has submitted, and those that it waits for.

import { get, queryText } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { count, plural } from "../../lib/format.js";
import { argsInWords } from "../../lib/tasklist.js";
import { badge, card, copyButton, isFinished } from "../../lib/ui.js";

const shownChildren = 10;
const maxPages = 5; // a node ends a page early if it has read many other tasks
const clockMargin = 60_000; // ms by which the clocks of nodes may differ

export const taskLink = (id) => h("a", { key: id, href: "#task/" + encodeURIComponent(id) }, h("code", {}, id));

// findChildren returns the newest tasks that a task has submitted. isFinal means that they cannot change any more.
export async function findChildren(task, signal) {
  const until = task.finished_at && new Date(Date.parse(task.finished_at) + clockMargin).toISOString();
  const query = { parent: task.id, until, limit: shownChildren, fields: "preview", consistency: "stale" };
  const tasks = [];
  let cursor;
  for (let i = 0; i < maxPages && tasks.length < shownChildren && (i === 0 || cursor); i++) {
    const page = await get("task", { ...query, cursor }, { signal, exact: true });
    tasks.push(...page.items);
    cursor = page.next_cursor;
  }
  const isFinal = Boolean(until) && Date.parse(until) < Date.now() && tasks.every(isFinished);
  return { tasks: tasks.slice(0, shownChildren), hasMore: Boolean(cursor) || tasks.length > shownChildren, isFinal };
}

export function children(task, { tasks, hasMore }) {
  const all = h("a", { href: "#tasks" + queryText({ parent: task.id }) }, hasMore ? "Show all" : "Show as a list");
  return (tasks.length > 0 || hasMore) && card("Tasks that it has submitted", { actions: all },
    tasks.length === 0 && h("p", { class: "muted" }, "Too many tasks came after this one to search them here."),
    h("ul", { class: "entries" }, tasks.map((t) => h("li", { key: t.id },
      badge(t.status), " ", h("a", { href: "#task/" + encodeURIComponent(t.id) }, t.type), " ",
      h("span", { class: "muted mono" }, t.type === task.on_abort ? "on abort" : argsInWords(t))))));
}

// taskLinks lists the first of so many tasks.
export function taskLinks(ids, total) {
  if (!ids || ids.length === 1) return ids && taskLink(ids[0]);
  return h("details", {}, h("summary", {}, plural(total, "task")),
    h("ul", { class: "entries" }, ids.map((id) => h("li", { key: id }, taskLink(id))),
      total > ids.length && h("li", { class: "muted" }, `and ${count(total - ids.length)} more`)));
}

// trace shows the id by which tracing systems find the trace of a task.
export function trace({ traceparent }) {
  const id = traceparent?.split("-")[1];
  return id && [h("code", {}, id), " ", copyButton(id, "Copy trace id")];
}
