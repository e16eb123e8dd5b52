// One run: how far it is, why its calls have failed, and where its time went.

import { anonymous, get, post, queryText } from "../../lib/api.js";
import { loadPreviews, mayBeCall } from "../../lib/calls.js";
import { h } from "../../lib/dom.js";
import { bytes, count, duration, plural, sentence, short } from "../../lib/format.js";
import { doneInWords, progressBar, runAddress, runBadge } from "../../lib/runs.js";
import { argsInWords } from "../../lib/tasklist.js";
import { actionButton, card, confirm, facts, gpuFacts, notice, say, signInTo, time, withCode } from "../../lib/ui.js";
import { loadFiles, program } from "./program.js";
import "./timeline.js";

const shownCauses = 5;

export async function showRun(page) {
  const name = page.path.join("/");
  if (/^\.{1,2}$|\//.test(name)) return missing(page, name); // no run has such a name, and it would change the path
  const owner = page.query.get("owner") === "" ? anonymous : page.query.get("owner"); // null is the user
  const view = { page, name, owner, path: "runs/" + encodeURIComponent(name) };
  view.draw = () => draw(view);
  view.load = (window) => get(view.path + "/timeline", { owner, consistency: "stale", ...window }, { signal: page.signal });
  await page.live((consistency) => refresh(view, consistency), 1000);
}

// A program can print the link before it has sent its first task, so the page keeps asking.
const missing = (page, name) => page.render(name, h("div", { class: "heading" }, h("h1", {}, name)),
  h("div", { class: "card empty" }, h("p", {}, "There is no run with this name. It has not started yet, or it was deleted."),
    h("p", {}, h("a", { href: "#runs" }, "Show all runs"))));

async function refresh(view, consistency) {
  const { page, path, owner } = view;
  try {
    view.run = await get(path, { owner, consistency }, { signal: page.signal });
  } catch (err) {
    if (err.status !== 404) throw err;
    view.run = null;
    if (!owner && page.can.read) await findOwner(view);
  }
  if (view.run?.program) await loadFiles(view);
  draw(view);
  if (view.run) findFailures(view); // the counts do not wait for them
}

// findOwner helps with a link that names no owner, when somebody else than the owner opens it.
async function findOwner({ page, name }) {
  const { items } = await get("runs", { limit: 100, consistency: "stale" }, { signal: page.signal });
  const found = items.filter((run) => run.name === name);
  if (found.length === 1) location.replace(runAddress(name, found[0].owner));
}

// tasksOf returns the filters for the tasks that a run counts. Earlier starts have left other tasks with its name.
const tasksOf = (run) => ({ run: run.name, owner: run.owner || anonymous, since: run.starts && run.started_at });

// findFailures groups the failed tasks when their number has changed. The node reads all of them for that.
async function findFailures(view) {
  const { run, page: { signal } } = view;
  const state = [run.started_at, run.calls.failed, run.subtasks.failed, run.status].join();
  if (state === view.searched || Date.now() < view.nextSearch) return;
  const began = Date.now();
  view.nextSearch = Infinity;
  try {
    const query = { ...tasksOf(run), retried: "false", limit: shownCauses, consistency: "stale" };
    const found = run.calls.failed + run.subtasks.failed > 0 ? await get("tasks/failures", query, { signal }) : null;
    await Promise.all((found?.failures || []).map(async (group) => { group.call = await failedCall(group, signal); }));
    Object.assign(view, { failures: found, searched: state });
    draw(view);
  } catch {
    // The next refresh tries again, and reports a lost connection.
  }
  view.nextSearch = Date.now() + 5 * (Date.now() - began);
}

// failedCall writes the newest call of a group: fit(depth=3).
async function failedCall({ task: id, type }, signal) {
  const { failed } = mayBeCall({ type }) ? await loadPreviews(id, signal) : {};
  if (failed) return failed;
  const { items } = await get("task", { id, fields: "preview", consistency: "stale" }, { signal, exact: true });
  const task = items.find((t) => t.id === id); // other ids can begin with it
  return task ? `${type}(${argsInWords(task)})` : type;
}

function draw(view) {
  const { page, run } = view;
  if (!run) return missing(page, view.name);
  page.render(run.name, heading(view), progress(run), program(view), failures(view), timeline(view));
}

function heading({ page, run, path, owner }) {
  const { can, who } = page;
  const isOwn = (run.owner || "") === (who.user || "");
  const isRunning = run.status === "RUNNING";
  const canRepeat = [run.calls, run.subtasks].some(({ failed, cancelled }) => failed + cancelled > 0);
  const cancel = async () => {
    const content = h("p", {}, "Waiting calls never start, and running ones are stopped. Its program gets an error.");
    if (!(await confirm("Cancel this run?", "Cancel the run", { danger: true, content }))) return;
    await page.act("Cancelled.", () => post(path + "/cancel", { owner }));
  };
  const retry = async () => {
    const content = h("p", {}, "Its failed and cancelled tasks run again. For calls that its program has not sent, start it again.");
    if (!(await confirm("Retry this run?", "Retry the run", { content }))) return;
    const { retried, skipped, warnings } = await post(path + "/retry");
    const why = skipped.length ? ` ${count(skipped.length)} skipped: ${skipped[0].message}` : !retried && warnings && ` Note: ${warnings[0]}.`;
    say(`${plural(retried, "task")} retried.` + (why || ""));
  };
  return h("div", { class: "heading" }, h("h1", {}, run.name, " ", runBadge(run)),
    h("div", { class: "actions" },
      h("a", { class: "button", href: "#tasks" + queryText(tasksOf(run)) }, "Show its tasks"),
      canRepeat && isOwn && can.submit && actionButton("Retry", { class: isRunning ? null : "primary" }, retry),
      isRunning && (can.cancel || (isOwn && (who.user || can.submit))
        ? actionButton("Cancel", { class: "danger" }, cancel) : signInTo(page, "cancel it"))));
}

function progress(run) {
  const { calls, subtasks, usage, seconds } = run;
  const perSecond = (calls.done - (calls.reused || 0) + calls.failed) / seconds;
  const rate = perSecond >= 1 ? `${short(Math.round(10 * perSecond) / 10)} calls/s` : `${duration(1 / perSecond)} per call`;
  const countsOf = (counts) => ["done", "failed", "cancelled", "running", "waiting"].filter((name) => counts[name] > 0);
  const speed = [seconds > 0 && perSecond > 0 && rate, run.seconds_left > 0 && `about ${duration(Math.ceil(run.seconds_left))} left`];
  const actions = h("span", { class: "muted" }, speed.filter(Boolean).join(", "));
  return card(doneInWords(calls), { key: "progress", class: "run-progress", actions },
    progressBar(calls),
    h("div", { class: "legend" },
      countsOf(calls).map((name) => h("span", { key: name, class: "legend-entry " + name }, h("strong", {}, count(calls[name])), " ", name,
        name === "done" && calls.reused > 0 && ` (${count(calls.reused)} from an earlier start)`,
        name === "waiting" && calls.unsent > 0 && ` (${count(calls.unsent)} still in the program)`))),
    run.pending_reason && notice("warning", withCode(sentence(run.pending_reason))),
    facts(
      ["Command", run.command && h("code", { class: "breakable" }, run.command)],
      ["Commit", run.commit?.replace("-dirty", ", with uncommitted changes")],
      ["Started", [time(run.started_at), run.owner && ` by ${run.owner}`, run.starts > 1 && `, start ${count(run.starts)}`]],
      [run.waiting ? "Waiting for" : run.status === "RUNNING" ? "Running for" : "Took", duration(seconds)],
      ["Kept until", run.kept_until && [new Date(run.kept_until).toLocaleString(), !run.fetched && ", not fetched yet"]],
      ["Deleted early", run.deleted_early && `${count(run.deleted_early)} of its tasks, to make room`],
      ["CPU time", usage.cpu_seconds && duration(usage.cpu_seconds)],
      ["Peak memory of a task", usage.peak_memory && bytes(usage.peak_memory)],
      ...gpuFacts(usage),
      ["Subtasks", countsOf(subtasks).map((name) => `${count(subtasks[name])} ${name}`).join(", ")],
      ["Task types", run.types.join(", ")]));
}

function failures({ run, failures: found }) {
  if (!found?.failures.length) return null;
  const address = (cause) => "#tasks" + queryText({ ...tasksOf(run), status: "FAILURE", retried: "false", cause });
  return card("Failures", { key: "failures", class: "causes", actions: found.more && h("a", { href: address() }, "Show all causes") },
    h("div", { class: "table" }, h("table", {},
      h("thead", {}, h("tr", {}, h("th", { class: "number" }, "Tasks"), h("th", {}, "Error, and the last call with it"))),
      h("tbody", {}, found.failures.map(({ cause, error, task, call, count: tasks }) => h("tr", { key: cause },
        h("td", { class: "number" }, count(tasks)),
        h("td", { class: "breakable" },
          h("div", {}, h("a", { href: address(cause), class: "error-text" }, [error.type, error.message].filter(Boolean).join(": "))),
          h("a", { href: "#task/" + encodeURIComponent(task), class: "mono muted" }, call))))))));
}

// timeline lets <run-timeline> load the run again while it runs, and whenever its counts change.
function timeline({ run, load }) {
  const state = JSON.stringify([run.calls, run.subtasks, run.started_at, run.status, run.status === "RUNNING" && run.seconds]);
  return h("run-timeline", { key: "timeline", source: { load, state } });
}
