// The tasks, with filters that are part of the address.

import { anonymous, get, queryText } from "../lib/api.js";
import { actOnAll, isTime, typePart } from "../lib/bulk.js";
import { h } from "../lib/dom.js";
import { count, date } from "../lib/format.js";
import { runAddress } from "../lib/runs.js";
import { TaskList } from "../lib/tasklist.js";
import { actionButton, field, isFinished, signInTo, statusWord } from "../lib/ui.js";
import { causes, findCauses } from "./tasks/causes.js";

const statuses = ["", "PENDING", "STARTED", "FAILURE", "SUCCESS", "SCHEDULED", "REVOKED"];
const filters = [
  "status", "type", "since", "retried", "node", "owner", "tag", "error", "cause", "id", "workflow", "step", "parent", "run",
];
const typingPause = 300; // ms without a key until the list follows the fields

let types = []; // names of all task types; kept, so that the filter knows them as soon as the page opens

// view.query always matches the fields, even while the user types. Links and buttons use it at once. The
// address and the list follow after a short pause.
export async function show(page) {
  const view = { page, query: {}, total: "", address };
  for (const name of filters) if (page.query.get(name)) view.query[name] = page.query.get(name);
  if (view.query.run && page.query.get("owner") === "") view.query.owner = anonymous;
  const draw = () => page.render("Tasks",
    h("div", { class: "heading" }, h("h1", {}, "Tasks ", h("span", { class: "muted total" }, view.total)), bulkActions(view)),
    statusLinks(view), filterForm(view), causes(view),
    h("div", { "aria-busy": view.shown === view.list ? null : "true" }, view.shown.draw(nothing(view))));
  const search = () => {
    view.list = new TaskList(view.query, page.signal, draw);
    view.shown ||= view.list; // the tasks that were found before stay until there are new ones
  };
  const refresh = async () => {
    const { list } = view;
    await list.refresh();
    if (list === view.list) view.shown = list;
    draw();
  };
  const countAll = async () => { // counting takes longer than reading a part of the list
    const { query } = view;
    const matching = await get("tasks/count", query, { signal: page.signal });
    if (query === view.query) view.total = count(matching.total) + (matching.more ? " or more" : "");
  };
  view.findCauses = async () => {
    const { query } = view;
    const found = await findCauses(query, page.signal);
    if (query !== view.query) return;
    view.causes = found;
    draw();
  };
  const follow = () => {
    if (page.signal.aborted) return;
    history.replaceState(null, "", address(view.query));
    search();
    draw();
    for (const load of [refresh, countAll, view.findCauses]) load().catch(() => {}); // page.live tries again
  };
  view.change = (changes, pause = 0) => {
    view.query = { ...view.query, ...changes };
    view.total = "";
    draw();
    clearTimeout(view.timer);
    view.timer = setTimeout(follow, pause);
  };
  search();
  draw();
  const learnTypes = async () => { types = Object.keys(await get("tasks", {}, { signal: page.signal })); };
  await Promise.all([page.live(refresh, 1500), page.live(countAll, 10_000), page.live(view.findCauses, 10_000), page.live(learnTypes, 60_000)]);
}

const address = (query) => "#tasks" + queryText(query);

// statusLinks change the filter without loading the page again, so that the user loses no text in the fields.
function statusLinks({ query, change }) {
  const choose = (status) => (event) => {
    if (event.ctrlKey || event.metaKey || event.shiftKey) return; // opens another tab or window
    event.preventDefault();
    history.pushState(null, "", address({ ...query, status, cause: "" }));
    change({ status, cause: "" });
  };
  return h("nav", { class: "choices", "aria-label": "Status" }, statuses.map((status) =>
    h("a", {
      key: status, href: address({ ...query, status, cause: "" }), onclick: choose(status),
      "aria-current": (query.status || "") === status ? "true" : null,
    }, status ? statusWord(status) : "All")));
}

// typeFilter finds only one type if the text is its full name. Otherwise, it finds all types that contain the
// text.
const typeFilter = (text) => (!text || text.includes("*") || types.includes(text) ? text : `*${text}*`);

function filterForm(view) {
  const { query, change } = view;
  const text = (label, name, props) => field(label, h("input", {
    type: "search", name, value: query[name] || "",
    oninput: ({ target }) => change({ [name]: target.value.trim() }, typingPause), ...props,
  }));
  // They stay open after their text is deleted. The owner of a run is a part of its address, not the user's choice.
  view.showsMore ||= ["node", "tag", "error", "id"].some((name) => query[name]) || Boolean(query.owner && !query.run);
  const { workflow, step, cause, parent, run, since } = query;
  const times = [["", "At any time"], ["15m", "In the last 15 minutes"], ["1h", "In the last hour"], ["24h", "In the last 24 hours"]];
  if (isTime(since)) times.push([since, "Since " + date(since)]);
  return h("form", { class: "filters", onsubmit: (event) => { event.preventDefault(); change({}); } },
    workflow && h("p", {}, step ? `Only the step ${step} of ` : "Only tasks of ", h("a", { href: "#workflow/" + workflow }, "one workflow"),
      ". ", h("a", { href: "#tasks" }, "Show all tasks")),
    run && h("p", { class: "breakable" }, "Only tasks of the run ", h("a", { href: runAddress(run, query.owner || view.page.who.user) }, run), ". ",
      h("a", { href: "#tasks" }, "Show all tasks")),
    parent && h("p", {}, "Only tasks that ", h("a", { href: "#task/" + encodeURIComponent(parent) }, "one task"), " has submitted. ",
      h("a", { href: "#tasks" }, "Show all tasks")),
    cause && h("p", {}, "Only tasks that failed for the same cause. ", h("a", { href: "#tasks?status=FAILURE" }, "Show all failed tasks")),
    text("Task type", "type", {
      list: "types", placeholder: "Any, or part of a name", title: "Press / to go here",
      value: typePart(query.type) || query.type || "",
      oninput: ({ target }) => change({ type: typeFilter(target.value.trim()) }, typingPause),
    }),
    h("datalist", { id: "types" }, types.map((type) => h("option", { key: type, value: type }))),
    field("Created", h("select", {
      name: "since", value: query.since || "", onchange: ({ target }) => change({ since: target.value }),
    }, times.map(([value, label]) => h("option", { key: value, value }, label)))),
    (isFinished(query) || query.retried) && h("label", { class: "check" },
      h("input", {
        type: "checkbox", checked: query.retried === "false",
        onchange: ({ target }) => change({ retried: target.checked ? "false" : "" }),
      }), "Hide retried tasks"),
    h("details", { open: view.showsMore }, h("summary", {}, "More filters"),
      h("div", { class: "filters" },
        text("Error contains", "error"), text("Node", "node"), text("Owner", "owner"), text("Tag", "tag"),
        text("Run", "run"), text("Id begins with", "id"))));
}

// bulkActions are for all tasks that match the filters at the moment of the click.
function bulkActions(view) {
  const { can, who } = view.page;
  const { status, owner } = view.query;
  const mayCancel = can.cancel || !can.read || (owner && owner === who.user); // without can.read, users see only their own tasks
  const act = (name) => () => actOnAll(name, view.query);
  return h("div", { class: "actions" },
    can.submit && isFinished(view.query) && actionButton("Retry all", {}, act("retry")),
    ["PENDING", "STARTED", "SCHEDULED"].includes(status) && (mayCancel
      ? actionButton("Cancel all", { class: "danger" }, act("cancel")) : signInTo(view.page, "cancel them")));
}

function nothing({ page, query }) {
  if (Object.values(query).some(Boolean)) {
    return h("div", { class: "card empty" }, h("p", {}, "No task matches these filters."),
      h("p", {}, h("a", { href: "#tasks" }, "Show all tasks")));
  }
  return h("div", { class: "card empty" }, h("p", {}, "There are no tasks yet."),
    page.can.submit && h("p", {},
      h("a", { href: "#run" }, "Run one"), " from this page, or ", h("a", { href: "#overview" }, "from Python"), "."));
}
