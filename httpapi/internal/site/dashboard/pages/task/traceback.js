// Shows why a task has failed: first the message, then the traceback with the line of the user's code.

import { h } from "../../lib/dom.js";
import { card, copyButton } from "../../lib/ui.js";

// failure shows the error of a task. call is the call that has raised it, if the task has several.
export function failure({ type, message, traceback = "" }, call) {
  const frames = framesOf(traceback);
  const culprit = frames.findLast((frame) => frame.own);
  const isLong = traceback.split("\n").length > 30;
  return card("Error", { class: "task-error", actions: copyButton(traceback || `${type}: ${message}`, "Copy error") },
    h("p", { class: "error-message" }, h("strong", {}, type), message && [": ", message]),
    call && h("p", { class: "breakable" }, "The call that failed: ", h("code", {}, call)),
    traceback && [
      isLong && culprit && h("pre", { class: "traceback" }, h("mark", {}, culprit.text)),
      h("details", { open: !isLong }, h("summary", {}, culprit ? "Traceback" : "Details"), tracebackView(frames, culprit)),
    ]);
}

// stack shows where the code of a running task is.
export function stack(text) {
  const frames = framesOf(text);
  return tracebackView(frames, frames.findLast((frame) => frame.own));
}

const tracebackView = (frames, culprit) => h("pre", { class: "traceback", tabindex: 0 }, frames.map((frame) =>
  h(frame === culprit ? "mark" : "span", { class: frame.file && !frame.own ? "library" : null }, frame.text)));

// framesOf splits a traceback of Python into its frames and the text between them. Files of the pack have
// relative paths: "sim/main.py". Those of libraries are absolute, or "<frozen importlib>".
export function framesOf(text) {
  const frames = [];
  for (const line of text.match(/.*\n|.+$/g) || []) {
    const file = line.match(/^\s*File "([^"]*)", line \d+/)?.[1];
    const last = frames.at(-1);
    if (file) frames.push({ file, own: !/^(\/|\\|<|[A-Za-z]:)/.test(file), text: line });
    else if (last && (last.file ? /^\s{4}/.test(line) : !/^\s*File "/.test(line))) last.text += line;
    else frames.push({ text: line });
  }
  return frames;
}
