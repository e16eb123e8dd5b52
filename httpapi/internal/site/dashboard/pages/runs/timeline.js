// <run-timeline> shows what each worker did in a run, and what has cost most time. Its property "source" is an object:
//
//   load    returns the answer to GET /runs/NAME/timeline for { from, to, width }
//   state   a text that changes when the run does
//
// The node joins tasks that are too short to see, so an answer is small. When the user zooms or moves, the element
// paints what it has at once, and then loads the details of what is visible.

import { h, render } from "../../lib/dom.js";
import { count, duration, plural } from "../../lib/format.js";
import { legendEntry, phases, phaseTimes } from "../../lib/runs.js";
import { card, notice, withCode } from "../../lib/ui.js";
import { paint } from "./paint.js";

const zoomPause = 150; // ms without a move until the details are loaded
const shortest = 0.01; // seconds that fill the width at most zoom
const usualHeight = 440; // px that the rows share
const nodeGap = 8; // px
const darkMode = matchMedia("(prefers-color-scheme: dark)");

class RunTimeline extends HTMLElement {
  #source;
  #whole; // the last answer for the whole run
  #latest; // the last answer, for the whole run or a window
  #window = null; // { from, to } in seconds; null follows the whole run
  #layout = layOut([]);
  #loaded; // the state, the window and the width of #latest, as text
  #nextLoad = 0; // when a change of the run may cause a request again; Infinity during one
  #error; // of the last request
  #timer;
  #frame;
  #pointer; // { x, y } on the canvas
  #drag; // { x, hasMoved }
  #resized = new ResizeObserver(() => this.#moved());
  #redraw = () => { this.#frame ||= requestAnimationFrame(() => this.#draw()); };

  set source(source) {
    this.#source = source;
    if (this.isConnected && Date.now() >= this.#nextLoad) this.#load();
  }

  connectedCallback() {
    this.#resized.observe(this);
    darkMode.addEventListener("change", this.#redraw);
    this.#load();
  }

  disconnectedCallback() {
    this.#resized.disconnect();
    darkMode.removeEventListener("change", this.#redraw);
    clearTimeout(this.#timer);
  }

  // #load sends one request at a time, because the node reads all tasks of the run for each.
  async #load() {
    const width = Math.min(this.clientWidth || 1000, 4000);
    const window = this.#window, wanted = JSON.stringify([this.#source.state, window, width]);
    if (wanted === this.#loaded || this.#nextLoad === Infinity) return;
    const began = Date.now();
    this.#nextLoad = Infinity;
    try {
      this.#latest = await this.#source.load({ ...window, width });
      if (!window) this.#whole = this.#latest;
      this.#layout = layOut(combine(this.#whole, this.#latest));
      this.#loaded = wanted;
      this.#error = null;
    } catch (err) {
      this.#error = err; // the next source tries again
    }
    this.#nextLoad = Date.now() + 5 * (Date.now() - began);
    if (window !== this.#window) this.#moved();
    this.#redraw();
  }

  get #end() { return Math.max(this.#latest.seconds, this.#whole.to, shortest); }

  get #shown() { return this.#window || { from: 0, to: this.#end }; }

  #show(from, length) {
    from = Math.max(0, Math.min(from, this.#end - length));
    this.#window = length >= this.#end ? null : { from, to: from + length };
    this.#moved();
  }

  #moved() {
    this.#redraw();
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#load(), zoomPause);
  }

  // #zoom multiplies the visible time. The time at a fraction of the width stays in its place.
  #zoom(factor, at = 0.5) {
    const { from, to } = this.#shown;
    const length = Math.max(shortest, (to - from) * factor);
    this.#show(from + at * (to - from - length), length);
  }

  // #pan moves by a fraction of the width.
  #pan(fraction) {
    const { from, to } = this.#shown;
    this.#show(from + fraction * (to - from), to - from);
  }

  #wheel(event) {
    const { deltaX, deltaY, deltaMode, offsetX, target: { clientWidth } } = event;
    if (!this.#window && deltaY > 0 && !event.ctrlKey) return; // there is no more to see, so the page scrolls
    event.preventDefault();
    const pixels = deltaMode ? 30 : 1; // some mice count in lines
    if (Math.abs(deltaX) > Math.abs(deltaY)) this.#pan(pixels * deltaX / clientWidth);
    else this.#zoom(Math.exp(pixels * deltaY / 300), offsetX / clientWidth);
  }

  #key(event) {
    const zoom = { "+": 0.5, "=": 0.5, "-": 2, 0: Infinity }[event.key];
    const pan = { ArrowLeft: -0.2, ArrowRight: 0.2 }[event.key];
    if (!(zoom || pan) || event.ctrlKey || event.metaKey || event.altKey) return;
    event.preventDefault();
    if (zoom) this.#zoom(zoom);
    else this.#pan(pan);
  }

  #point({ offsetX: x, offsetY: y, buttons, target, pointerId }) {
    const drag = buttons === 1 && this.#drag;
    if (drag && (drag.hasMoved || Math.abs(x - drag.x) > 4)) {
      target.setPointerCapture(pointerId);
      this.#pan((drag.x - x) / target.clientWidth);
      Object.assign(drag, { x, hasMoved: true });
    }
    this.#pointer = drag?.hasMoved ? null : { x, y };
    this.#redraw();
  }

  #open({ offsetX: x, offsetY: y, ctrlKey, metaKey }) {
    const found = !this.#drag?.hasMoved && this.#find({ x, y });
    if (!found) return;
    const address = "#task/" + encodeURIComponent(found.span.task);
    if (ctrlKey || metaKey) open(address);
    else location.hash = address;
  }

  // #find returns the row and the span at a point. A span that is very narrow may be two pixels away.
  #find({ x, y }) {
    const { from, to } = this.#shown;
    const pixel = (to - from) / this.querySelector("canvas").clientWidth, time = from + x * pixel;
    const row = this.#layout.rows.find(({ top, height }) => y >= top - 1 && y <= top + height);
    const within = (margin) => row?.spans.find(({ start, end }) => start - margin <= time && time <= end + margin);
    const span = within(0) || within(2 * pixel);
    return span && { row, span };
  }

  #draw() {
    this.#frame = null;
    const { rows } = this.#layout;
    const { bottleneck, notes = [], more } = this.#latest || {};
    const zoom = (text, factor, disabled) => h("button", { class: "quiet", disabled, onclick: () => this.#zoom(factor) }, text);
    const actions = rows.length > 0 && [zoom("Zoom in", 0.5), zoom("Zoom out", 2, !this.#window), zoom("Whole run", Infinity, !this.#window)];
    const ticks = rows.length > 0 && ticksOf(this.#shown, this.clientWidth);
    render(this, card("Timeline", { actions },
      bottleneck && notice("info bottleneck", withCode(bottleneck.text),
        bottleneck.task && [" ", h("a", { href: "#task/" + encodeURIComponent(bottleneck.task) }, "Open that task")]),
      notes.map((note) => h("p", { class: "muted" }, withCode(note))),
      rows.length ? this.#plot(ticks) : h("p", { class: "muted" }, this.#latest ? "No task has started." : this.#error?.message || "Loading…"),
      more && h("p", { class: "hint" }, "The oldest tasks are missing: there are too many, or they were deleted.")));
    const canvas = this.querySelector("canvas");
    // The user may have left the page since the redraw was asked for. A canvas without a size cannot have patterns.
    if (!canvas?.clientWidth || !canvas.clientHeight) return;
    // A canvas does not know variables or light-dark(). The legend has the colours as the browser has resolved them.
    const colourOf = (name) => getComputedStyle(this.querySelector(".phase-" + name), "::before").color;
    const { backgroundColor: surface, borderTopColor: line } = getComputedStyle(this.firstChild);
    const colours = { surface, line, ...Object.fromEntries([...phases, "running", "failed"].map((name) => [name, colourOf(name)])) };
    const picture = { ...this.#shown, ticks: ticks.map(({ time }) => time), colours };
    const look = JSON.stringify([picture, this.clientWidth, devicePixelRatio]);
    if (look !== this.#layout.painted) paint(canvas, { rows, ...picture }); // not for each tooltip
    this.#layout.painted = look;
  }

  #plot(ticks) {
    const { rows, nodes, height } = this.#layout;
    const { from, to } = this.#shown;
    const found = this.#pointer && this.#find(this.#pointer);
    const label = `The tasks of ${plural(rows.length, "worker")} from ${duration(from)} to ${duration(to)}. ` +
      "Plus and minus zoom, the arrow keys move, and 0 shows the whole run.";
    return h("div", { class: "lanes" },
      h("ul", { "aria-label": "Nodes" }, nodes.map((node) => h("li", {
        key: node.name, title: node.name, style: { top: node.top + "px", "line-height": node.height + "px" },
      }, node.height >= 12 && node.name))),
      h("div", { class: "plot" },
        h("canvas", {
          role: "img", tabindex: 0, "aria-label": label,
          style: { height: height + "px", cursor: found ? "pointer" : this.#window ? "grab" : "default" },
          onwheel: (event) => this.#wheel(event), onkeydown: (event) => this.#key(event), onclick: (event) => this.#open(event),
          onpointerdown: ({ offsetX: x }) => { this.#drag = { x }; }, onpointermove: (event) => this.#point(event),
          onpointerleave: () => { this.#pointer = null; this.#redraw(); },
        }),
        h("div", { class: "axis", "aria-hidden": "true" }, ticks.map(({ time, text }) => (to - time) / (to - from) * this.clientWidth > 45 &&
          h("span", { style: { left: 100 * (time - from) / (to - from) + "%" } }, text))),
        found && tooltip(found, this.#pointer.x / this.querySelector("canvas").clientWidth)),
      h("div", { class: "legend" }, [...phases, "running", "failed"].map((name) => legendEntry(name)),
        h("span", { class: "help wide" }, "Scroll to zoom, drag to move, click to open a task")));
  }
}
customElements.define("run-timeline", RunTimeline);

// combine returns the workers of the whole run, with the finer spans of a window where it has them.
function combine(whole, window) {
  const keyOf = ({ node, worker }) => `${worker}/${node}`;
  const coarse = new Map(whole.workers.map((row) => [keyOf(row), row]));
  const workers = new Map(whole.workers.map((row) => [keyOf(row), { ...row, spans: [] }]));
  for (const row of window.workers) workers.set(keyOf(row), row);
  return window === whole ? whole.workers : [...workers].map(([key, row]) => {
    const spans = coarse.get(key)?.spans || [];
    return { ...row, spans: [...spans.filter((s) => s.end <= window.from), ...row.spans, ...spans.filter((s) => s.start >= window.to)] };
  });
}

// layOut gives each worker a row, and keeps those of a node together. All sizes are in pixels.
function layOut(workers) {
  const step = Math.max(3, Math.min(26, Math.floor(usualHeight / workers.length)));
  const gap = Math.min(nodeGap, Math.floor(step / 2));
  const layout = { rows: [], nodes: [], height: 0 };
  for (const worker of workers.toSorted((a, b) => a.node.localeCompare(b.node, "en", { numeric: true }) || a.worker - b.worker)) {
    if (layout.nodes.at(-1)?.name !== worker.node) {
      if (layout.height) layout.height += gap;
      layout.nodes.push({ name: worker.node, top: layout.height, height: 0 });
    }
    layout.rows.push({ ...worker, top: layout.height + 1, height: step - (step > 10 ? 2 : 1) });
    layout.nodes.at(-1).height += step;
    layout.height += step;
  }
  return layout;
}

const steps = [0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600,
  7200, 21600, 43200, 86400]; // seconds

// ticksOf returns round times for the axis: 1.25 s, or 1:05:30 from one minute on.
function ticksOf({ from, to }, width) {
  const least = (to - from) / Math.max(3, width / 130);
  const step = steps.find((s) => s >= least) || Math.ceil(least / 86400) * 86400;
  const digits = Math.max(0, Math.ceil(-Math.log10(step) - 1e-9));
  const ticks = [];
  for (let i = Math.ceil(from / step); i * step <= to; i++) {
    const time = Math.round(i * step * 1000) / 1000, minutes = Math.floor(time / 60);
    const seconds = (time % 60).toFixed(digits).replace(/^\d(?!\d)/, "0$&");
    const before = to < 3600 ? minutes : `${Math.floor(minutes / 60)}:${String(minutes % 60).padStart(2, "0")}`;
    ticks.push({ time, text: to < 60 ? time.toFixed(digits) + " s" : `${before}:${seconds}` });
  }
  return ticks;
}

// tooltip describes a span. at is the fraction of the width where the pointer is.
const tooltip = ({ row, span }, at) =>
  h("div", { class: "tooltip", role: "tooltip", style: { left: 100 * at + "%", translate: -100 * at + "% -100%", top: row.top - 6 + "px" } },
    h("strong", {}, span.type, span.tasks > 1 && ` and ${plural(span.tasks - 1, "more task")}`),
    h("p", {}, `${row.node}, worker ${row.worker}: ${duration(span.end - span.start)}`,
      span.calls > 1 && `, ${plural(span.calls, "call")}`, span.running && ", running",
      span.failed > 0 && [", ", h("span", { class: "failed" }, span.tasks > 1 && count(span.failed) + " ", "failed")]),
    phaseTimes(span.phases));
