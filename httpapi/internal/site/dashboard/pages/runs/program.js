// The output and the files of a run's submitted program.

import { get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, count, plural } from "../../lib/format.js";
import { card, code } from "../../lib/ui.js";
import { programOutput } from "../task/output.js";

const shownFiles = 100;
const loadEvery = 10; // seconds, as often as a program saves

// loadFiles sets view.files, if the program may have saved others since the last time.
export async function loadFiles(view) {
  const { run, page: { signal } } = view;
  const state = [run.program, run.status, Math.floor(run.seconds / loadEvery)].join();
  if (state === view.filesState) return;
  try {
    view.files = await get(`task/${encodeURIComponent(run.program)}/files/pytasks-files.json`, {}, { signal });
  } catch (err) {
    if (err.status !== 404) throw err;
    view.files = null;
  }
  view.filesState = state;
}

const quoted = (name) => (/^\w[\w.-]*$/.test(name) ? name : `-- '${name.replaceAll("'", "'\\''")}'`);

export function program({ page, run, files }) {
  if (!run.program) return null;
  const shown = files?.files?.slice(0, shownFiles) ?? [];
  const actions = h("a", { href: "#task/" + encodeURIComponent(run.program) }, "Show the program's task");
  return [programOutput(page, run.program), card("Files", { key: "files", actions },
    h("p", {}, files ? `The program has written ${plural(files.count, "file")}, ${bytes(files.bytes)}.` : "No files are saved.",
      files?.count > shown.length && ` These are the first ${count(shown.length)}.`),
    shown.length > 0 && h("div", { class: "table" }, h("table", {}, h("tbody", {}, shown.map(({ path, size }) =>
      h("tr", { key: path }, h("td", { class: "breakable mono" }, path), h("td", { class: "number" }, bytes(size))))))),
    code("pytasks runs attach " + quoted(run.name)))];
}
