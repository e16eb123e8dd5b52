// The packs of the cluster, and one pack: its tasks, variables, releases and nodes.

import { get, inPath, post, remove } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, firstLine, plural } from "../lib/format.js";
import { acceptDrops, chooseInstall, dropHint, progress, warningsFor } from "../lib/install.js";
import { mergeAlike, someNames } from "../lib/manynodes.js";
import { attempt, card, code, confirm, notice, say, signInTo, time } from "../lib/ui.js";

export async function show(page) {
  const { can, signal, path: [name] } = page;
  acceptDrops(page);
  await page.live(async (consistency) => {
    const [answer, env] = await Promise.all([
      name ? get("packs/" + encodeURIComponent(name), {}, { signal }) : get("packs", { consistency }, { signal }),
      can.packs && get("env", { consistency }, { signal }),
    ]);
    if (name) drawPack(page, answer, env?.variables);
    else drawList(page, answer.packs, env?.variables);
  });
}

const names = (list) => someNames(list.map(({ name }) => name));

// variablesOf returns the environment variables that the tasks of a pack need, and those that are set for it.
// Each has set if it has a value: who set it, when, and for which packs.
function variablesOf(pack, variables) {
  const own = variables.filter((v) => v.pack === pack.name);
  const needed = pack.tasks.flatMap((t) => t.secrets || []);
  return [...new Set([...needed, ...own.map((v) => v.name)])].sort().map((name) => ({
    name, set: own.find((v) => v.name === name) || variables.find((v) => v.name === name && v.pack === "*"),
  }));
}

const missing = (pack, variables) => (variables ? variablesOf(pack, variables).filter(({ set }) => !set) : []);

// ---- All packs ----

function drawList(page, packs, variables) {
  const scripts = packs.filter((p) => p.script);
  const compiled = packs.filter((p) => p.kind === "go");
  const installed = packs.filter((p) => !p.script && p.kind !== "go");
  const list = (some) => h("ul", { class: "packs" }, some.map((p) => row(p, missing(p, variables))));
  page.render("Packs",
    heading("Packs", page.can.packs ? installButton("Install a pack") : signInTo(page, "install packs")),
    progress(),
    installed.length ? card("Installed", {}, list(installed)) : page.who.user && !page.can.packs ? noPacks : firstPack(page),
    scripts.length > 0 && card("Scripts", {},
      h("p", { class: "muted" }, "Programs sent these to run their tasks. The cluster removes them when nobody uses them."),
      list(scripts)),
    compiled.length > 0 && card("Built in", {}, list(compiled)),
    dropHint(page));
}

const heading = (title, ...actions) => h("div", { class: "heading" }, h("h1", {}, title), actions);
const installButton = (text) => h("button", { class: "primary", onclick: chooseInstall }, text);

function row(p, missingVariables) {
  const about = firstLine(p.description) || p.tasks.map((t) => t.type.split(".").pop()).join(", ");
  return h("li", { key: p.name },
    h("a", { href: "#packs/" + p.name }, h("strong", {}, p.name), h("span", { class: "muted" }, about)),
    h("span", { class: "muted" }, plural(p.tasks.length, "task"), !p.script && p.version !== "0" && `, version ${p.version}`),
    h("span", { class: "summary" },
      missingVariables.length ? [badge("pending", "Needs"), names(missingVariables)] : readiness(p)));
}

const badge = (kind, text) => [h("span", { class: "badge " + kind }, text), " "];

// readiness says which nodes can run the tasks of a pack, or else what is wrong.
function readiness({ nodes, script }) {
  const [preparing, failed] = ["preparing", "failed"].map((status) => nodes.filter((n) => n.status === status));
  if (failed.length) return [badge("failure", "Failed"), `on ${names(failed)}: ${failed[0].error}`];
  if (preparing.length) return [badge("started", "Preparing"), "on " + names(preparing)];
  return readyOn(nodes, script);
}

// A script lists only the nodes that have needed it.
function readyOn(nodes, isScript) {
  if (isScript && !nodes.length) return [badge("", "Unused"), "Nodes prepare it when it gets tasks"];
  const ready = nodes.filter((n) => n.status === "ready");
  if (!ready.length) return [badge("", "Not ready"), "No node can run it yet"];
  const all = nodes.length > 1 ? `on ${isScript ? "" : "all "}${nodes.length} nodes` : "on " + names(nodes);
  return [badge("success", "Ready"), ready.length < nodes.length ? `on ${ready.length} of ${nodes.length} nodes` : all];
}

const noPacks = h("p", { class: "card" },
  "There are no packs yet. You may not install packs; ask an administrator to do that.");

const firstPack = (page) => card("Write your first pack", {},
  h("p", {}, "A pack is a folder of tasks, which all nodes can run. This makes one with two tasks as an example:"),
  code("pytasks pack init hello"),
  h("p", {}, page.can.packs ? "Then drop the folder on this page, or run:" : "Then install it:"),
  code("pytasks pack install hello"));

// ---- One pack ----

function drawPack(page, pack, variables) {
  const { act } = page;
  const mayChange = page.can.packs && pack.releases?.length > 0;
  const warnings = warningsFor(pack);
  page.render(pack.name,
    heading(pack.name, h("a", { class: "button", href: "#packs" }, "All packs"),
      page.can.packs && pack.kind !== "go" && !pack.script && installButton("Install a new release")),
    progress(),
    pack.description && h("p", { class: "doc" }, pack.description),
    warnings.length > 0 && notice("warning", warnings.map((text) => h("p", { key: text }, text))),
    tasksCard(page, pack),
    variables && variablesCard(pack, variablesOf(pack, variables), act),
    nodesCard(pack),
    pack.releases?.length > 0 && releasesCard(pack, mayChange, act),
    pack.packages?.length > 0 && card("Python packages", {}, h("p", { class: "mono" }, pack.packages.join(", "))),
    dropHint(page));
}

const tasksCard = (page, pack) => card(plural(pack.tasks.length, "task"), {
  actions: h("a", { href: `#tasks?type=${pack.name}.*` }, "Past and running tasks"),
}, h("ul", { class: "packs tasks" }, pack.tasks.map((t) => h("li", { key: t.type },
  h("a", { href: "#tasks?type=" + inPath(t.type) }, h("strong", {}, t.type), h("span", { class: "muted" }, firstLine(t.doc))),
  page.can.submit && !t.type.endsWith(".*") &&
    h("a", { class: "button", href: "#run/" + inPath(t.type), "aria-label": "Run " + t.type }, "Run")))));

const nodeStates = {
  preparing: badge("started", "Preparing"), failed: badge("failure", "Failed"), ineligible: badge("", "Cannot run it"),
};

function nodesCard({ nodes, script }) {
  const others = mergeAlike(nodes.filter((n) => n.status !== "ready"), "name");
  return card("Nodes", {}, h("p", {}, readyOn(nodes, script)), others.length > 0 && h("ul", { class: "packs" }, others.map((n) =>
    h("li", { key: n.name }, h("span", {}, nodeStates[n.status], n.name), h("span", { class: "reason" }, n.error)))));
}

// ---- Environment variables ----

const variablesCard = (pack, list, act) => list.length > 0 && card("Environment variables", {},
  h("p", { class: "muted" }, "API keys, passwords and other settings that the tasks need. Nobody can read their values here."),
  h("ul", { class: "packs" }, list.map(({ name, set }) => h("li", { key: name },
    h("strong", { class: "mono" }, name),
    h("span", {}, !set ? [badge("pending", "Missing"), "Tasks that need it fail"]
      : ["Set ", time(set.changed_at), set.changed_by && " by " + set.changed_by, set.pack === "*" && ", for all packs"]),
    valueForm(pack, name, set, act)))));

function valueForm(pack, name, set, act) {
  const onsubmit = async (event) => {
    event.preventDefault();
    const { value } = event.target.elements;
    const body = { name, pack: pack.name, value: value.value.replace(/\r?\n$/, "") };
    await act(`${name} was set. Tasks get it from now on.`, async () => {
      await post("env", {}, body);
      value.value = "";
    });
  };
  const clear = async () => {
    const content = h("p", {}, "Tasks that need it fail until you set it again.");
    if (await confirm(`Remove the value of ${name}?`, "Remove " + name, { danger: true, content })) {
      await act(`${name} was removed.`, () => remove("env/" + encodeURIComponent(name), { pack: pack.name }));
    }
  };
  return h("form", { class: "value", onsubmit },
    // A password field would lose the line breaks of keys.
    h("textarea", {
      name: "value", class: "secret", rows: 1, required: true, autocomplete: "off", spellcheck: "false",
      "aria-label": "Value of " + name, placeholder: set ? "New value" : "Value", onkeydown: submitOnEnter,
    }),
    h("button", { "aria-label": (set ? "Replace " : "Set ") + name }, set ? "Replace" : "Set"),
    set?.pack === pack.name &&
      h("button", { type: "button", class: "quiet", "aria-label": "Remove " + name, onclick: clear }, "Remove"));
}

function submitOnEnter(event) {
  if (event.key !== "Enter" || event.shiftKey) return;
  event.preventDefault();
  event.target.form.requestSubmit();
}

// ---- Releases ----

function releasesCard(pack, mayChange, act) {
  const removeAll = () => removeReleases(pack, undefined, act);
  const actions = mayChange && h("button", { class: "danger", onclick: removeAll }, "Remove this pack");
  return card("Releases", { actions },
    h("p", { class: "muted" }, "Installing changed files makes a new release. Tasks that are already waiting keep theirs."),
    h("ul", { class: "packs" }, pack.releases.toReversed().map((r) => h("li", { key: r.release },
      h("span", {}, h("span", { class: "mono" }, r.release, " "), r.current && badge("success", "Current")),
      h("span", { class: "muted" }, "Installed ", time(r.installed_at), ", ", bytes(r.size),
        r.unfinished > 0 && `, ${plural(r.unfinished, "unfinished task")}`),
      mayChange && !r.current && releaseActions(pack, r, act)))));
}

function releaseActions(pack, { release, script }, act) {
  const use = () => switchTo(pack.name, release, act);
  const removeIt = () => removeReleases(pack, release, act);
  return h("div", { class: "actions" },
    !script && h("button", { "aria-label": "Use release " + release, onclick: use }, "Use this release"),
    h("button", { class: "quiet", "aria-label": "Remove release " + release, onclick: removeIt }, "Remove"));
}

async function switchTo(name, release, act) {
  const content = h("p", {}, "New tasks run on it. Tasks that were already submitted keep their release.");
  if (await confirm(`Use release ${release}?`, "Use this release", { content })) {
    await act(`${name} uses release ${release} now.`, () => post(`packs/${encodeURIComponent(name)}/rollback`, { release }));
  }
}

// removeReleases removes a release, or the whole pack if release is undefined.
async function removeReleases({ name, releases }, release, act) {
  const what = release ? "release " + release : name;
  const unfinished = releases.filter((r) => !release || r.release === release).reduce((sum, r) => sum + r.unfinished, 0);
  const tasks = plural(unfinished, "unfinished task");
  const content = h("p", {}, unfinished ? `${tasks} will fail, because they need it.`
    : release ? "No unfinished task needs it." : "Its tasks cannot run any more. The results of finished tasks stay.");
  const action = unfinished ? `Remove it and fail ${tasks}` : "Remove " + what;
  if (!(await confirm(`Remove ${what}?`, action, { danger: true, content }))) return;
  const send = () => remove("packs/" + encodeURIComponent(name), { release, force: unfinished > 0 || undefined });
  if (release) return act(`The ${what} was removed.`, send);
  if (await attempt(send)) {
    say(`${name} was removed.`);
    location.hash = "packs";
  }
}
