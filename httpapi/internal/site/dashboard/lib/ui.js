// Parts that several pages use. Each function returns a description for render, see dom.js.

import { h, render } from "./dom.js";
import { ago, bytes, date, duration, sentence, short } from "./format.js";

const statusWords = {
  SCHEDULED: "Scheduled", PENDING: "Waiting", STARTED: "Running", RETRY: "Retrying", SUCCESS: "Succeeded", FAILURE: "Failed",
  REVOKED: "Cancelled", SKIPPED: "Skipped", STOPPED: "Stopped",
};
export const statusWord = (status) => statusWords[status] || status;

// isFinished reports whether a task has ended, in whatever way.
export const isFinished = ({ status }) => ["SUCCESS", "FAILURE", "REVOKED"].includes(status);

// badge shows the status of a task.
export const badge = (status) => h("span", { class: "badge " + status.toLowerCase() }, statusWord(status));

// time shows how long ago something was, and the exact time in a tooltip.
export const time = (t) => (t ? h("time", { datetime: t, title: date(t) }, ago(t)) : "–");

// notice shows a message with a border in the colour of its kind: "info", "warning" or "error".
export const notice = (kind, ...content) =>
  h("div", { class: "notice " + kind, role: kind === "error" ? "alert" : null }, ...content);

// withCode shows a message of the server, which can have code between `backticks`.
export const withCode = (text) =>
  (text || "").split(/`([^`\n]+)`/).map((part, i) => (i % 2 ? h("code", {}, part) : part));

// errorNotice shows an error and its detail: advice or a traceback.
export const errorNotice = ({ message, detail }) => notice("error", h("p", {}, withCode(sentence(message))),
  detail && (detail.includes("\n") ? h("pre", { class: "traceback", tabindex: 0 }, detail) : h("p", {}, withCode(detail))));

// problems shows what is wrong with the cluster, from the health in GET /cluster.
export const problems = (health) => health.problems.map(({ severity, message, fix }) =>
  notice(severity, h("p", {}, h("strong", {}, message)), fix && h("p", {}, fix)));

// card is a box with a heading. Its props can have actions, which are buttons beside the heading, a class and
// a key.
export const card = (title, props, ...content) =>
  h("section", { key: props.key, class: "card " + (props.class || ""), "aria-label": title },
    h("header", {}, h("h2", {}, title), h("div", { class: "actions" }, props.actions)), ...content);

// facts is a list of names and values. Pairs without a value are left out.
export const facts = (...pairs) => h("dl", { class: "facts" },
  pairs.filter(([, value]) => value !== undefined && value !== null && value !== "" && value !== false)
    .map(([name, value]) => h("div", { key: name }, h("dt", {}, name), h("dd", {}, value))));

// field is a form field with its label. hint is a line below it, and problem says what is wrong with the value.
// Screen readers read these texts after the label, not as a part of it.
export function field(label, control, hint, problem) {
  const isText = typeof hint === "string";
  const description = [problem, isText && hint].filter(Boolean).join(" ");
  if (description) control.props["aria-description"] = description;
  if (problem) control.props["aria-invalid"] = "true";
  return h("label", { class: "field" }, h("span", { class: "label" }, label), control,
    problem && h("span", { class: "problem", "aria-hidden": "true" }, problem),
    hint && h("span", { class: "hint", "aria-hidden": isText ? "true" : null }, hint));
}

// focusWithKeyboard puts the focus on the first field of a page: { created: focusWithKeyboard }. It does
// nothing on phones, where the keyboard would cover the page.
export const focusWithKeyboard = (input) => queueMicrotask(() => matchMedia("(pointer: coarse)").matches || input.focus());

// gpuFacts returns the facts about the GPUs of a task or a run. Without nvidia-smi, only the time is known.
export const gpuFacts = ({ gpu_seconds: held, gpu_busy_seconds: busy = 0, peak_gpu_memory: memory }) => [
  ["GPU time", held && [duration(Number(held)), (busy || memory) && `, cards ${Math.round(100 * busy / held)} % busy`]],
  ["Peak memory of a GPU", memory && bytes(memory)],
];

// meters show how much of a node its tasks use, and how busy the whole machine is.
export const meters = (node) => [
  h("p", { class: "meter" }, "Used by tasks"),
  meter("CPU", node.used.cpu, node.resources.cpu, short),
  meter("Memory", node.used.memory, node.resources.memory, bytes),
  node.resources.gpu > 0 && meter("GPU", node.used.gpu_exact ?? node.used.gpu, node.resources.gpu, short),
  node.taken?.gpu > 0 && h("p", { class: "meter" }, h("span", {}, "GPUs that others use"), h("span", {}, String(node.taken.gpu))),
  node.status === "alive" && h("p", { class: "meter", title: "With all programs, not only tasks" },
    h("span", {}, "Whole machine"),
    h("span", {}, `${Math.round(100 * node.load)} % busy`, node.free_memory && `, ${bytes(node.free_memory)} of memory free`)),
];

// meter shows how much of one resource is in use.
export function meter(name, used, all, format) {
  const part = all ? Math.min(1, used / all) : 0;
  return h("div", { class: "meter" }, h("span", {}, name), h("span", {}, `${format(used)} of ${format(all)}`),
    h("div", { class: "bar" }, h("div", { style: { width: 100 * part + "%" } })));
}

// nodeState says in one word what a node does.
export const nodeState = (n) => (n.temporary && n.status !== "alive" && "Gone") ||
  ({ failed: "Down", left: "Stopped" })[n.status] || (n.unreachable && "Unreachable") ||
  (n.drained ? "Drained" : n.draining ? "Draining" : "Up");

const badges = { Up: "success", Down: "failure", Unreachable: "failure" };

export const nodeBadge = (n) =>
  h("span", { class: "badge " + (badges[nodeState(n)] || "") }, nodeState(n));

// code shows text that people copy, with a button that copies it.
export const code = (text) => h("div", { class: "code" }, h("pre", { tabindex: 0 }, text), copyButton(text));

export const copyButton = (text, label = "Copy") =>
  h("button", { type: "button", class: "quiet", onclick: () => copy(text) }, label);

// copy puts text on the clipboard.
export async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    copySelection(text); // browsers offer navigator.clipboard only on HTTPS and localhost
  }
  say("Copied.");
}

function copySelection(text) {
  const before = document.activeElement;
  const area = document.createElement("textarea");
  area.value = text;
  (before.closest("dialog") || document.body).append(area); // elements behind a window cannot be selected
  area.select();
  document.execCommand("copy");
  area.remove();
  before.focus({ preventScroll: true });
}

// attempt does what the user asked for, and returns whether it worked. If not, a window says why.
export async function attempt(action) {
  try {
    await action();
    return true;
  } catch (err) {
    await dialog("This did not work", (close) => [errorNotice(err), dialogButtons(close, "Close")]);
    return false;
  }
}

// actionButton is a button that cannot be pressed again while work, an async function, runs.
export const actionButton = (text, props, work) => h("button", {
  type: "button", ...props,
  onclick: async ({ currentTarget: button }) => {
    button.disabled = true;
    await attempt(work);
    button.disabled = false;
    if (document.activeElement === document.body) button.focus();
  },
}, text);

// signInTo links to the sign-in page if nobody is signed in. what is the end of "Sign in to …".
export const signInTo = (page, what) => !page.who.user &&
  h("a", { key: "sign-in", href: "#signin?to=" + encodeURIComponent(location.hash.slice(1)) }, "Sign in to " + what);

// say shows a short message for some seconds, also above windows. Screen readers read it aloud.
export function say(text) {
  const messages = document.getElementById("messages");
  const message = document.createElement("p");
  message.textContent = text;
  messages.append(message);
  messages.hidePopover();
  messages.showPopover(); // the popover that opens last is on top
  setTimeout(() => message.remove(), 5000);
}

// confirm asks a question and returns whether the user agreed. action is the text of the button, such as
// "Cancel 12 tasks". content is shown below the question.
export function confirm(question, action, { danger = false, content } = {}) {
  return dialog(question, (close) => [
    content,
    dialogButtons(close, "Go back",
      h("button", { type: "button", class: danger ? "danger" : "primary", onclick: () => close(true) }, action)),
  ]).then(Boolean);
}

// dialogButtons are at the end of a dialog. The first button only closes it; leave is its text.
export const dialogButtons = (close, leave, ...others) => h("div", { class: "actions" },
  h("button", { type: "button", class: others.length ? "quiet" : "primary", onclick: () => close() }, leave), others);

// dialog shows a dialog above the page. content(close, update) returns its content. The promise resolves to the
// value that was passed to close, or to undefined after Escape.
export function dialog(title, content) {
  return new Promise((done) => {
    const element = document.body.appendChild(document.createElement("dialog"));
    element.setAttribute("aria-label", title);
    let result;
    const close = (value) => { result = value; element.close(); };
    const update = () => render(element, h("h2", {}, title), content(close, update));
    element.onclose = () => { element.remove(); done(result); };
    update();
    element.showModal();
  });
}
