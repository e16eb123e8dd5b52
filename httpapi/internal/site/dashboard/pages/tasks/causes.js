// Why tasks have failed: groups of failed tasks with the same cause, each with a button that retries them.

import { get } from "../../lib/api.js";
import { actOnAll } from "../../lib/bulk.js";
import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { actionButton, card, time } from "../../lib/ui.js";

const shownAtFirst = 5;

// Tasks that were retried are left out, so that a group disappears when it has been dealt with.
const ofGroups = (query) => ({ ...query, status: "", retried: query.retried || "false" });

// findCauses returns the groups of the failed tasks that match the filters. If these are about other tasks, or
// about a single group, it returns none.
export async function findCauses(query, signal) {
  if (query.status !== "FAILURE" || query.cause) return [];
  return (await get("tasks/failures", { ...ofGroups(query), limit: 100 }, { signal })).failures;
}

// causes shows the groups in view.causes. It shows nothing if the list of tasks says the same.
export function causes(view) {
  const groups = view.causes || [];
  if (!groups.some((g) => g.count > 1)) return null;
  const shown = view.showsAllCauses ? groups : groups.slice(0, shownAtFirst);
  return card("Why tasks have failed", { key: "causes", class: "causes" },
    h("div", { class: "table" }, h("table", {},
      h("thead", {}, h("tr", {}, h("th", { class: "number" }, "Tasks"), h("th", {}, "Error"), h("th", { class: "wide" }, "Last"),
        h("th", {}, ""))),
      h("tbody", {}, shown.map((g) => row(view, g))))),
    groups.length > shown.length && h("p", {}, h("button", {
      type: "button", class: "quiet", onclick: () => { view.showsAllCauses = true; view.change({}); },
    }, `Show all ${count(groups.length)} causes`)));
}

function row(view, { cause, type, error, count: tasks, last_at: last, node }) {
  const query = { ...view.query, cause };
  const retry = async () => {
    await actOnAll("retry", { ...ofGroups(query), status: "FAILURE" });
    await view.findCauses();
  };
  return h("tr", { key: cause },
    h("td", { class: "number" }, count(tasks)),
    h("td", { class: "breakable" },
      h("a", { href: view.address(query), class: "error-text" }, [error.type, error.message].filter(Boolean).join(": ")),
      h("div", { class: "muted" }, node ? `${type}, all on node ${node}` : type)),
    h("td", { class: "wide" }, time(last)),
    h("td", {}, h("div", { class: "actions" }, view.page.can.submit && actionButton("Retry all", { "aria-label": `Retry all ${tasks} tasks with this cause` }, retry))));
}
