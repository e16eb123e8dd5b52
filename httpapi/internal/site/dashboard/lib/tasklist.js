// A long list of tasks, newest first. It loads parts of 100 tasks as the user scrolls. Only the parts near the
// window are in the document, so that scrolling stays smooth with 100,000 tasks.
//
// New tasks appear at the top by themselves. But rows must not move while the user points at the list or has
// scrolled down. Then a button shows the new tasks.

import { get } from "./api.js";
import { listedArgs, loadPreviews, mayBeCall } from "./calls.js";
import { withoutMessage } from "./celery.js";
import { h } from "./dom.js";
import { count, duration, plural } from "./format.js";
import { parse, print } from "./json.js";
import { badge, time } from "./ui.js";

const partSize = 100;

export class TaskList {
  // query has the filters. changed is called when the list must be shown again.
  constructor(query, signal, changed) {
    this.query = { ...query, limit: partSize, fields: "preview,retried_as", consistency: "stale" };
    this.signal = signal;
    this.changed = changed;
    this.parts = []; // { cursor, tasks, next, near, height }
    this.newest = null; // the first part as it is now, if it has tasks that are not shown yet
    this.still = false; // the user points at the list, so rows must not move
    this.observer = new IntersectionObserver((entries) => this.#scrolled(entries), { rootMargin: "1500px 0px" });
    this.previews = new Map(); // see previewsOf in calls.js, by previewKey
    this.rowObserver = new IntersectionObserver((entries) => this.#rowsSeen(entries));
    signal.addEventListener("abort", () => [this.observer, this.rowObserver].forEach((o) => o.disconnect()));
  }

  async #load(cursor) {
    const { items, next_cursor } = await get("task", { ...this.query, cursor }, { signal: this.signal, exact: true });
    return { cursor, tasks: items, next: next_cursor, near: true };
  }

  // refresh loads the parts near the window again.
  async refresh() {
    if (!this.parts.length) this.parts = [await this.#load()];
    else for (const part of this.parts.filter((p) => p.near)) this.#update(part, await this.#load(part.cursor));
    if (this.endIsNear) await this.#loadNext();
    const listed = new Set(this.parts.flatMap((part) => part.tasks.map(previewKey)));
    for (const key of this.previews.keys()) if (!listed.has(key)) this.previews.delete(key);
  }

  // #rowsSeen loads the previews that a list lacks. Each needs a request, so only rows in the window get them.
  #rowsSeen(entries) {
    for (const { target } of entries.filter((entry) => entry.isIntersecting)) {
      this.rowObserver.unobserve(target);
      const task = target.listTask;
      loadPreviews(task.id, this.signal).then((previews) => {
        this.previews.set(previewKey(task), previews);
        this.changed();
      }, () => {}); // the row keeps what the list has
    }
  }

  #row(task) {
    const key = previewKey(task);
    const lacksPreviews = mayBeCall(task) && !this.previews.has(key) &&
      (!task.preview || (listedArgs(task) !== null && ["SUCCESS", "FAILURE"].includes(task.status)));
    return row(task, this.previews.get(key) || {},
      lacksPreviews && h("div", { key, listTask: task, created: (element) => this.rowObserver.observe(element) }));
  }

  #update(part, fresh) {
    const rowsMayMove = !this.still && this.parts.length === 1 && scrollY < 100;
    if (part.cursor || rowsMayMove) {
      Object.assign(part, { tasks: fresh.tasks, next: fresh.next });
      if (rowsMayMove) this.newest = null;
      return;
    }
    const byID = new Map(fresh.tasks.map((t) => [t.id, t]));
    part.tasks = part.tasks.map((t) => byID.get(t.id) || t);
    this.newest = fresh;
  }

  // newTasks returns the tasks that are not shown yet.
  #newTasks() {
    const shown = new Set(this.parts[0].tasks.map((t) => t.id));
    return this.newest?.tasks.filter((t) => !shown.has(t.id)) || [];
  }

  #showNewest() {
    this.parts = [this.newest];
    this.still = false;
    scrollTo(0, 0);
    this.changed();
  }

  #scrolled(entries) {
    for (const { target, isIntersecting, boundingClientRect } of entries) {
      const part = target.listPart;
      if (!part) {
        this.endIsNear = isIntersecting;
        continue;
      }
      if (!isIntersecting && part.near) part.height = boundingClientRect.height;
      part.near = isIntersecting;
    }
    this.changed();
    if (this.endIsNear) this.#loadNext().catch(() => {}); // the next refresh tries again
  }

  async #loadNext() {
    const { next } = this.parts.at(-1);
    if (!next || this.loading) return;
    this.loading = true;
    try {
      const part = await this.#load(next);
      if (this.parts.at(-1).next === next) this.parts.push(part);
    } finally {
      this.loading = false;
    }
    this.changed();
  }

  // draw describes the list. empty is shown if there is no task.
  draw(empty) {
    if (!this.parts.length) return null;
    const isEmpty = this.parts.length === 1 && !this.parts[0].tasks.length && !this.parts[0].next;
    const { length } = this.#newTasks();
    if (isEmpty && !length) return empty;
    const { next } = this.parts.at(-1);
    const observe = (element) => this.observer.observe(element);
    const hold = (still) => () => { this.still = still; };
    return h("section", { key: this, class: "card task-list", "aria-label": "Tasks" },
      length > 0 && h("button", { class: "newer", onclick: () => this.#showNewest() },
        length < partSize ? `Show ${plural(length, "new task")}` : `Show ${count(length)} or more new tasks`),
      h("div", {
        class: "table", onpointerenter: hold(true), onpointerleave: hold(false), onfocusin: hold(true), onfocusout: hold(false),
      },
        h("table", {},
          h("thead", {}, h("tr", {}, h("th", {}, "Status"), h("th", {}, "Task"), h("th", { class: "wide" }, "Node"),
            h("th", { class: "wide" }, "Created"), h("th", { class: "number wide" }, "Time"))),
          this.parts.map((part) => h("tbody", { key: part.cursor || "first", listPart: part, created: observe },
            part.near ? part.tasks.map((t) => this.#row(t))
              : h("tr", { class: "space" }, h("td", { colspan: 5, style: { height: part.height + "px" } })))))),
      // The key makes this a new element after each part, because an observer always reports new elements.
      next && h("p", { key: next, class: "empty", created: observe }, "Loading more…"));
  }
}

const previewKey = ({ id, status }) => `${status}/${id}`;

// row shows a task. sensor is an empty element that reports when the row is in the window.
function row(t, previews, sensor) {
  const args = previews.failed || previews.args || argsInWords(t);
  const error = t.error && `${t.error.type}: ${t.error.message}`;
  const outcome = error || (previews.result && "→ " + previews.result);
  const open = (event) => {
    if (!event.target.closest("a") && !String(getSelection())) location.hash = "task/" + t.id;
  };
  return h("tr", { key: t.id, onclick: open },
    h("td", {}, badge(t.status),
      t.retried_as ? h("a", { class: "retried", href: "#task/" + t.retried_as }, "Retried →")
        : h("div", { class: "muted phone-only" }, t.attempt > 0 && tookTime(t))),
    h("td", { class: "what" },
      h("div", { title: outcome && args }, h("a", { href: "#task/" + t.id }, t.type),
        outcome && h("span", { class: "muted mono wide" }, " ", args)),
      h("div", { class: error ? "error-text" : "muted mono", title: outcome || args }, outcome || args), sensor),
    h("td", { class: "wide" }, t.node || "–"),
    h("td", { class: "wide" }, time(t.created_at)),
    h("td", { class: "number wide" }, tookTime(t)));
}

// argsInWords writes the beginning of a listed task's arguments like those of a call: x=1, name="a".
export function argsInWords(task) {
  const { preview } = task, ofCall = listedArgs(task);
  if (!preview) return "large arguments";
  if (ofCall !== null) return ofCall || "no arguments";
  const text = withoutMessage(preview);
  if (!text) return "encoded arguments";
  try {
    const args = Object.entries(parse(text, { isPlain: true }));
    return args.map(([name, value]) => `${name}=${print(value)}`).join(", ") || "no arguments";
  } catch {
    return text.endsWith("}") ? text.slice(1, -1) : text.slice(1) + "…"; // it has values such as inf, or was cut off
  }
}

// tookTime is how long the last attempt ran, or runs so far.
function tookTime(t) {
  const start = t.started_at || t.assigned_at;
  if (!start || t.status === "PENDING" || t.status === "SCHEDULED") return "–";
  return duration(((t.finished_at ? new Date(t.finished_at) : Date.now()) - new Date(start)) / 1000);
}
