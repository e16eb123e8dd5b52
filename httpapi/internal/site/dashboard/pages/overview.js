// What the cluster does now, what it did in the last hour, and what is wrong.

import { address, get, inPath, isDefaultAddress } from "../lib/api.js";
import "../lib/chart.js";
import { h } from "../lib/dom.js";
import { count, duration, plural, short } from "../lib/format.js";
import { importantFirst, isLarge, kindLinks, totals } from "../lib/manynodes.js";
import { runTable } from "../lib/runs.js";
import { card, code, meters, nodeState, notice, problems } from "../lib/ui.js";

const runsLevel = 4; // the first level of a cluster that has runs

export const show = (page) => page.live(async () => {
  const { signal } = page;
  const [cluster, stats] = await Promise.all([
    get("cluster", { consistency: "stale" }, { signal }), get("stats", {}, { signal }),
  ]);
  page.showHealth(cluster);
  const runs = cluster.level >= runsLevel && await get("runs", { status: "RUNNING", limit: 5, consistency: "stale" }, { signal })
    .catch(() => null); // the rest of the page matters most when the cluster has problems
  const isNew = stats.total.submitted === 0 && Object.values(cluster.tasks).every((n) => n === 0);
  page.render("Overview",
    h("div", { class: "heading" }, h("h1", {}, "Overview"),
      page.can.submit && h("a", { class: "button primary", href: "#run" }, "Run a task")),
    problems(cluster.health),
    oftenFailing(stats.types),
    isNew && card("Use it from Python", {}, firstSteps()),
    queue(cluster.tasks, stats),
    runs?.items?.length > 0 && card("Unfinished runs", { actions: h("a", { href: "#runs" }, "Show all runs") }, runTable(runs.items)),
    h("div", { class: "columns" }, throughput(stats), speed(stats)),
    nodes(cluster),
    types(stats.types),
    !isNew && h("details", { class: "card" },
      h("summary", {}, "Use it from Python"), h("div", { class: "stack" }, firstSteps())));
});

// oftenFailing names the types of which more than 20 % failed. A few failures of a few tasks say little.
const oftenFailing = (types) => types.map(({ type, succeeded, failed }) => ({ type, finished: succeeded + failed, failed }))
  .filter(({ finished, failed }) => finished >= 10 && failed > finished / 5)
  .map(({ type, finished, failed }) => notice("warning", h("a", { href: "#tasks?status=FAILURE&since=1h&type=" + inPath(type) },
    `${Math.round(100 * failed / finished)} % of ${type} failed in the last hour`)));

// queue shows how many tasks are in each state. The finished ones are those of the last hour.
function queue(tasks, stats) {
  const entries = [
    ["Waiting", tasks.PENDING + tasks.RETRY, "status=PENDING", "waiting"],
    ["Running", tasks.STARTED, "status=STARTED", "running"],
    ["Scheduled", tasks.SCHEDULED, "status=SCHEDULED", ""],
    ["Succeeded in the last hour", stats.total.succeeded, "status=SUCCESS&since=1h", "success"],
    ["Failed in the last hour", stats.total.failed, "status=FAILURE&since=1h", "failure"],
  ];
  return h("ul", { class: "tiles" }, entries.map(([name, n, query, colour]) => h("li", { key: name },
    h("a", { class: "tile", href: "#tasks?" + query, style: { "--colour": n && colour ? `var(--${colour})` : "var(--text)" } },
      h("strong", { title: count(n) }, n < 10_000 ? count(n) : short(n)), h("span", {}, name)))));
}

const throughput = ({ points }) => card("Throughput", {}, h("time-chart", { chart: {
  title: "Finished tasks per minute", times: points.map((p) => p.at), format: short,
  series: [
    { name: "succeeded", colour: "success", values: points.map((p) => p.succeeded) },
    { name: "failed", colour: "failure", values: points.map((p) => p.failed) },
  ],
} }));

const speed = ({ points }) => card("Waiting and running", {}, h("time-chart", { chart: {
  title: "Median time of a task", times: points.map((p) => p.at), format: duration, lines: true,
  series: [
    { name: "waited", colour: "waiting", values: points.map((p) => p.wait?.median ?? null) },
    { name: "ran", colour: "running", values: points.map((p) => p.run?.median ?? null) },
  ],
} }));

// nodes shows all nodes, and how much of each is in use. Of a large cluster, it shows the sum and the first few.
function nodes(cluster) {
  const { nodes, health } = cluster;
  const shown = isLarge(nodes) ? importantFirst(cluster).slice(0, 4) : nodes;
  const actions = h("a", { href: "#nodes" }, "Manage nodes");
  return card(plural(nodes.length, "node"), { actions },
    // The first note says how many nodes can fail, unless a problem does.
    (health.can_fail > 0 || !health.problems.length) && h("p", { class: "muted" }, health.notes[0]),
    isLarge(nodes) && [totals(nodes), kindLinks(cluster)],
    h("ul", { class: "node-grid" }, shown.map((n) => h("li", { key: n.id, class: n.temporary ? "node" : "node " + n.status },
      h("a", { href: "#tasks?status=STARTED&node=" + n.name }, n.name),
      h("span", { class: "muted" }, nodeState(n) === "Up" ? plural(n.running, "task") : nodeState(n)),
      meters(n)))));
}

function types(list) {
  if (!list.length) return null;
  return card("Tasks of the last hour", {}, h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, h("th", {}, "Task"), ["Succeeded", "Failed", "Waited", "Ran", "Slowest 5 %"].map((name) =>
      h("th", { class: "number" }, name)))),
    h("tbody", {}, list.map((t) => h("tr", { key: t.type },
      h("td", {}, h("a", { href: "#tasks?since=1h&type=" + inPath(t.type) }, t.type)),
      h("td", { class: "number" }, count(t.succeeded)),
      h("td", { class: "number" }, !t.failed ? "0"
        : h("a", { href: "#tasks?status=FAILURE&since=1h&type=" + inPath(t.type) }, count(t.failed))),
      h("td", { class: "number" }, t.wait ? duration(t.wait.median) : "–"),
      h("td", { class: "number" }, t.run ? duration(t.run.median) : "–"),
      h("td", { class: "number" }, t.run ? duration(t.run.p95) : "–")))))));
}

const script = `${isDefaultAddress ? "from pytasks import task" : `from pytasks import connect, task

connect("${address}")`}

@task
def add(x: int, y: int) -> int:
    return x + y

print(add.remote(1, 2))`;

const firstSteps = () => [
  code(`pip install --index-url ${address}/simple pytasks`),
  h("p", {}, "Save this as ", h("code", {}, "add.py"), " and run ", h("code", {}, "python add.py"), ":"),
  code(script),
];
