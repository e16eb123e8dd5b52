// <time-chart> shows values over time, as stacked bars or as lines. Its property "chart" is an object:
//
//   title    what the values are: "Finished tasks per minute"
//   times    the times of the values, oldest first
//   series   [{ name, colour, values }]; a value can be null; colour is a variable of style.css: "success"
//   lines    true for lines, otherwise stacked bars
//   format   returns the text for a value
//
// Point at the chart, or use the arrow keys, to read the values of one moment.

import { h, render } from "./dom.js";
import { minute } from "./format.js";

class TimeChart extends HTMLElement {
  #chart;
  #selected = -1;

  set chart(chart) {
    this.#chart = chart;
    this.#draw();
  }

  #select(index) {
    this.#selected = Math.max(0, Math.min(this.#chart.times.length - 1, index));
    this.#draw();
  }

  #point(event) {
    const box = event.currentTarget.getBoundingClientRect();
    this.#select(Math.floor(((event.clientX - box.left) / box.width) * this.#chart.times.length));
  }

  #key(event) {
    const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    this.#select(this.#selected < 0 ? this.#chart.times.length - 1 : this.#selected + step);
  }

  #draw() {
    const { title, times, series, lines, format } = this.#chart;
    const i = this.#selected;
    const totals = times.map((_, t) => {
      const values = series.map((s) => s.values[t] || 0);
      return lines ? Math.max(...values) : values.reduce((a, b) => a + b, 0);
    });
    const top = roundUp(Math.max(...totals));
    const read = (s) => (s.values[i] === null ? "none" : format(s.values[i]));
    const label = `${title}. Highest: ${format(Math.max(...totals))}. ` +
      (i < 0 ? "Use the arrow keys to read values."
        : [minute(times[i]), ...series.map((s) => `${s.name} ${read(s)}`)].join(", "));
    render(this,
      h("div", { class: "legend" },
        h("span", { class: "legend-title" }, i < 0 ? title : minute(times[i])),
        series.map((s) => h("span", { key: s.name, class: "legend-entry", style: { "--colour": `var(--${s.colour})` } },
          s.name, i >= 0 && [" ", h("b", {}, s.values[i] === null ? "–" : format(s.values[i]))]))),
      h("div", { class: "plot" },
        h("span", { class: "top-value" }, format(top)),
        h("svg", {
          viewBox: `0 0 ${times.length} 100`, preserveAspectRatio: "none", role: "img", tabindex: 0, "aria-label": label,
          onpointermove: (event) => this.#point(event), onpointerleave: () => { this.#selected = -1; this.#draw(); },
          onkeydown: (event) => this.#key(event),
        },
        i >= 0 && h("rect", { class: "selected", x: i, y: 0, width: 1, height: 100 }),
        lines ? series.map((s) => drawLine(s, top)) : drawBars(series, times.length, top))),
      h("div", { class: "times" }, h("span", {}, minute(times[0])), h("span", {}, "now")));
  }
}
customElements.define("time-chart", TimeChart);

function drawBars(series, length, top) {
  const below = new Array(length).fill(0);
  return series.map((s) => h("path", {
    key: s.name, fill: `var(--${s.colour})`,
    d: s.values.map((value, t) => {
      const height = ((value || 0) / top) * 100;
      below[t] += height;
      return height ? `M${t + 0.12} ${100 - below[t]}h.76v${height}h-.76z` : "";
    }).join(""),
  }));
}

// drawLine leaves a gap where there is no value. A value between two gaps is a short line.
function drawLine(s, top) {
  let d = "";
  s.values.forEach((value, t) => {
    if (value === null) return;
    const y = 100 - (value / top) * 100;
    const isFirst = (s.values[t - 1] ?? null) === null;
    const isLast = (s.values[t + 1] ?? null) === null;
    d += isFirst && isLast ? `M${t} ${y}h1` : `${isFirst ? "M" : "L"}${t + 0.5} ${y}`;
  });
  return h("path", { key: s.name, d, class: "line", stroke: `var(--${s.colour})` });
}

// roundUp returns the next round number: 1, 2, 5, 10, 20, …
function roundUp(value) {
  if (value <= 0) return 1;
  const size = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 5, 10].map((n) => n * size).find((n) => n >= value * 0.999);
}
