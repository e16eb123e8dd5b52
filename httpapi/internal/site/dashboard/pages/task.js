// One task: why it failed, what it does, or why it waits.

import { get, inPath, lines, post, queryText, remove, text } from "../lib/api.js";
import { previewsOf } from "../lib/calls.js";
import { progressData, splitArguments } from "../lib/celery.js";
import { h } from "../lib/dom.js";
import { readable } from "../lib/exact.js";
import { ago, bytes, count, date, duration, plural, sentence } from "../lib/format.js";
import { print } from "../lib/json.js";
import { mergeAlike } from "../lib/manynodes.js";
import { phases, phaseTimes, runAddress } from "../lib/runs.js";
import {
  actionButton, badge, card, confirm, copyButton, errorNotice, facts, gpuFacts, isFinished, notice, say, signInTo, withCode,
} from "../lib/ui.js";
import { copyValue, filesOf } from "../lib/value.js";
import { items, log } from "./task/output.js";
import { children, findChildren, taskLink, taskLinks, trace } from "./task/relatives.js";
import { search } from "./task/search.js";
import { endInWords, timeline } from "./task/timeline.js";
import { failure, stack } from "./task/traceback.js";

const isWaiting = ({ status }) => ["PENDING", "RETRY", "SCHEDULED"].includes(status);

// waitsForOthers reports whether a task waits for other tasks: steps before it, its parts, an equal task, or
// those in its options after and inputs.
const waitsForOthers = ({ status, due_at: due, node, after, inputs, pending_reason: reason }) =>
  (status === "SCHEDULED" && !due) || (status === "STARTED" && !node) ||
  Boolean((after || inputs) && reason && status !== "PENDING" && status !== "STARTED");

export async function show(page) {
  const id = page.path[0] || "";
  if (/^\.{0,2}$|\//.test(id)) return search(page, id); // no task has such an id, and it would change the path
  const view = { page }; // also has task, args, defaults, result, why (it waits), yields, stack, data and children
  try {
    await Promise.all([page.live(() => refresh(view, id), 1000), page.live(() => findNewerCode(view), 5000)]);
  } catch (err) {
    if (err.status !== 404) throw err;
    await search(page, id);
  }
}

async function refresh(view, id) {
  const { signal } = view.page;
  if (!view.task || !isFinished(view.task)) {
    // Arguments can be large, and change only if an attempt asks to run again.
    const read = (omit) => get("task/" + encodeURIComponent(id), { omit_args: omit && 1 }, { signal, exact: true });
    let task = await read(view.args);
    if (view.args && lastAgain(task) !== lastAgain(view.task)) task = await read();
    view.why = task.status === "PENDING" || waitsForOthers(task) ? await get(`task/${id}/explain`, {}, { signal }) : null;
    view.yields ||= task.status === "STARTED" && await hasItems(id, signal);
    if (task.attempt !== view.task?.attempt || isFinished(task)) view.stack = null;
    view.task = task;
    if (task.args) view.args = argumentsOf(task, filesOf(id));
    const data = progressData(task.progress?.data);
    if (!view.data || print(data) !== print(view.data.value)) view.data = { value: data, fileAt: filesOf(id) };
    view.previews = previewsOf({ ...task, args: view.args.value });
    view.result = { value: task.result, fileAt: filesOf(id) };
  }
  if (!view.defaults) findDefaults(view); // the rest of the page does not wait for them
  refreshChildren(view); // nor for these
  draw(view);
}

const lastAgain = (task) => task.attempts?.findLast(({ reason }) => reason === "again")?.attempt;

function argumentsOf(task, fileAt) {
  const { args: value, message, ...rest } = splitArguments(task.args);
  return { ...rest, value, fileAt, isLarge: print(readable(value)).length > 300, message: message && { value: message, fileAt } };
}

const childrenPause = 3000; // ms between two searches, which cost a node more than reading one task

async function refreshChildren(view) {
  const { page, task } = view;
  const mayList = page.who.user || page.can.read;
  if (!mayList || (task.attempt === 0 && !task.on_abort) || view.children?.isFinal || Date.now() < view.nextSearch) return;
  view.nextSearch = Infinity;
  view.children = await findChildren(task, page.signal).catch(() => view.children); // refresh reports a lost connection
  view.nextSearch = Date.now() + childrenPause;
  draw(view);
}

// findNewerCode checks whether the owner of a finished task has run a newer version of its script.
async function findNewerCode(view) {
  const { page, task } = view;
  const mayList = page.who.user || page.can.read;
  if (!mayList || !task?.release?.startsWith("script+") || !isFinished(task)) return;
  const { items } = await get("task", { id: task.id, limit: 20 }, { signal: page.signal }); // other ids can begin with it
  const same = items.find(({ id }) => id === task.id);
  if (same) task.newer_release = same.newer_release;
  draw(view);
}

// findDefaults finds the arguments that the caller has left out, as pairs of name and value.
async function findDefaults(view) {
  const { page: { signal }, task, args } = view;
  view.defaults = [];
  const query = { release: task.release };
  const pack = await get("packs/" + task.type.split(".")[0], query, { signal, exact: true }).catch(() => null); // it may be gone
  const schema = pack?.tasks.find((t) => t.type === task.type)?.schema;
  view.pack = pack;
  view.hasNoForm = pack && !schema; // a call of an Executor or a command
  view.defaults = Object.entries((args.isComplete && schema?.properties) || {})
    .filter(([name, s]) => s.default !== undefined && !(name in (args.value || {}))).map(([name, s]) => [name, s.default]);
  draw(view);
}

// hasItems reports whether a task has yielded something. It reads only the beginning of the answer.
async function hasItems(id, signal) {
  for await (const line of lines(`task/${id}/items`, {}, { signal })) if ("item" in line) return true;
  return false;
}

function draw(view) {
  const { page, task, previews } = view;
  const hasLargeArgs = previews.args === null && view.args.isLarge;
  page.render(task.type,
    heading(view),
    h("div", { class: "with-aside" },
      h("div", { class: "stack" },
        task.status === "STARTED" && task.node && running(view),
        (isWaiting(task) || waitsForOthers(task)) && waiting(view),
        task.error && failure(task.error, previews.failed),
        task.status === "REVOKED" && notice("info", revokedBecause[task.reason] || "This task was cancelled."),
        task.cached && notice("info", "This task did not run. It has the result of ",
          h("a", { href: "#task/" + task.cached_from }, "an equal task"), "."),
        task.status === "SUCCESS" && (previews.result === null ? result(view.result) : preview("Result", previews.result)),
        view.yields && task.status !== "SUCCESS" && items(page, task.id),
        task.attempt > 0 && timeline(task),
        task.usage && usage(task.usage),
        view.children && children(task, view.children),
        hasLargeArgs && callArguments(view),
        task.attempt > 0 && log(page, task.id)),
      h("div", { class: "stack" },
        !hasLargeArgs && (previews.args === null ? callArguments(view) : preview("Arguments", previews.args)),
        details(view))));
}

const revokedBecause = {
  expired: "This task expired before it could start.",
  replaced: "The next firing of its schedule replaced this task.",
  skipped: "This step was skipped.",
  run_cancelled: "This task was cancelled with its run.",
  input_failed: "This task needs the result of another one, which was revoked.",
};

const stepAddress = ({ workflow, step }) => `#workflow/${workflow}` + queryText({ step });

function heading({ page, task, args, hasNoForm }) {
  const { can, who } = page;
  const path = `task/${task.id}/`;
  const mayCancel = can.cancel || (task.owner ? task.owner === who.user : can.submit);
  const cancel = async () => {
    const content = h("p", {}, task.status === "STARTED" ? "It is running, and will be stopped at once." : "It will not start.");
    if (!(await confirm("Cancel this task?", "Cancel the task", { danger: true, content }))) return;
    await post(path + "cancel");
    say("Cancelled.");
  };
  const mayRetry = can.submit && (mayCancel || !who.user) && isFinished(task) && !task.retried_as && !task.workflow;
  const retry = (release) => async () => {
    const next = await post(path + "retry", { release });
    location.hash = "task/" + next.id;
    say(isFinished(next) ? "This task was retried before. This is the retry." : "Retried. This is the new task.");
  };
  return h("div", { class: "heading" },
    h("h1", {},
      h("a", { class: "plain", href: "#tasks?type=" + inPath(task.type), title: "All tasks of this type" }, task.type), " ",
      badge(task.status)),
    h("div", { class: "actions" },
      can.submit && !hasNoForm && args.isComplete && h("a", {
        class: "button", href: `#run/${inPath(task.type)}?from=${task.id}`, title: "Run it with other arguments",
      }, "Edit and run"),
      task.workflow && h("a", { class: "button", href: stepAddress(task) }, "Open the workflow"),
      task.retried_as && h("a", { class: "button", href: "#task/" + task.retried_as }, "Retried →"),
      mayRetry && task.newer_release && actionButton("Retry with the same code", {}, retry(task.release)),
      mayRetry && actionButton(task.newer_release ? "Retry with the newest code" : "Retry",
        { class: task.status === "SUCCESS" ? null : "primary" }, retry("latest")),
      !isFinished(task) && (mayCancel ? actionButton("Cancel", { class: "danger" }, cancel) : signInTo(page, "cancel it"))));
}

function running(view) {
  const { task, page } = view;
  const { fraction, text: done } = task.progress || {};
  const percent = Math.floor(100 * fraction);
  const hasData = view.data.value !== null;
  const hasBar = task.progress && (fraction > 0 || !hasData);
  const look = async () => {
    view.stack = await text(`task/${task.id}/stack`, {}, { signal: page.signal }).then(stack, errorNotice);
    draw(view);
  };
  const since = Math.max(0, Date.now() - Date.parse(task.assigned_at)) / 1000;
  return card(`Running for ${duration(since)} on ${task.node}`,
    { actions: actionButton(view.stack ? "Look again" : "Show what it is doing now", {}, look) },
    task.cancelling && h("p", {}, "It was cancelled, but may finish this attempt."),
    task.pending_reason && h("p", {}, h("strong", {}, withCode(sentence(task.pending_reason)))),
    hasBar && h("div", { class: "progress" },
      h("div", { class: "bar", role: "progressbar", "aria-label": "Progress", "aria-valuenow": percent },
        h("div", { style: { width: percent + "%" } })),
      h("span", {}, percent + " %"), h("span", { class: "muted" }, done)),
    !hasBar && done && h("p", {}, done),
    hasData && h("json-value", { data: view.data }),
    view.stack);
}

// waiting says why a task has not started, and what to do about it.
function waiting({ task, why }) {
  const last = task.attempts?.at(-1);
  const since = Math.max(Date.parse(last?.ended_at || task.created_at), Date.parse(task.due_at || 0));
  return card(why ? `Waiting for ${duration(Math.max(0, Date.now() - since) / 1000)}` : "Starts " + ago(task.due_at), {},
    !why && h("p", {}, exactTime(task.due_at)),
    why && h("p", {}, h("strong", {}, withCode(sentence(why.reason)))),
    why?.advice && h("p", {}, withCode(why.advice)),
    last && h("p", {}, endInWords(last)),
    why?.nodes.length > 0 && h("div", { class: "table" }, h("table", {},
      h("thead", {}, h("tr", {}, h("th", {}, "Node"), h("th", {}, "Why it does not run there"))),
      h("tbody", {}, mergeAlike(why.nodes, "node").map((n) =>
        h("tr", { key: n.node }, h("td", {}, n.node), h("td", {}, n.reason)))))));
}

const isEmpty = (value) => value === null || (typeof value === "object" && Object.keys(value).length === 0);

const result = (data) => (isEmpty(data.value) ? card("Result", {}, h("p", { class: "muted" }, "This task returned nothing."))
  : card("Result", { actions: copyValue(data.value) }, h("json-value", { data })));

// preview stands in for pickles, which only the program can read.
const preview = (title, text) => card(title, { actions: h("span", { class: "muted" }, "Preview") },
  text ? h("code", { class: "breakable" }, text) : h("p", { class: "muted" }, "None."));

// usage shows where the time of a finished task went.
function usage(used) {
  const seconds = Object.fromEntries(phases.map((name) => [name, Number(used.phases[name])]));
  const all = Object.values(seconds).reduce((a, b) => a + b) || 1;
  return card("What it used", {},
    h("div", { class: "phases" }, phases.map((name) =>
      h("span", { class: "phase-" + name, style: { width: 100 * seconds[name] / all + "%" } }))),
    phaseTimes(seconds),
    (used.cpu_seconds || used.peak_memory || used.gpu_seconds) && facts(
      ["CPU time", used.cpu_seconds && duration(Number(used.cpu_seconds))],
      ["Peak memory", used.peak_memory && bytes(used.peak_memory)],
      ...gpuFacts(used)));
}

function callArguments({ args, defaults }) {
  const none = isEmpty(args.value);
  return card("Arguments", { actions: !none && copyValue(args.value) },
    none ? !defaults.length && h("p", { class: "muted" }, args.isEncoded ? "They are encoded, or hidden." : "None.")
      : h("json-value", { data: args }),
    defaults.length > 0 && h("ul", { class: "entries" }, defaults.map(([name, v]) => h("li", { key: name },
      h("span", { class: "name" }, name), " ", h("code", {}, print(v)), " ", h("span", { class: "muted" }, "(default)")))),
    args.message && h("details", {}, h("summary", {}, "Celery message"), h("json-value", { data: args.message })));
}

function deleteButton({ can, who }, task) {
  const mayDelete = can.cancel || (task.owner ? task.owner === who.user : can.submit);
  return isFinished(task) && !task.workflow && mayDelete && actionButton("Delete", { class: "quiet" }, async () => {
    const content = h("p", {}, "Its result, its log and its files are deleted, too.");
    if (!(await confirm("Delete this task?", "Delete the task", { danger: true, content }))) return;
    await remove("task/" + task.id);
    say("Deleted.");
    location.hash = "tasks";
  });
}

const exactTime = (t) => t && h("time", { datetime: t, title: t }, date(t));

const environment = ({ environment: { python, platform, size }, packages = [] }) => h("details", {},
  h("summary", {}, `Sent by the caller: Python ${python} on ${platform}, ${plural(packages.length, "package")}, ${bytes(size)}`),
  h("p", { class: "mono" }, packages.join(", ")));

const checkpoint = ({ number, size, saved_at: at, attempt, release }) => [
  `number ${count(number)}, ${bytes(size)}, saved `, h("time", { datetime: at, title: date(at) }, ago(at)),
  ` by attempt ${attempt}`, release && ` of release ${release}`];

function details({ page, task, pack: release }) {
  const { retry } = task;
  const pack = task.type.split(".")[0];
  const isScript = task.release?.startsWith("script+");
  const needs = [plural(Number(task.cpu ?? 1), "CPU"), task.memory && bytes(task.memory), task.gpu && plural(Number(task.gpu_exact ?? task.gpu), "GPU")];
  const filter = (name, value) => h("a", { key: value, href: "#tasks" + queryText({ [name]: value }) }, value);
  return card("Details", { actions: deleteButton(page, task) }, facts(
    ["Id", [h("code", {}, task.id), " ", copyButton(task.id, "Copy id")]],
    ["Run", task.run && [h("a", { href: runAddress(task.run, task.owner) }, task.run), task.calls > 1 && `, ${plural(task.calls, "call")}`]],
    ["Step", task.workflow && h("a", { href: stepAddress(task) }, task.step, task.part !== undefined && `, part ${task.part}`)],
    ["Schedule", task.schedule && h("a", { href: "#schedules/" + encodeURIComponent(task.schedule) }, task.schedule)],
    ["Parent", task.parent && taskLink(task.parent)],
    ["Inputs", taskLinks(task.inputs, task.input_count)],
    ["Failed input", task.failed_input && taskLink(task.failed_input)],
    ["Recomputes", task.recomputes && taskLink(task.recomputes)],
    ["Readers", task.readers && plural(task.readers, "task") + (task.held ? "; only they can read the result" : "")],
    ["After", taskLinks(task.after, task.after_count)],
    ["Trace", trace(task)],
    ["Node", task.node && filter("node", task.node)],
    ["Submitted by", task.owner && filter("owner", task.owner)],
    ["Tags", task.tags.length > 0 && task.tags.map((tag) => [filter("tag", tag), " "])],
    ["Created", exactTime(task.created_at)],
    ["Started", exactTime(task.assigned_at || task.started_at)],
    ["Finished", exactTime(task.finished_at)],
    ["Needs", needs.filter(Boolean).join(", ") + (task.concurrency ? `, shared by up to ${count(task.concurrency)} calls` : "")],
    ["Only on nodes with", task.where && Object.entries(task.where).map((label) => label.join("=")).join(", ")],
    ["Priority", task.priority],
    ["Time limit", task.timeout && duration(Number(task.timeout))],
    ["Lost after", task.lost_after && duration(Number(task.lost_after)) + " without contact"],
    ["Checkpoint", task.checkpoint && checkpoint(task.checkpoint)],
    ["Expires", exactTime(task.expires_at)],
    ["Deadline", exactTime(task.deadline_at)],
    ["Attempts", lastAgain(task) ? count(task.attempt) : retry && `${count(task.attempt)} of ${count(retry.max_attempts)}`],
    ["Tried again after", retry?.on && (retry.on.join(", ") || "nothing: it never runs twice")],
    ["On abort", task.on_abort && filter("type", task.on_abort)],
    ["Environment", release?.environment && environment(release)],
    ["Release", isScript ? "a script"
      : task.release && [h("a", { href: "#packs/" + pack }, task.release), task.latest && " (each attempt takes the latest)"]]));
}
