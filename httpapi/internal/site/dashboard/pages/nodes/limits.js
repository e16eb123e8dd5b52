// The limits of task types: how many tasks may run at once, and which types are paused.

import { get, put, remove } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { card, dialog, dialogButtons, errorNotice, field } from "../../lib/ui.js";

// limitCard shows the limits, from GET /limits. Without any, only those who may add one see it.
export function limitCard(page, limits) {
  const mayChange = page.can.nodes;
  if (!limits.length && !mayChange) return null;
  const actions = mayChange && h("button", { onclick: () => edit(page, {}) }, "Limit a task type");
  return card("Limits", { actions }, !limits.length
    ? h("p", { class: "muted" }, "There are none. You can pause a task type, or say how many of its tasks may run at once.")
    : h("div", { class: "table" }, h("table", {},
      h("thead", {}, h("tr", {}, h("th", {}, "Task type"), h("th", { class: "number" }, "Running"),
        h("th", { class: "number wide" }, "Waiting"), h("th", { class: "wide" }, "Rate"),
        mayChange && h("th", {}, h("span", { class: "visually-hidden" }, "Actions")))),
      h("tbody", {}, limits.map((l) => row(page, l, mayChange))))));
}

const path = (type) => "limits/" + encodeURIComponent(type);

function row(page, l, mayChange) {
  const change = (done, paused) => () => page.act(done, () => put(path(l.type), {}, { paused }));
  return h("tr", { key: l.type },
    h("td", { class: "breakable" }, h("a", { href: "#tasks?type=" + encodeURIComponent(l.type) }, l.type),
      l.paused && [" ", h("span", { class: "badge pending" }, "Paused")]),
    h("td", { class: "number" }, count(l.started), l.running && ` of ${count(l.running)}`),
    h("td", { class: "number wide" }, count(l.pending)),
    h("td", { class: "wide" }, l.rate || "–"),
    mayChange && h("td", {}, h("div", { class: "actions" },
      h("button", { "aria-label": "Change the limit of " + l.type, class: "wide", onclick: () => edit(page, l) }, "Change"),
      l.paused ? h("button", { "aria-label": "Resume " + l.type, onclick: change("Resumed.", false) }, "Resume")
        : h("button", { "aria-label": "Pause " + l.type, onclick: change("Paused. Running tasks may finish.", true) }, "Pause"))));
}

// edit asks for the limit of a task type. l is its limit until now, {} for a new one.
async function edit(page, l) {
  const types = l.type ? [] : Object.keys(await get("tasks", {}, { signal: page.signal }).catch(() => ({})));
  let problem;
  const done = await dialog(l.type ? "Limit of " + l.type : "Limit a task type", (close, update) => {
    const act = async (message, action) => {
      try {
        await action();
        close(message);
      } catch (err) {
        problem = err;
        update();
      }
    };
    const save = (event) => {
      event.preventDefault();
      const { type, running, rate, paused } = event.target.elements;
      act("Saved.", () => put(path(l.type || type.value.trim()), {},
        { running: Number(running.value) || null, rate: rate.value.trim() || null, paused: paused.checked }));
    };
    return h("form", { class: "form", onsubmit: save },
      problem && errorNotice(problem),
      !l.type && field("Task type", h("input", {
        name: "type", required: true, list: "limit-types", autocomplete: "off", autocapitalize: "none",
      }), "Such as shop.main.charge, or shop.* for all tasks of a pack together."),
      h("datalist", { id: "limit-types" }, types.map((type) => h("option", { key: type, value: type }))),
      field("Running at once", h("input", { name: "running", type: "number", min: 1, value: l.running }),
        "On all nodes together. Leave it empty for no limit."),
      field("Rate", h("input", { name: "rate", value: l.rate, autocomplete: "off" }),
        "How many may start in a period, such as 10/s or 100/m."),
      h("label", { class: "check" }, h("input", { name: "paused", type: "checkbox", checked: l.paused === true }),
        "Paused: start no more tasks"),
      dialogButtons(close, "Go back",
        l.type && h("button", {
          type: "button", class: "danger", onclick: () => act("Removed.", () => remove(path(l.type))),
        }, "Remove the limit"),
        h("button", { class: "primary" }, "Save")));
  });
  if (done) await page.act(done, () => {});
}
