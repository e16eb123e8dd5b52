// One workflow: a picture of its steps, and the step that the user has chosen.

import { get, post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, duration, plural } from "../lib/format.js";
import { argsInWords } from "../lib/tasklist.js";
import {
  actionButton, badge, card, confirm, errorNotice, facts, isFinished, notice, say, signInTo, statusWord, time, withCode,
} from "../lib/ui.js";
import { copyValue, filesOf } from "../lib/value.js";
import { layout } from "./workflow/layout.js";

export async function show(page) {
  const id = page.path[0] || "";
  // view also has workflow and picture, and about the chosen step: failures, some parts that have failed, and why it
  // waits.
  const view = { page, results: new Map() };
  await page.live(async (consistency) => {
    if (!view.workflow || !isFinished(view.workflow) || consistency !== "stale") {
      view.workflow = await get("workflows/" + encodeURIComponent(id), {}, { signal: page.signal, exact: true });
      view.picture ||= layout(view.workflow.steps); // reruns do not change it
    }
    [view.failures, view.why] = await Promise.all([failedParts(view, consistency), whyWaiting(view)]);
    draw(view);
  }, 1000);
}

const shownFailures = 5;

async function failedParts(view, consistency) {
  const { page, workflow } = view;
  const step = chosenStep(view);
  if (!step.parts?.failed || !mayList(page)) return [];
  const { items } = await get("task", {
    workflow: workflow.id, step: step.name, status: "FAILURE", limit: shownFailures, fields: "preview", consistency,
  }, { signal: page.signal, exact: true });
  return items.filter((t) => t.part !== undefined); // the task of the step has failed, too
}

// mayList reports whether the user may list tasks. Callers without a token can often only open those whose id
// they know.
const mayList = ({ who, can }) => who.user || can.read;

// whyWaiting explains why the chosen step, or one of its parts, has not started although it could.
async function whyWaiting(view) {
  const { page: { signal }, workflow } = view;
  const step = chosenStep(view);
  let id = step.status === "PENDING" && step.task;
  if (step.status === "STARTED" && step.parts && mayList(view.page)) {
    const query = { workflow: workflow.id, step: step.name, status: "PENDING", limit: 1, consistency: "stale" };
    id = (await get("task", query, { signal })).items[0]?.id;
  }
  return id ? get(`task/${id}/explain`, {}, { signal }).catch(() => null) : null; // the task may be gone
}

function draw(view) {
  const { page, workflow } = view;
  const step = chosenStep(view);
  page.render(workflow.name || "Workflow",
    heading(view),
    h("section", { class: "card", "aria-label": "Steps" }, summary(workflow), picture(view, step)),
    chosen(view, step));
}

// chosenStep is the step that the user has chosen. Until then, it is one that has failed, one that runs, or the
// last one.
const chosenStep = ({ page, workflow: { steps } }) => steps.find((s) => s.name === page.query.get("step")) ||
  steps.find((s) => s.status === "FAILURE") || steps.find((s) => s.status === "STARTED") || steps.at(-1);

const mayChange = ({ page: { can, who }, workflow: { owner } }) => can.cancel || (owner ? owner === who.user : can.submit);

function heading(view) {
  const { page, workflow } = view;
  const { name, status } = workflow;
  const cancel = async () => {
    const content = h("p", {}, "Running tasks are stopped at once. Steps that have finished keep their results.");
    if (!(await confirm("Cancel this workflow?", "Cancel the workflow", { danger: true, content }))) return;
    await post(`workflows/${workflow.id}/cancel`);
    say("Cancelled.");
    await page.refresh("default");
  };
  const actions = !mayChange(view) ? signInTo(page, isFinished(workflow) ? "run it again" : "cancel it")
    : !isFinished(workflow) ? actionButton("Cancel", { class: "danger" }, cancel)
      : [
        status !== "SUCCESS" && rerunButton(view, status === "FAILURE" ? "Run failed steps again" : "Run the rest",
          { only: "failed" }, { class: "primary" }),
        rerunButton(view, "Run changed steps again", { only: "changed" },
          { title: "Steps whose code has changed, and the steps that wait for them" }),
      ];
  return h("div", { class: "heading" },
    h("h1", {}, name ? h("a", {
      class: "plain", href: "#workflows?name=" + encodeURIComponent(name), title: "All workflows with this name",
    }, name) : "Workflow", " ", badge(status)),
    h("div", { class: "actions" }, actions));
}

const rerunButton = (view, text, what, props) => actionButton(text, props, async () => {
  const { steps } = await post(`workflows/${view.workflow.id}/rerun`, {}, what);
  say(steps.length ? `Running ${plural(steps.length, "step")} again: ${listed(steps)}` : "Nothing has changed since the steps last ran.");
  await view.page.refresh("default");
});

function summary({ created_at: created, finished_at: finished, owner, reruns, steps }) {
  const ended = steps.filter((s) => isFinished(s) || s.status === "SKIPPED").length;
  return facts(["Steps", `${count(ended)} of ${count(steps.length)} finished`], ["Started", time(created)],
    ["Finished", finished && time(finished)], ["Run again", reruns > 0 && plural(reruns, "time")], ["Owner", owner]);
}

// picture shows each step as a link. Lines lead to the steps that wait for it.
function picture({ workflow, picture: { width, height, places, lines } }, current) {
  const size = { width: width + "px", height: height + "px" };
  const box = (step) => h("a", {
    href: `#workflow/${workflow.id}?step=${encodeURIComponent(step.name)}`, title: step.name,
    class: "step " + step.status.toLowerCase(), "aria-current": step === current ? "true" : null,
    "aria-description": step.after.length ? "After " + listed(step.after) : null,
  }, h("strong", {}, step.name), " ", h("span", {}, progress(step)), step.parts && partsBar(step.parts));
  return h("div", { class: "graph", created: (graph) => queueMicrotask(() => showCurrent(graph)) },
    h("div", { style: size },
      h("svg", { viewBox: `0 0 ${width} ${height}`, "aria-hidden": "true", style: size }, h("path", { d: lines })),
      h("ul", {}, workflow.steps.map((step) => h("li", { key: step.name, style: places.get(step.name) }, box(step))))));
}

// listed writes the first names of a list that can be long.
const listed = (names) => (names.length <= 6 ? names.join(", ")
  : `${names.slice(0, 5).join(", ")} and ${count(names.length - 5)} others`);

// showCurrent scrolls a large picture to the chosen step, but not the page.
function showCurrent(graph) {
  const box = graph.querySelector("[aria-current]").getBoundingClientRect();
  const frame = graph.getBoundingClientRect();
  graph.scrollTo(box.left - frame.left - (frame.width - box.width) / 2, box.top - frame.top - (frame.height - box.height) / 2);
}

// A step is SCHEDULED until the steps before it have finished.
const stepWord = (status) => ({ SCHEDULED: "Not started", UNKNOWN: "Deleted" })[status] || statusWord(status);

function progress({ status, parts, started_at: start, finished_at: end }) {
  if (parts && status === "STARTED") return `Running, ${count(parts.finished)} of ${count(parts.total)}`;
  const took = start && duration(((end ? new Date(end) : Date.now()) - new Date(start)) / 1000);
  return [stepWord(status), took].filter(Boolean).join(", ");
}

const partsBar = ({ total, finished, failed }) => h("span", { class: "bar" },
  h("span", { class: "done", style: { width: (100 * (finished - failed)) / (total || 1) + "%" } }),
  h("span", { class: "failed", style: { width: (100 * failed) / (total || 1) + "%" } }));

// chosen shows everything about one step.
function chosen(view, step) {
  const { page, workflow } = view;
  const tasks = `#tasks?workflow=${workflow.id}&step=${encodeURIComponent(step.name)}`;
  const again = isFinished(workflow) && mayChange(view) && rerunButton(view, "Run again from here", { from: step.name });
  return card(step.name, { key: step.name, actions: again },
    facts(
      ["Status", h("span", { class: "badge " + step.status.toLowerCase() }, stepWord(step.status))],
      ["Task", step.type && h("a", { href: "#task/" + step.task }, step.type)],
      ["Waits for", listed(step.after)],
      ["Started", step.started_at && time(step.started_at)],
      ["Parts", step.parts && [`${count(step.parts.finished)} of ${count(step.parts.total)} finished`,
        mayList(page) && [". ", h("a", { href: tasks }, "Show them")]]],
      ["Failed parts", step.parts?.failed > 0 && h("a", { href: tasks + "&status=FAILURE" }, count(step.parts.failed))]),
    view.why?.status === "PENDING" && notice("info",
      h("p", {}, step.parts ? "Some parts wait: " : "It waits: ", withCode(view.why.reason), "."),
      view.why.advice && h("p", {}, withCode(view.why.advice))),
    step.reason === "deleted" && notice("info", "The result of this step is no longer kept."),
    step.error && (step.status === "SKIPPED" ? notice("info", `Skipped: ${step.error.message}.`)
      : errorNotice({ message: step.parts ? step.error.message : `${step.error.type}: ${step.error.message}` })),
    step.error && !step.parts && step.status === "FAILURE" &&
      h("p", {}, h("a", { href: "#task/" + step.task }, "Show the traceback and the log")),
    view.failures.length > 0 && h("ul", { class: "entries failures" }, view.failures.map((t) => h("li", { key: t.id },
      h("a", { href: "#task/" + t.id }, "Part " + count(t.part)), " ", h("span", { class: "muted mono" }, argsInWords(t)),
      h("div", { class: "error-text" }, t.error && `${t.error.type}: ${t.error.message}`)))),
    "result" in step && result(view, step),
    step.result_at && h("p", {}, h("a", { href: "#task/" + step.task }, "Show the result"), ", which is large"));
}

function result({ results }, { task, result: value }) {
  if (!results.has(task)) results.set(task, { value, fileAt: filesOf(task) }); // see <json-value>
  return h("div", {}, h("h3", {}, "Result ", copyValue(value)), h("json-value", { data: results.get(task) }));
}
