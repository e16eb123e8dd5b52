// The nodes of a large cluster as a table, with filters that are part of the address.

import { queryText } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { count, plural, short } from "../../lib/format.js";
import { importantFirst, kindLinks, kinds, roleWord, totals } from "../../lib/manynodes.js";
import { card, field, nodeBadge, nodeState } from "../../lib/ui.js";

const firstRows = 20;

const labelsOf = (n) => Object.entries(n.labels).map((label) => label.join("=")).join(", ");

// nodeList keeps what the user has chosen in page.query, and calls redraw after a change.
export function nodeList(page, cluster, redraw) {
  const { query } = page;
  const kind = Object.hasOwn(kinds, query.get("kind")) ? query.get("kind") : "";
  const search = query.get("search") || "";
  const choose = (name, value) => {
    query.set(name, value);
    history.replaceState(null, "", "#nodes" + queryText(Object.fromEntries(query)));
    redraw();
  };
  const found = importantFirst(cluster).filter((n) => (!kind || kinds[kind].has(n, cluster)) && hasWords(n, search));
  const shown = query.get("all") ? found : found.slice(0, firstRows);
  return card(plural(cluster.nodes.length, "node"), { class: "node-list" },
    totals(cluster.nodes),
    kindLinks(cluster, kind),
    h("div", { class: "filters" },
      field("Find nodes", h("input", {
        type: "search", value: search, placeholder: "Name, label, state or version",
        oninput: ({ target }) => choose("search", target.value),
      })),
      shown.length < found.length && h("button", { onclick: () => choose("all", "true") }, `Show all ${count(found.length)}`)),
    found.length ? table(shown, found.length - shown.length) : h("p", { class: "muted" }, "No node matches."));
}

function hasWords(n, search) {
  const text = [n.name, labelsOf(n), nodeState(n), roleWord(n), n.version].join(" ").toLowerCase();
  return search.toLowerCase().split(/\s+/).every((word) => text.includes(word));
}

const table = (nodes, more) => h("div", { class: "table" }, h("table", {},
  h("thead", {}, h("tr", {}, ["Node", "State", "Role"].map((name) => h("th", {}, name)),
    ["Tasks", "CPUs"].map((name) => h("th", { class: "number" }, name)), h("th", {}, "Labels"), h("th", {}, "Version"))),
  h("tbody", {}, nodes.map((n) => h("tr", { key: n.id },
    h("td", {}, h("a", { href: "#nodes/" + encodeURIComponent(n.name) }, n.name)),
    h("td", {}, nodeBadge(n)),
    h("td", {}, roleWord(n)),
    h("td", { class: "number" }, count(n.running)),
    h("td", { class: "number" }, `${short(n.used.cpu)} of ${short(n.resources.cpu)}`),
    h("td", {}, labelsOf(n)),
    h("td", {}, n.version))),
  more > 0 && h("tr", {}, h("td", { colspan: 7, class: "muted" }, `and ${count(more)} more`)))));
