// Running a task: choose its type, fill in the arguments, and see the result. The page also shows how to
// make the same call from programs.

import { get, inPath, post, queryText } from "../lib/api.js";
import { commandLine, curl, python } from "./run/calls.js";
import { splitArguments } from "../lib/celery.js";
import { h } from "../lib/dom.js";
import { firstLine, sentence } from "../lib/format.js";
import { Form } from "./run/form.js";
import { parse, print } from "../lib/json.js";
import { chosenOptions, nameAt, optionsOf, requestOf } from "./run/options.js";
import { options } from "./run/optiontable.js";
import { Outcome } from "./run/outcome.js";
import { card, code, copy, errorNotice, field, focusWithKeyboard, notice } from "../lib/ui.js";

export const show = (page) => (page.path[0] ? showForm(page, page.path[0]) : showTypes(page));

// ---- Choosing a task ----

async function showTypes(page) {
  if (!page.can.submit) return page.render("Run a task", h("h1", {}, "Run a task"), mayNotRun(page.who));
  const withForms = (p) => ({ ...p, tasks: p.tasks.filter((t) => !t.type.endsWith(".*")) });
  const packs = (await loadPacks(page)).map(withForms).filter((p) => p.tasks.length);
  const hasOwn = packs.some((p) => p.kind !== "go");
  // Packs that are part of the program come last.
  packs.sort((a, b) => (a.kind === "go") - (b.kind === "go"));
  let search = "";
  const oninput = (event) => {
    search = event.target.value;
    draw();
  };
  const draw = () => {
    const words = search.toLowerCase().split(/\s+/);
    const matches = (t) => words.every((word) => `${t.type} ${t.doc || ""}`.toLowerCase().includes(word));
    const groups = packs.map((p) => ({ ...p, tasks: p.tasks.filter(matches) })).filter((p) => p.tasks.length);
    page.render("Run a task",
      h("div", { class: "heading" }, h("h1", {}, "Run a task")),
      h("div", { class: "task-types", onkeydown: moveWithArrows },
        h("input", {
          type: "search", "aria-label": "Search tasks", placeholder: "Search tasks", created: focusWithKeyboard, oninput,
        }),
        h("p", { class: "visually-hidden", role: "status" }, search && `${groups.flatMap((p) => p.tasks).length} tasks found`),
        groups.map((p) => card(p.name, { key: p.name }, p.description && h("p", { class: "muted" }, firstLine(p.description)),
          h("ul", {}, p.tasks.map((t) => h("li", { key: t.type }, h("a", { href: "#run/" + inPath(t.type) },
            h("span", { class: "name" }, t.type), h("span", { class: "muted" }, firstLine(t.doc)))))))),
        !groups.length && h("p", { class: "empty" }, `No task matches “${search}”.`)),
      !hasOwn && !search && addYourOwn(page));
  };
  draw();
}

// loadPacks returns all packs. Callers who may not list packs can still ask for each one.
async function loadPacks({ can, signal }) {
  if (can.read) return (await get("packs", { consistency: "stale" }, { signal })).packs;
  const names = new Set(Object.keys(await get("tasks", {}, { signal })).map(packOf));
  return Promise.all([...names].map((name) => get("packs/" + name, {}, { signal })));
}

const packOf = (type) => type.split(".")[0];

const example = `from pytasks import task

@task
def greet(name: str) -> str:
    """Says hello."""
    return "Hello, " + name`;

const addYourOwn = (page) => card("Add your own tasks", {},
  h("p", {}, "Every function with ", h("code", {}, "@task"), " gets a form here. Save this as ", h("code", {}, "hello/main.py"),
    ":"),
  code(example),
  h("p", {}, "Then install the folder ", page.can.packs ? h("a", { href: "#packs" }, "as a pack") : "as a pack", ":"),
  code("pytasks pack install hello"));

// moveWithArrows moves between the search field and the tasks. Enter opens the first task.
function moveWithArrows(event) {
  const links = [...event.currentTarget.querySelectorAll("li a")];
  const from = links.indexOf(document.activeElement);
  if (event.key === "Enter" && from < 0) links[0]?.click();
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (!step) return;
  event.preventDefault();
  (links[from + step] || (step < 0 && event.currentTarget.querySelector("input")))?.focus();
}

// ---- The form of a task ----

async function showForm(page, type) {
  const { signal, query } = page;
  const from = query.get("from");
  const earlier = from && await get("task/" + encodeURIComponent(from), {}, { signal, exact: true }).catch(ifMissing);
  // The call runs on the current release of a pack, and on the newest version of the user's script.
  const script = earlier?.release?.startsWith("script+") ? earlier.newer_release || earlier.release : "";
  const release = query.get("release") || script;
  const pack = await get("packs/" + encodeURIComponent(packOf(type)), { release }, { signal, exact: true }).catch(ifMissing);
  const task = pack?.tasks.find((t) => t.type === type);
  if (task) new RunForm(page, task, release, earlier).draw();
  else page.render(type, heading(type), notice("error", h("p", {}, "The cluster has no task with this name.")));
}

function ifMissing(err) {
  if (err.status !== 404) throw err;
}

const heading = (type) =>
  h("div", { class: "heading" }, h("h1", {}, type), h("a", { class: "button", href: "#run" }, "All tasks"));

const languages = { curl: ["curl", curl], python: ["Python", python], cli: ["Command line", commandLine] };
let language = "curl"; // stays chosen when the user opens another task

class RunForm {
  #options = {}; // texts by name
  #optionProblems = {};
  #optionsOpen = false;
  #problem; // why the last call was refused
  #sending = false;
  #outcome; // of the last call
  #following; // ends when the next call starts

  constructor(page, task, release, earlier) {
    Object.assign(this, { page, task, release, earlier });
    if (earlier) this.#options = optionsOf(earlier, task);
    this.#optionsOpen = Object.values(this.#options).some(Boolean);
    const args = splitArguments(earlier?.args).args || (page.query.has("args") ? parse(page.query.get("args")) : {});
    this.form = new Form(task.schema, args, { changed: () => this.draw(), signal: page.signal });
  }

  // call describes the call for run/calls.js.
  get call() {
    return {
      type: this.task.type, schema: this.task.schema, args: this.form.args, needsToken: !this.page.who.anonymous,
      options: { ...chosenOptions(this.#options), ...(this.release && { release: this.release }) },
      pauses: this.earlier?.retry,
    };
  }

  draw() {
    const { type, doc } = this.task;
    const allowed = mayRun(this.page.who, this.task) && (!this.task.runs_code || this.page.can.packs);
    this.page.render(type,
      heading(type),
      doc && h("p", { class: "muted" }, doc),
      !allowed && mayNotRun(this.page.who, type),
      h("div", { class: "run" },
        this.#form(allowed),
        h("div", { class: "stack" }, this.#outcome ? this.#outcome.describe() : noOutcome, this.#examples())));
  }

  #form(allowed) {
    const { form, earlier } = this;
    const disabled = !allowed || this.#sending || form.uploading;
    const onsubmit = (event) => { event.preventDefault(); if (!disabled) this.#run(); };
    return h("form", { class: "card form", "aria-label": "Arguments", novalidate: true, onsubmit, onkeydown: runWithKeys },
      earlier && h("p", { class: "muted" }, "Filled in from ", h("a", { href: "#task/" + earlier.id }, "an earlier task"), "."),
      this.page.query.has("from") && !earlier && notice("warning", "The cluster does not have the earlier task any more."),
      this.release && h("p", { class: "muted" }, this.#code()),
      form.fields(),
      !Object.keys(this.task.schema.properties).length && !this.task.schema.additionalProperties &&
        h("p", { class: "muted" }, "This task has no arguments."),
      this.#optionFields(),
      this.#problem && errorNotice(this.#problem),
      h("div", { class: "actions" },
        h("button", { class: "primary", disabled, title: "Ctrl+Enter" }, "Run"),
        h("button", { type: "button", class: "quiet", onclick: () => form.switchMode() },
          form.editsJSON ? "Back to the form" : "Edit as JSON"),
        h("button", { type: "button", class: "quiet", onclick: () => this.#copyLink() }, "Copy link")));
  }

  // #code says which code runs, and offers the other version of a script that has changed.
  #code() {
    const { release, earlier } = this;
    if (!release.startsWith("script+")) return `Runs on the release ${release}.`;
    if (!earlier?.newer_release) return "Runs the same version of the script.";
    const link = (text, other) =>
      h("a", { href: "#run/" + inPath(earlier.type) + queryText({ from: earlier.id, release: other }) }, text);
    return release === earlier.release ? ["Runs the same code again. ", link("Run the newest code", earlier.newer_release)]
      : ["Runs the newest code. ", link("Run the same code again", earlier.release)];
  }

  #optionFields() {
    return h("details", { open: this.#optionsOpen, ontoggle: (event) => { this.#optionsOpen = event.target.open; } },
      h("summary", {}, "Options"),
      h("div", { class: "options" }, options.map(({ name, label, hint }) => {
        const problem = this.#optionProblems[name];
        const oninput = (event) => {
          this.#options[name] = event.target.value;
          delete this.#optionProblems[name];
          this.draw();
        };
        return h("div", { key: name }, field(label,
          h("input", { value: this.#options[name] || "", autocomplete: "off", "aria-invalid": problem ? "true" : null, oninput }),
          problem ? h("span", { class: "problem" }, problem) : hint));
      })));
  }

  #examples() {
    const choose = (event) => { language = event.target.value; this.draw(); };
    return card("Call it from your programs", {},
      h("div", { class: "radios", role: "radiogroup", "aria-label": "Language" },
        Object.entries(languages).map(([value, [text]]) => h("label", { key: value },
          h("input", { type: "radio", name: "language", value, checked: value === language, onchange: choose }), text))),
      code(languages[language][1](this.call)));
  }

  #copyLink() {
    const query = queryText({ release: this.release, args: print(this.form.args) });
    return copy(location.href.split("#")[0] + "#run/" + inPath(this.task.type) + query);
  }

  async #run() {
    this.#problem = undefined;
    if (!this.form.check()) return showProblem();
    this.#sending = true;
    this.draw();
    try {
      this.#follow(await post("task", { wait: "0.3s" }, requestOf(this.call), { signal: this.page.signal, exact: true }));
    } catch (err) {
      if (this.page.signal.aborted) return;
      this.#refuse(err);
    }
    this.#sending = false;
    this.draw();
    if (!showProblem() && !this.#problem) document.querySelector(".result").scrollIntoView({ block: "nearest" });
  }

  #follow(task) {
    this.#following?.abort();
    this.#following = new AbortController();
    const signal = AbortSignal.any([this.#following.signal, this.page.signal]);
    this.#outcome = new Outcome(task, { changed: () => this.draw(), signal });
  }

  // #refuse shows why the node refused the call, at the fields if possible.
  #refuse(err) {
    this.#problem = err;
    if (!Array.isArray(err.errors)) return;
    const hasField = (e) => e.code === "option" && options.some(({ name }) => name === nameAt(e.param));
    for (const e of err.errors.filter(hasField)) {
      this.#optionProblems[nameAt(e.param)] = e.want ? `This must be ${e.want}.` : sentence(e.message);
      this.#optionsOpen = true;
    }
    const rest = this.form.refuse(err.errors.filter((e) => !hasField(e)));
    this.#problem = rest.length ? { message: rest.map((e) => e.message).join(" ") } : undefined;
  }
}

const noOutcome = card("Result", { class: "result" }, h("p", { class: "muted" }, "Run the task to see its result here."));

// showProblem moves to the first field with a problem, if there is one.
function showProblem() {
  const wrong = document.querySelector("main [aria-invalid=true], main .problem[tabindex]");
  wrong?.focus();
  return wrong;
}

function runWithKeys(event) {
  if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  event.currentTarget.requestSubmit();
}

// ---- Permissions ----

function mayRun(who, { type, require_authorization: isProtected }) {
  const listed = who.allowed_tasks.some((t) => t === type || (t.endsWith("*") && type.startsWith(t.slice(0, -1))));
  return listed || (!isProtected && who.can.submit_all);
}

const mayNotRun = (who, type) => notice("warning", h("p", {}, h("strong", {}, `You may not run ${type || "tasks"}.`)),
  who.user ? h("p", {}, "An administrator can allow it: ", h("code", {}, `pytasks user allow ${who.user} ${type || "TASK"}`))
    : h("p", {}, h("a", { href: "#signin?to=" + encodeURIComponent(location.hash.slice(1)) }, "Sign in"), " to run it."));
