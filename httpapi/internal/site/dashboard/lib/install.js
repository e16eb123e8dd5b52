// Installs packs that the user drops on the page, chooses, or names by their URL.

import { postSlow } from "./api.js";
import { isLeftOut, scriptFiles, tarGz } from "./archive.js";
import { h } from "./dom.js";
import { duration } from "./format.js";
import { withoutIgnored } from "./ignore.js";
import { attempt, dialog, dialogButtons, errorNotice, field, say } from "./ui.js";

// The installation continues when the user opens another page, so its state is not part of a page.
let current; // { name, since, stop, problem }
let latest; // the answer to the last successful installation
let changed = () => {}; // shows the page again
let dragging; // a timer while the user drags files over the page
let closeDialog = () => {};

// warningsFor returns the warnings about a release that was just installed. It leaves out missing variables,
// because the page of the pack asks for their values.
export function warningsFor(pack) {
  if (latest?.name !== pack.name || latest.release !== pack.release) return [];
  return (latest.warnings || []).filter((text) => !/pytasks (var|env) set/.test(text));
}

// acceptDrops lets the user drop packs anywhere on the page.
export function acceptDrops(page) {
  changed = () => { if (!page.signal.aborted) page.refresh("default").catch(() => {}); };
  const on = (type, handle) => addEventListener(type, (event) => {
    if (!event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    handle(event);
  }, { signal: page.signal });
  const stopDragging = () => {
    dragging = clearTimeout(dragging);
    document.body.classList.remove("dragging");
  };
  const showHint = () => {
    document.body.classList.add("dragging");
    clearTimeout(dragging);
    dragging = setTimeout(stopDragging, 600); // browsers repeat dragover while the files are over the page
  };
  // If the page changes while files are over it, browsers ask with dragenter whether it still accepts them.
  on("dragenter", showHint);
  on("dragover", showHint);
  on("drop", async (event) => {
    stopDragging();
    closeDialog();
    if (!page.can.packs) return say(mayNotInstall);
    // Browsers clear the items after the event, so get the entries now.
    const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
    await attempt(async () => installFiles((await Promise.all(entries.map(filesIn))).flat()));
  });
  page.signal.addEventListener("abort", stopDragging);
}

// filesIn returns the files in a dropped folder, or the dropped file.
async function filesIn(entry) {
  const path = entry.fullPath.slice(1);
  if (isLeftOut(path)) return [];
  if (entry.isFile) return [{ path, content: await new Promise((done, failed) => entry.file(done, failed)) }];
  const reader = entry.createReader();
  const inside = [];
  for (;;) { // each call returns up to 100 entries
    const more = await new Promise((done, failed) => reader.readEntries(done, failed));
    if (!more.length) return (await Promise.all(inside.map(filesIn))).flat();
    inside.push(...more);
  }
}

// installFiles installs a folder, an archive or a Python file.
function installFiles(files) {
  const [first] = files;
  if (!first) return say("There are no files in this folder.");
  const name = first.path.split("/")[0];
  if (files.some(({ path }) => path.split("/")[0] !== name)) {
    return say("Install one folder, one archive or one Python file at a time.");
  }
  return install(name, () => {
    if (first.path !== name) return withoutIgnored(files).then(tarGz);
    if (/\.(zip|tar\.gz|tgz)$/i.test(name)) return first.content.slice(0, first.content.size, "application/octet-stream");
    if (name.endsWith(".py")) return scriptFiles(first.content).then(tarGz);
    throw new Error("This file is not a pack. Choose a folder with a main.py, a .zip or .tar.gz archive, or a Python file.");
  });
}

// install sends what makeBody returns to the node.
async function install(name, makeBody) {
  if (current && !current.problem) return say(`Wait until ${current.name} is installed.`);
  const stop = new AbortController();
  current = { name, since: Date.now(), stop };
  changed();
  try {
    latest = await postSlow("packs", await makeBody(), { signal: stop.signal });
    current = undefined;
    say(`${latest.name} is installed.`);
    if (location.hash.startsWith("#packs")) location.hash = "packs/" + latest.name;
  } catch (err) {
    current = stop.signal.aborted ? undefined : { name, problem: err };
    if (!current) say(`If ${name} has reached the node, its installation continues.`);
    if (current && !location.hash.startsWith("#packs")) say(`${name} could not be installed. The page Packs says why.`);
  }
  changed();
}

// progress shows the installation that is under way, or why it failed.
export function progress() {
  if (!current) return null;
  const { name, since, stop, problem } = current;
  if (problem) {
    return h("section", { class: "card", key: "installation", "aria-label": "Installation" },
      h("h2", {}, `${name} was not installed`), errorNotice(problem),
      name.endsWith(".py") && problem.detail?.includes("ModuleNotFoundError") &&
        h("p", {}, "If the script needs other files, put them all into a folder, with the script as main.py, and install that."),
      h("div", { class: "actions" }, h("button", { onclick: () => { current = undefined; changed(); } }, "Close")));
  }
  const seconds = Math.round((Date.now() - since) / 1000);
  return h("section", { class: "card", key: "installation", "aria-label": "Installation" },
    h("h2", { role: "status" }, `Installing ${name}…`),
    h("progress", { "aria-label": "Installing" }),
    h("p", { class: "muted" }, "This can take some minutes if it needs Python packages. Meanwhile, you can use other pages. ",
      seconds > 4 && `${duration(seconds)} so far.`),
    h("div", { class: "actions" }, h("button", { onclick: () => stop.abort() }, "Stop waiting")));
}

// dropHint covers the page while the user drags files over it.
export const dropHint = (page) => h("div", { class: "drop-hint", key: "drop-hint", "aria-hidden": "true" },
  page.can.packs ? "Drop a folder, an archive or a Python file to install it" : mayNotInstall);

const mayNotInstall = "Sign in as a user who may install packs.";

// chooseInstall asks where the pack is.
export const chooseInstall = () => dialog("Install a pack", (close) => {
  closeDialog = close;
  const onchange = (event) => {
    const files = [...event.target.files].map((file) => ({ path: file.webkitRelativePath || file.name, content: file }));
    close();
    installFiles(files.filter(({ path }) => !isLeftOut(path)));
  };
  const chooser = (text, props) => [
    h("button", { type: "button", onclick: (event) => event.target.nextElementSibling.click() }, text),
    h("input", { type: "file", hidden: true, "aria-label": text, onchange, ...props }),
  ];
  const onsubmit = (event) => {
    event.preventDefault();
    const url = event.target.elements.url.value.trim();
    close();
    install(url.split("/").pop() || url, () => ({ url }));
  };
  return [
    h("p", {}, "Its code will run on all nodes. Drop a folder, an archive or a Python file on the page, or choose it here:"),
    h("div", { class: "choose" },
      chooser("Choose a folder", { webkitdirectory: true }), chooser("Choose a file", { accept: ".zip,.gz,.tgz,.py" })),
    h("form", { class: "form", onsubmit },
      field("Address of an archive",
        h("input", { name: "url", type: "url", required: true, placeholder: "https://example.com/hello.zip" }),
        "The node downloads it."),
      dialogButtons(close, "Go back", h("button", { class: "primary" }, "Install from this address"))),
  ];
});
