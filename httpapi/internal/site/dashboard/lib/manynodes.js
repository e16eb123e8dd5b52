// Keeps pages short if a cluster has many nodes.

import { h } from "./dom.js";
import { bytes, count, short } from "./format.js";
import { meter } from "./ui.js";

const fewNodes = 12; // as wire.FewNodes

// isLarge reports whether a list with an item for each node needs a summary.
export const isLarge = (nodes) => nodes.length > fewNodes;

// someNames writes all names, or the first few of a long list.
export const someNames = (names) =>
  (isLarge(names) ? `${names.slice(0, 3).join(", ")} and ${count(names.length - 3)} more` : names.join(", "));

// mergeAlike returns one item for the nodes whose items differ only in the field with their name, if they are many.
export function mergeAlike(nodes, field) {
  if (!isLarge(nodes)) return nodes;
  const groups = {};
  for (const n of nodes) (groups[JSON.stringify({ ...n, [field]: "" })] ||= []).push(n);
  return Object.values(groups).sort((a, b) => a.length - b.length).flatMap((alike) =>
    (isLarge(alike) ? { ...alike[0], [field]: someNames(alike.map((n) => n[field])) } : alike));
}

// kinds are the groups of nodes that people can choose from.
export const kinds = {
  attention: {
    text: "Need attention",
    has: (n, { health }) =>
      (!n.temporary && (n.status !== "alive" || n.draining)) || health.problems.some(({ node }) => node === n.name),
  },
  log: { text: "Hold the log", has: (n) => n.role === "voter" || n.role === "nonvoter" },
  light: { text: "Light", has: (n) => n.role === "light" && !n.temporary },
  temporary: { text: "Temporary", has: (n) => n.temporary },
};

const roles = { leader: "Leader", voter: "Voter", nonvoter: "Standby", none: "Joining", light: "Light", temporary: "Temporary" };

// roleWord says in one word which part a node has.
export const roleWord = (n) => roles[n.leader ? "leader" : n.temporary ? "temporary" : n.role];

// importantFirst returns the nodes with problems, then those that hold the log, then the others.
export function importantFirst(cluster) {
  const words = Object.values(roles);
  const rank = (n) => words.indexOf(roleWord(n)) - (kinds.attention.has(n, cluster) ? words.length : 0);
  return cluster.nodes.toSorted((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name, "en", { numeric: true }));
}

// kindLinks counts the nodes of each kind, and links to their lists. chosen is "" for all nodes.
export function kindLinks(cluster, chosen) {
  const link = (kind, text, n) => (n > 0 || kind === chosen) && h("a", {
    key: kind, href: kind ? "#nodes?kind=" + kind : "#nodes", "aria-current": kind === chosen ? "true" : null,
  }, `${text}: ${count(n)}`);
  return h("nav", { class: "choices", "aria-label": "Kinds of nodes" }, link("", "All", cluster.nodes.length),
    Object.entries(kinds).map(([kind, { text, has }]) => link(kind, text, cluster.nodes.filter((n) => has(n, cluster)).length)));
}

// totals shows how much of all running nodes their tasks use.
export function totals(nodes) {
  const sum = (amount) => nodes.reduce((total, n) => total + (n.status === "alive" ? amount(n) : 0), 0);
  const whole = (n) => (n < 1000 ? short(n) : count(Math.round(n)));
  return h("div", { class: "totals" }, [["CPU", "cpu", whole], ["Memory", "memory", bytes], ["GPU", "gpu", whole]]
    .map(([name, field, format]) => {
      const all = sum((n) => n.resources[field]);
      return all > 0 && meter(name, sum((n) => Math.min(n.used[field + "_exact"] ?? n.used[field], n.resources[field])), all, format);
    }));
}
