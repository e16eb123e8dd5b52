// Retries or cancels all tasks that match a filter. First it shows how many there are, and asks the user.

import { get, post } from "./api.js";
import { h } from "./dom.js";
import { count, date, plural } from "./format.js";
import { confirm, dialog, dialogButtons, errorNotice, say, statusWord } from "./ui.js";

const actions = {
  retry: {
    path: "tasks/retry", word: "Retry", done: "retried",
    explain: "Each task runs again under a new id, with the same arguments.",
  },
  cancel: {
    path: "tasks/cancel", word: "Cancel", done: "cancelled", danger: true,
    explain: "Waiting tasks never start. Running ones are stopped.",
  },
};

// whichCode says which code will run. It looks only at the newest 1,000 tasks. If a script has changed since, users
// can choose between the newest code, which is preselected, and the same code.
async function whichCode(query, choose) {
  const { items, next_cursor: more } = await get("task", { ...query, retried: "false", limit: 1000 });
  return [await packRelease(items, more), items.some((t) => t.newer_release) && codeChoice(choose)];
}

// packRelease names the release if all tasks are of one pack.
async function packRelease(tasks, more) {
  const ofPacks = tasks.filter((t) => t.release && !t.release.startsWith("script+"));
  if (!ofPacks.length) return null;
  const names = new Set(ofPacks.map((t) => t.type.split(".")[0]));
  const isOne = names.size === 1 && ofPacks.length === tasks.length && !more;
  const pack = isOne && await get("packs/" + [...names][0]).catch(() => null); // not everybody may see packs
  return h("p", {}, pack?.release ? ["They run on the current release of ", pack.name, ": ", h("code", {}, pack.release)]
    : "Tasks of packs run on the current release of their pack.");
}

function codeChoice(choose) {
  const choice = (value, text) => h("label", { class: "check" },
    h("input", { type: "radio", name: "code", checked: Boolean(value), onchange: () => choose(value) }), text);
  return h("fieldset", {}, h("legend", {}, "The code has changed since"),
    choice("latest", "Run the newest code"), choice("", "Run the same code again"));
}

// actOnAll asks the user, and then retries or cancels the tasks. name is "retry" or "cancel", query has the
// filters.
export async function actOnAll(name, query) {
  const action = actions[name];
  const [matching, retried] = await Promise.all([
    get("tasks/count", query),
    name === "retry" && query.retried !== "false" ? get("tasks/count", { ...query, retried: "true" }) : { total: 0 },
  ]);
  const total = matching.total - retried.total;
  if (total <= 0) {
    say(retried.total ? "All these tasks were already retried." : `There is no task to ${name}.`);
    return;
  }
  const what = plural(total, "task");
  let release = name === "retry" ? "latest" : "";
  const code = release && await whichCode(query, (value) => { release = value; });
  const agreed = await confirm(`${action.word} ${matching.more ? "more than " : ""}${what}?`, `${action.word} ${what}`, {
    danger: action.danger,
    content: [
      h("p", {}, h("strong", {}, inWords(query))),
      h("p", {}, action.explain),
      code,
      retried.total > 0 && h("p", {}, `${count(retried.total)} more ${retried.total === 1 ? "was" : "were"} already retried.`),
    ],
  });
  if (agreed) await showProgress(action, { ...query, release }, total, matching.cursor);
}

// typePart returns the text that a type must contain: convert for the filter *convert*.
export const typePart = (filter = "") => filter.match(/^\*([^*]+)\*$/)?.[1];

// isTime reports whether the filter since is a point in time, and not a duration.
export const isTime = (since = "") => /^\d{4}-/.test(since) && !Number.isNaN(Date.parse(since));

// inWords says which tasks match: "Failed, type lab.main.train".
function inWords(query) {
  const { status, type, since, retried, node, owner, tag, error, cause, id, parent, run } = query;
  const words = [
    status ? statusWord(status) : "Any status",
    type && (typePart(type) ? `type contains “${typePart(type)}”` : "type " + type),
    since && (isTime(since) ? "created since " + date(since) : "created in the last " + since),
    run && "of the run " + run,
    retried && (retried === "false" ? "not retried yet" : "already retried"),
    node && "on node " + node,
    owner && "submitted by " + (String(owner) || "anonymous callers"),
    tag && "tag " + tag,
    error && `error contains “${error}”`,
    cause && "the same cause",
    id && "id begins with " + id,
    parent && "submitted by the task " + parent,
  ];
  return words.filter(Boolean).join(", ");
}

// showProgress sends one request for every 1,000 tasks. Closing the window stops it after the current request.
// The first cursor leaves out tasks that were created after the user was asked.
async function showProgress(action, query, total, cursor) {
  const state = { done: 0, skipped: 0, reasons: [] };
  let update, finished = false, closed = false;
  const whenClosed = dialog(`${action.word} tasks`, (close, again) => {
    update = again;
    return [
      h("p", { role: "status" }, `${count(state.done)} of ${count(total)} ${action.done}.`,
        state.skipped > 0 && ` ${plural(state.skipped, "task")} skipped.`),
      h("progress", { max: total, value: state.done + state.skipped, "aria-label": "Progress" }),
      state.error && errorNotice(state.error),
      state.reasons.length > 0 && h("ul", {}, state.reasons.slice(0, 5).map((s) => h("li", { key: s.id }, s.message))),
      dialogButtons(close, finished ? "Close" : "Stop"),
    ];
  }).then(() => { closed = true; });
  try {
    do {
      const answer = await post(action.path, { ...query, cursor });
      state.done += answer[action.done];
      state.skipped += answer.skipped.length;
      state.reasons.push(...answer.skipped);
      cursor = answer.next_cursor;
      if (!closed) update();
    } while (cursor && !closed);
  } catch (err) {
    state.error = err;
  }
  finished = true;
  if (!closed) update();
  await whenClosed;
}
