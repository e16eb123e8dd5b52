// The output and the files of a run's submitted program.

import { blob, get, queryText } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, count, plural } from "../../lib/format.js";
import { actionButton, card, code, time } from "../../lib/ui.js";
import { file, maxPicture, save } from "../../lib/value.js";
import { programOutput } from "../task/output.js";

const moreFiles = 100, openFiles = 6; // so many of the newest files are listed at a time, and shown at first
const endSize = 4096; // of a text, in bytes
const pictures = { png: "png", jpg: "jpeg", jpeg: "jpeg", gif: "gif", webp: "webp", svg: "svg+xml", avif: "avif" };
const loadEvery = 10; // seconds, as often as a program saves

// loadFiles sets view.files, if the program may have saved others since the last time.
export async function loadFiles(view) {
  const { run, page: { signal } } = view;
  const state = [run.program, run.status, Math.floor(run.seconds / loadEvery)].join();
  if (state === view.filesState) return;
  try {
    view.files = await get(`task/${encodeURIComponent(run.program)}/files/pytasks-files.json`, {}, { signal });
    view.newest = (view.files.files ?? []).toSorted((a, b) => Date.parse(b.modified) - Date.parse(a.modified) || 0);
  } catch (err) {
    if (err.status !== 404) throw err;
    view.files = null;
  }
  view.filesState = state;
}

const quoted = (name) => (/^\w[\w.-]*$/.test(name) ? name : `-- '${name.replaceAll("'", "'\\''")}'`);

const summary = (files) => (files.in_place ? `The program's files are in ${files.root}, which it uses in place.`
  : `The program has written ${plural(files.count, "file")}, ${bytes(files.bytes)}.`);

export function program(view) {
  const { page, run, files, newest, limit = moreFiles } = view;
  if (!run.program) return null;
  const shown = files ? newest.slice(0, limit).map((one, i) => ({ ...one, isNew: i < openFiles })) : [];
  shown.sort((a, b) => a.path.localeCompare(b.path)); // so that a file stays in its place when it changes
  const actions = h("a", { href: "#task/" + encodeURIComponent(run.program) }, "Show the program's task");
  const showMore = () => { view.limit = limit + moreFiles; view.draw(); };
  return [programOutput(page, run.program), card("Files", { key: "files", actions },
    h("p", {}, files ? summary(files) : "No files are saved.",
      files?.count > shown.length && ` These are the newest ${count(shown.length)}.`),
    shown.map((one) => row(view, one)),
    files && newest.length > limit && h("button", { class: "show-more", onclick: showMore }, "Show more"),
    code("pytasks runs attach " + quoted(run.name)))];
}

// row offers a file. Its content only ever becomes text or the source of an <img>, where no script runs.
function row(view, { path, size, modified, isNew }) {
  const address = `task/${encodeURIComponent(view.run.program)}/saved` + queryText({ path });
  const name = path.split("/").pop(), picture = pictures[name.toLowerCase().match(/\.(png|jpe?g|gif|webp|svg|avif)$/)?.[1]];
  const opened = view.opened ??= new Map();
  if (!opened.has(path)) opened.set(path, isNew);
  const toggle = ({ target }) => { opened.set(path, target.open); view.draw(); };
  const content = () => (picture && size <= maxPicture ? file({ name, size, type: "image/" + picture }, () => address) : [
    size > 0 && h("pre", { class: "text long", tabindex: 0, created: (pre) => showEnd(pre, address, size) }),
    actionButton("Download", { class: "quiet", "aria-label": "Download " + path }, async () => save(await blob(address), name)),
  ]);
  return h("details", { key: path, class: "saved", open: opened.get(path), ontoggle: toggle },
    h("summary", {}, h("span", { class: "breakable mono" }, path), " ", h("span", { class: "muted" }, bytes(size), modified && [", ", time(modified)])),
    opened.get(path) && (view.files.parts ? h("div", { key: [modified, size].join() }, content())
      : h("p", { class: "muted" }, "The program's node was too old to offer single files.")));
}

// showEnd loads the last lines of a file.
async function showEnd(pre, address, size) {
  try {
    const text = await (await blob(address, { range: "-" + endSize })).text();
    const lines = size > endSize ? "…" + text.slice(Math.max(0, text.slice(0, -1).indexOf("\n"))) : text;
    pre.textContent = text.includes("\0") ? "This is no text." : lines;
    pre.scrollTop = pre.scrollHeight;
  } catch (err) {
    pre.textContent = "It cannot be shown: " + err.message;
  }
}
