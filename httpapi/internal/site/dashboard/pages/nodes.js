// The nodes, how busy they are, and what operators can do with them.

import { get, post, remove } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, plural } from "../lib/format.js";
import { isLarge } from "../lib/manynodes.js";
import {
  card, code, confirm, dialog, dialogButtons, facts, field, meters, nodeBadge, notice, problems, signInTo, time,
} from "../lib/ui.js";
import { limitCard } from "./nodes/limits.js";
import { nodeList } from "./nodes/list.js";

export const show = (page) => page.live(async (consistency) => {
  const { signal } = page;
  const [cluster, { limits }] = await Promise.all(["cluster", "limits"].map((path) => get(path, { consistency }, { signal })));
  draw(page, cluster, limits);
});

function draw(page, cluster, limits) {
  const { health } = cluster;
  page.showHealth(cluster);
  if (page.path[0]) return drawOne(page, cluster, page.path[0]);
  const voters = cluster.nodes.filter((n) => n.role === "voter" && n.status === "alive");
  page.render("Nodes",
    h("div", { class: "heading" }, h("h1", {}, "Nodes"), page.can.nodes
      ? h("button", { class: "primary", onclick: () => showHowToAdd(cluster, voters.length) }, "Add a node")
      : signInTo(page, "manage nodes")),
    problems(health),
    notice("info", health.notes.map((text) => h("p", { key: text }, text))),
    isLarge(cluster.nodes) ? nodeList(page, cluster, () => draw(page, cluster, limits))
      : h("div", { class: "columns" }, cluster.nodes.map((n) => nodeCard(page, n, cluster))),
    limitCard(page, limits));
}

function drawOne(page, cluster, name) {
  const found = cluster.nodes.filter((n) => n.name === name);
  page.render(name,
    h("div", { class: "heading" }, h("h1", {}, "Node " + name), h("a", { class: "button", href: "#nodes" }, "All nodes")),
    problems({ problems: cluster.health.problems.filter(({ node }) => node === name) }),
    found.length ? found.map((n) => nodeCard(page, n, cluster)) : h("p", { class: "card" }, "This node is not in the cluster."));
}

const roles = {
  voter: "Votes", nonvoter: "Has a copy of the data, does not vote", light: "Light: runs tasks without a copy of the data",
  none: "Not a member yet",
};

function nodeCard(page, n, cluster) {
  const labels = Object.entries(n.labels).map(([name, value]) => `${name}=${value}`);
  return card(n.name, { key: n.id, actions: [
    n.leader && h("span", { class: "badge started" }, "Leader"),
    nodeBadge(n),
  ] },
  meters(n),
  facts(
    ["Running", n.running ? h("a", { href: "#tasks?status=STARTED&node=" + n.name }, plural(n.running, "task")) : "no task"],
    ["Fails", n.sick && n.sick.map(({ type, owner, error }) => h("div", { key: `${owner} ${type}`, class: "breakable" },
      type, owner && ` of ${owner}`, ": ", h("span", { class: "error-text" }, `${error.type}: ${error.message}`)))],
    ["Role", n.temporary ? "Temporary: is forgotten when it is gone" : roles[n.role]],
    ["Connection", n.attached && "Outgoing only" + (n.invited ? ", with an invitation" : "")],
    ["Labels", labels.join(", ") || "none"],
    ["Free disk", n.free_disk && bytes(n.free_disk)],
    ["Up since", n.status === "alive" && n.started_at && time(n.started_at)],
    ["Version", n.version],
    ["Address", n.http && h("a", { href: n.http + "/" }, n.http.replace(/^https?:\/\//, ""))]),
  page.can.nodes && h("div", { class: "actions" }, nodeActions(n, page.act, cluster)));
}

function nodeActions(n, act, { nodes, health }) {
  const voters = nodes.filter(({ role }) => role === "voter");
  const othersCanLead = voters.some((other) => other !== n && other.status === "alive");
  const path = "nodes/" + encodeURIComponent(n.name);
  const drain = async () => {
    const isNeeded = n.role === "voter" && health.can_fail === 0;
    const stopped = voters.filter(({ status }) => status !== "alive").map(({ name }) => name).join(" and ");
    const timeout = await askHowToDrain(n.name, isNeeded ? notice("warning",
      `If you stop ${n.name} then, the cluster stops, too. `, stopped && `Start ${stopped} first.`)
      : h("p", {}, "When it is drained, you can stop it without losing work."));
    if (timeout !== undefined) act(`${n.name} is draining.`, () => post(path + "/drain", { timeout }));
  };
  const forget = async () => {
    const text = "Do this only if the node will not come back. Its tasks run on other nodes.";
    if (await confirm(`Remove ${n.name} from the cluster?`, "Remove " + n.name, { danger: true, content: h("p", {}, text) })) {
      act(`${n.name} was removed.`, () => remove(path));
    }
  };
  const resume = () => act(`${n.name} is resumed.`, () => remove(path + "/drain"));
  const stepDown = () => act("Another node leads now.", () => post("cluster/stepdown"));
  return [
    n.until_resumed ? h("button", { onclick: resume }, "Resume")
      : n.status === "alive" && h("button", { onclick: drain }, "Drain"),
    h("button", { onclick: () => editLabels(n, act) }, "Edit labels"),
    n.leader && othersCanLead && h("button", { onclick: stepDown }, "Transfer leadership"),
    n.status !== "alive" && !n.temporary && h("button", { class: "danger", onclick: forget }, "Remove"),
  ];
}

// askHowToDrain returns how long running tasks may take to finish, or "" for the node's default.
const askHowToDrain = (name, consequence) => dialog(`Drain ${name}?`, (close) => {
  const onsubmit = (event) => {
    event.preventDefault();
    close(event.target.elements.timeout.value.trim());
  };
  return h("form", { class: "form", onsubmit },
    h("p", {}, "It takes no new tasks. Running tasks have some time to finish. The rest start again on other nodes, " +
      "from their last checkpoint or from the beginning."),
    consequence,
    field("Time to finish", h("input", { name: "timeout", autocomplete: "off" }),
      "Such as 10m or 2h. Leave it empty for the node's --drain-timeout, which is 30s unless you changed it."),
    dialogButtons(close, "Go back", h("button", { class: "primary" }, "Drain " + name)));
});

async function editLabels(n, act) {
  const value = Object.entries(n.labels).map((label) => label.join("=")).join("\n");
  const text = await dialog(`Labels of ${n.name}`, (close) => {
    const onsubmit = (event) => {
      event.preventDefault();
      close(event.target.elements.labels.value);
    };
    return h("form", { class: "form", onsubmit },
      field("Labels", h("textarea", { name: "labels", rows: 5, value }),
        "One on each line, such as zone=eu. Tasks can ask for nodes with certain labels."),
      dialogButtons(close, "Go back", h("button", { class: "primary" }, "Save")));
  });
  if (text === undefined) return;
  const removed = Object.fromEntries(Object.keys(n.labels).map((name) => [name, null]));
  const changes = { ...removed, ...readLabels(text) };
  if (!Object.keys(changes).length) return;
  await act("The labels were saved.", () => post(`nodes/${encodeURIComponent(n.name)}/labels`, {}, changes));
}

// readLabels reads lines such as zone=eu.
const readLabels = (text) => Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line) => {
  const [name, ...value] = line.split("=");
  return [name.trim(), value.join("=").trim()];
}));

const start = (join) => `pytasks start --secret-file cluster.secret ${join}\\
    --http ADDRESS:8080 --gossip ADDRESS:7946 --cluster ADDRESS:7947`;

const showHowToAdd = ({ nodes, node }, voters) => dialog("Add a node", (close) => [
  howToAdd(nodes.find((n) => n.name === node)?.address || ""),
  voters === 1 && h("p", {}, "Add two nodes. If one of two voting nodes fails, the cluster stops. With three, one can fail."),
  dialogButtons(close, "Close"),
]);

// howToAdd depends on the address at which other nodes reach this one.
const howToAdd = (address) => (/^(127\.|\[::1\]|localhost)/.test(address) ? [
  h("p", {}, "This node only listens on its own machine, so others cannot join it. Stop it, and start one that they can " +
    "reach, with the machine's address in place of ADDRESS:"),
  code("pytasks secret new cluster.secret\n" + start("")),
  h("p", {}, "Then open this page there. It shows how to add others."),
] : [
  h("p", {}, "Copy the cluster's secret to the new machine, and run this there, with its own address in place of ADDRESS:"),
  code(start(`--join ${address} `)),
  h("p", {}, "The node appears here within seconds."),
]);
