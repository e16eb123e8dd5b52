// Finds a task by its id, or by the beginning of an id that the cluster has generated.

import { get, queryText } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { field } from "../../lib/ui.js";

// The cluster generates UUIDs of version 7, or 5 for retries. An id that a user chose is never completed: order-12 is
// not short for order-123.
const generated = /^[0-9a-f]{8}-[0-9a-f]{4}-([57])[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;
const short = /^[0-9a-f]{4}[0-9a-f-]{0,31}$/; // can be the beginning of such an id

// isGenerated reports whether the cluster has generated the id of a task. The id of a retry is stored like a chosen
// one, so only the task that it retries can prove it.
async function isGenerated(task, signal) {
  const version = task.id.match(generated)?.[1];
  if (version !== "5") return version === "7" && !task.custom_id;
  let cursor;
  do {
    const answer = await get("task", { type: task.type, retried: true, fields: "retried_as", limit: 1000, cursor }, { signal });
    if (answer.items.some((other) => other.retried_as === task.id)) return true;
    cursor = answer.next_cursor;
  } while (cursor);
  return false;
}

// completions returns the generated ids that begin with a text, or at least two of them.
async function completions(text, signal) {
  const ids = [];
  for (let cursor; short.test(text) && ids.length < 2;) {
    const answer = await get("task", { id: text, limit: 100, cursor }, { signal });
    for (const task of answer.items) if (await isGenerated(task, signal)) ids.push(task.id);
    cursor = answer.next_cursor;
    if (!cursor) break;
  }
  return ids;
}

export async function search(page, id) {
  const ids = await completions(id, page.signal);
  if (ids.length) {
    location.replace(ids.length > 1 ? "#tasks" + queryText({ id }) : "#task/" + ids[0]);
    return;
  }
  const find = (event) => {
    event.preventDefault();
    location.hash = "task/" + encodeURIComponent(event.target.elements.id.value.trim());
  };
  page.render("Find a task",
    h("div", { class: "heading" }, h("h1", {}, "Find a task"), h("a", { class: "button", href: "#tasks" }, "All tasks")),
    h("form", { class: "card form", onsubmit: find },
      id && h("p", {}, "There is no task with the id ", h("code", {}, id), ". Finished tasks are deleted after a while."),
      field("Id", h("input", { name: "id", value: id, required: true, autocomplete: "off", spellcheck: "false" }),
        "If the cluster has generated the id, its beginning is enough."),
      h("div", { class: "actions" }, h("button", { class: "primary" }, "Find"))));
}
