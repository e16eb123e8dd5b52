// Paints the spans of a timeline on a canvas. There can be tens of thousands, which is too many for elements.

import { phases } from "../../lib/runs.js";

const markSize = 3.5; // px from the middle of a cross to its edge

// paint draws rows of { top, height, spans } between two times. colours has those of the phases, and of running,
// failed, line and surface.
export function paint(canvas, { rows, from, to, ticks, colours }) {
  const { clientWidth: width, clientHeight: height } = canvas;
  canvas.width = Math.round(width * devicePixelRatio); // also clears it
  canvas.height = Math.round(height * devicePixelRatio);
  const pen = canvas.getContext("2d");
  pen.scale(devicePixelRatio, devicePixelRatio);
  const scale = width / (to - from);
  const xOf = (time) => Math.round((time - from) * scale * devicePixelRatio) / devicePixelRatio; // sharp edges
  pen.fillStyle = colours.line;
  for (const tick of ticks) pen.fillRect(xOf(tick), 0, 1, height);
  const boxes = Object.fromEntries([...phases, "running"].map((name) => [name, []]));
  const crosses = [];
  for (const row of rows) {
    let lastCross = -Infinity;
    for (const span of row.spans) {
      if (span.end < from || span.start > to) continue;
      addBoxes(boxes, span, row, xOf);
      const x = Math.min(width - markSize, Math.max(xOf((span.start + span.end) / 2), xOf(span.end) - 3 * markSize));
      if (!span.failed || x - lastCross < 3 * markSize) continue;
      crosses.push([x, row.top + row.height / 2]);
      lastCross = x;
    }
  }
  for (const [name, list] of Object.entries(boxes)) {
    pen.fillStyle = name === "running" ? stripes(pen, colours) : colours[name];
    for (const box of list) pen.fillRect(...box);
  }
  drawCrosses(pen, crosses, colours);
}

// addBoxes divides a span among its phases. Those of one task follow each other. Those of several tasks lie on top
// of each other, because they have no order, and the span is only a few pixels wide.
function addBoxes(boxes, span, { top, height }, xOf) {
  const left = xOf(span.start), length = xOf(span.end) - left;
  const right = left + Math.max(1, span.tasks === 1 && length > 5 ? length - 1 : length); // a gap to the next task
  const sum = phases.reduce((all, name) => all + span.phases[name], 0);
  if (span.running || !sum) return boxes[span.running ? "running" : "computing"].push([left, top, right - left, height]);
  let before = 0;
  for (const name of phases) {
    const part = span.phases[name] / sum;
    if (!part) continue;
    if (span.tasks > 1 || length < 2) {
      boxes[name].push([left, top + before * height, right - left, part * height]);
    } else {
      const x = xOf(span.start + before * (span.end - span.start));
      const end = Math.min(right, xOf(span.start + (before + part) * (span.end - span.start)));
      const margin = name === "waiting" ? Math.floor(height / 3) : 0; // the worker is free, so it looks lighter
      if (end > x) boxes[name].push([x, top + margin, end - x, height - 2 * margin]);
    }
    before += part;
  }
}

function stripes(pen, { running, surface }) {
  const tile = new OffscreenCanvas(6, 6).getContext("2d");
  tile.fillStyle = surface;
  tile.fillRect(0, 0, 6, 6);
  tile.strokeStyle = running;
  tile.lineWidth = 2;
  tile.stroke(new Path2D("M-3 3l6-6M0 6l6-6M3 9l6-6"));
  return pen.createPattern(tile.canvas, "repeat");
}

// drawCrosses gives each cross a border, so that it shows on all colours.
function drawCrosses(pen, crosses, { failed, surface }) {
  const side = 2 * markSize;
  const path = new Path2D(crosses.map(([x, y]) =>
    `M${x - markSize} ${y - markSize}l${side} ${side}m0 ${-side}l${-side} ${side}`).join(""));
  pen.lineCap = "round";
  for (const [colour, width] of [[surface, 5], [failed, 2]]) {
    pen.strokeStyle = colour;
    pen.lineWidth = width;
    pen.stroke(path);
  }
}
