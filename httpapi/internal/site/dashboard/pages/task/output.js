// Shows what a task prints and yields while it runs.

import { blob, get, lines, sleep, Unreachable, visible } from "../../lib/api.js";
import { Terminal } from "../../lib/ansi.js";
import { h, render } from "../../lib/dom.js";
import { readable } from "../../lib/exact.js";
import { count } from "../../lib/format.js";
import { print } from "../../lib/json.js";
import { actionButton, card, errorNotice } from "../../lib/ui.js";
import { save } from "../../lib/value.js";

const maxLines = 5000;
const maxItems = 100;
const drawEvery = 200; // milliseconds, so that the page stays usable while a task prints a lot

// log shows what a task prints, until it is finished. A new page gets a new element. With hideEmpty, it
// shows nothing before the task prints something.
export const log = (page, id, { hideEmpty } = {}) =>
  h("div", { key: page, created: (element) => followLog(page, id, element, hideEmpty) });

async function followLog(page, id, element, hideEmpty) {
  let terminal = new Terminal(maxLines), decoder, after, ended;
  const draw = () => {
    if (!terminal.isEmpty || !hideEmpty) drawTerminal(element, "Log", terminal, ended, downloadButton(id));
  };
  const drawSoon = soon(draw);
  await follow(page, element, async (signal) => {
    draw();
    // A node of an older release sends text, and refuses a position. Without one, the log begins again.
    const next = after ? terminal : new Terminal(maxLines);
    if (!after) decoder = new TextDecoder(); // a character can be split between two parts
    try {
      for await (const line of lines(`task/${id}/logs`, { follow: 1, after }, { signal, orText: true })) {
        if (line.end) ended = true;
        if (!line.after && !line.plain) continue;
        terminal = next;
        terminal.write(line.plain ?? decoder.decode(bytesOf(line), { stream: true }));
        after = line.after;
        drawSoon();
      }
    } catch (err) {
      if (err.status !== 400 || !after) throw err;
      after = undefined;
    }
    if (!ended) throw new Unreachable(true);
    terminal.write(decoder.decode());
    draw();
  });
}

function drawTerminal(element, title, terminal, ended, action) {
  const view = element.querySelector(".log");
  const atEnd = !view || view.scrollTop + view.clientHeight >= view.scrollHeight - 30;
  const { isEmpty, dropped } = terminal;
  render(element, card(title, { actions: !isEmpty && action },
    dropped > 0 && h("p", { class: "muted" }, `Only the last ${count(maxLines)} lines are shown here.`),
    isEmpty ? h("p", { class: "muted" }, ended ? "This task has printed nothing." : "Nothing printed yet.")
      : h("div", { class: "log", role: "log", "aria-label": title, tabindex: 0 }, terminal.view(lineClass))));
  const drawn = element.querySelector(".log");
  if (atEnd && drawn) drawn.scrollTop = drawn.scrollHeight;
}

// programOutput shows the end of what a submitted program prints.
export const programOutput = (page, id) =>
  h("div", { key: "output " + id, created: (element) => followProgram(page, id, element) });

function followProgram(page, id, element) {
  const terminal = new Terminal(maxLines), decoder = new TextDecoder();
  let after = "end";
  return follow(page, element, async (signal) => {
    for (let answer; !answer?.end; await sleep(drawEvery, signal)) {
      answer = await get(`task/${encodeURIComponent(id)}/output`, { after }, { signal });
      if (answer.left_out) terminal.write("\n--- some output is left out here ---\n");
      for (const part of answer.parts) {
        const text = decoder.decode(bytesOf(part), { stream: true });
        terminal.write(["notice", "restart"].includes(part.stream) ? `--- ${text} ---\n` : text);
      }
      after = answer.after;
      drawTerminal(element, "Output", terminal, answer.end);
    }
  });
}

const bytesOf = ({ text, base64 }) =>
  (base64 ? Uint8Array.from(atob(base64), (c) => c.charCodeAt(0)) : new TextEncoder().encode(text));

const downloadButton = (id) => actionButton("Download", { class: "quiet", "aria-label": "Download the log" }, async () =>
  save(await blob(`task/${id}/logs`), id + ".log"));

// The node writes such a line before the output of a later attempt.
const lineClass = (text) => (/^--- attempt \d+ on .* ---$/.test(text) ? "attempt" : null);

// items shows what a generator has yielded so far.
export const items = (page, id) => card("Items", {},
  h("div", { key: page, class: "stack", created: (element) => followItems(page, id, element) }));

function followItems(page, id, element) {
  return follow(page, element, async (signal) => {
    let all = 0;
    let last = [];
    const drawSoon = soon(() => render(element,
      h("p", { class: "muted" }, `${count(all)} so far, newest first`, all > maxItems && ` (only the last ${maxItems})`, ":"),
      h("ol", { class: "items", tabindex: 0, "aria-label": "Items" }, last.toReversed().map((item) =>
        h("li", { key: item.number, value: item.number }, h("code", {}, item.text))))));
    for await (const line of lines(`task/${id}/items`, { follow: 1 }, { signal, exact: true })) {
      if ("status" in line) return;
      if ("attempt" in line) [all, last] = [0, []];
      if (!("item" in line)) continue;
      last = [...last, { number: ++all, text: print(readable(line.item)).slice(0, 1000) }].slice(-maxItems);
      drawSoon();
    }
    throw new Unreachable(true); // some proxies end an answer properly even if the node has not
  });
}

// soon returns a function that calls draw a little later, once for all calls until then.
function soon(draw) {
  let timer;
  return () => {
    timer ||= setTimeout(() => {
      timer = undefined;
      draw();
    }, drawEvery);
  };
}

// follow calls read until it returns, and calls it again if the connection breaks. It disconnects while the tab
// is in the background, because browsers allow only six connections to a node, for all tabs together.
async function follow(page, element, read) {
  while (!page.signal.aborted) {
    const hidden = new AbortController();
    const hide = () => document.hidden && hidden.abort();
    document.addEventListener("visibilitychange", hide, { signal: page.signal });
    try {
      await visible(page.signal);
      return await read(AbortSignal.any([page.signal, hidden.signal]));
    } catch (err) {
      if (page.signal.aborted) return;
      if (!hidden.signal.aborted && !(err instanceof Unreachable) && !(err.status >= 500)) {
        render(element, errorNotice(err));
        return;
      }
    } finally {
      document.removeEventListener("visibilitychange", hide);
    }
    await sleep(1000, page.signal).catch(() => {});
  }
}
