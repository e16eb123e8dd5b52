// The frame around all pages: navigation, sign-in and connection. The part of the address after # says
// which page to show: #tasks?status=FAILURE.

import * as api from "./lib/api.js";
import * as session from "./lib/session.js";
import { h, render } from "./lib/dom.js";
import { minute, plural } from "./lib/format.js";
import { attempt, confirm, errorNotice, notice, say } from "./lib/ui.js";

// pages loads the module of a page when it is first shown. Each module exports show(page), see Page.
const pages = {
  overview: () => import("./pages/overview.js"),
  run: () => import("./pages/run.js"),
  runs: () => import("./pages/runs.js"),
  tasks: () => import("./pages/tasks.js"),
  task: () => import("./pages/task.js"),
  workflows: () => import("./pages/workflows.js"),
  workflow: () => import("./pages/workflow.js"),
  schedules: () => import("./pages/schedules.js"),
  packs: () => import("./pages/packs.js"),
  nodes: () => import("./pages/nodes.js"),
  access: () => import("./pages/access.js"),
  signin: () => import("./pages/signin.js"),
};

// The navigation. allowed says who sees a page, from GET /whoami.
const navigation = [
  { name: "overview", text: "Overview", allowed: (can) => can.read },
  { name: "run", text: "Submit", allowed: (can) => can.submit },
  { name: "runs", text: "Runs", allowed: (can, user) => can.read || can.submit || user },
  { name: "tasks", text: "Tasks", allowed: (can, user) => can.read || can.submit || user, also: "task" },
  { name: "workflows", text: "Workflows", allowed: (can, user) => can.read || can.submit || user, also: "workflow" },
  { name: "schedules", text: "Schedules", allowed: (can, user) => can.read || can.submit || user },
  { name: "packs", text: "Packs", allowed: (can) => can.read },
  { name: "nodes", text: "Nodes", allowed: (can) => can.read },
  { name: "access", text: "Access", allowed: (can) => can.users || can.audit },
];

let who; // the answer to GET /whoami
let shown; // the current Page
let health; // of the cluster, from GET /cluster; undefined while unknown
let healthTime = -Infinity; // when the node said so
let unreachable = false;
let lastAnswer = Date.now(); // when the node answered last, in milliseconds
let isOutdated = false; // the node has another version than when this page was opened
let firstVersion; // of the node, when this page was opened

// Page is what the module of a page works with.
class Page {
  constructor(name, path, query) {
    this.name = name;
    this.path = path; // the parts of the address after the name: ["019b…"] for #task/019b…
    this.query = query; // URLSearchParams
    this.who = who;
    this.can = who.can;
    this.leave = new AbortController();
    this.signal = this.leave.signal; // ends when the user leaves the page
  }

  // replaceOld removes the previous page. That one stays visible, but disabled, until this page has something
  // to show.
  replaceOld() {
    if (!this.isNew || this.signal.aborted) return;
    this.isNew = false;
    const main = document.querySelector("main");
    render(main);
    main.inert = false;
    scrollTo(0, 0);
  }

  // render shows the content of the page. title is also the title of the browser's tab.
  render(title, ...content) {
    if (this.signal.aborted) return;
    this.replaceOld();
    document.title = title + " · pytasks";
    render(document.querySelector("main"), content);
  }

  // live calls refresh every few seconds while the page is shown and its tab is in the foreground. It continues
  // after temporary errors. refresh gets the consistency for its requests.
  async live(refresh, every = 2000) {
    this.refresh ||= refresh;
    for (let loaded = false; ;) {
      const start = performance.now();
      try {
        await refresh("stale");
        loaded = true;
        connected(true);
      } catch (err) {
        if (this.signal.aborted) return;
        const isUnreachable = err instanceof api.Unreachable;
        if (!isUnreachable && !(err.status >= 500)) throw err;
        connected(!isUnreachable);
        if (!loaded && !isUnreachable) this.renderError(err, h("p", {}, "Trying again…"));
      }
      // Ask a slow node less often, so that many open pages do not overload it.
      const took = performance.now() - start;
      await api.sleep(Math.max(every, Math.min(2 * took, 30_000)), this.signal);
      await api.visible(this.signal);
    }
  }

  // showHealth makes the header show the same health as the page. cluster is the answer to GET /cluster.
  showHealth(cluster) {
    if (!this.signal.aborted) updateHeader(cluster);
  }

  // act runs an action of the user, and then refreshes the page. done is the message if the action worked.
  act = async (done, action) => {
    if (await attempt(action)) say(done);
    if (!this.signal.aborted) await this.refresh("default").catch(() => {}); // live shows errors, too
  };

  renderError(err, ...content) {
    this.render("Error", h("h1", {}, "This page cannot be shown"), errorNotice(err), content);
  }

  // filter changes the query in the address, and shows the page again.
  filter(changes) {
    for (const [name, value] of Object.entries(changes)) {
      if (value) this.query.set(name, value);
      else this.query.delete(name);
    }
    history.replaceState(null, "", "#" + [this.name, ...this.path].join("/") + api.queryText(Object.fromEntries(this.query)));
    navigate();
  }
}

// parseAddress returns the page that the address names, the parts after its name, and the query.
function parseAddress() {
  const [path, query] = location.hash.slice(1).split("?");
  const [name, ...rest] = path.split("/").map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part; // somebody has typed a %
    }
  });
  const firstPage = who.can.read ? "overview" : who.can.submit ? "run" : who.user ? "tasks" : "signin";
  return [Object.hasOwn(pages, name) ? name : firstPage, rest, new URLSearchParams(query)];
}

// navigate shows the page that the address names.
async function navigate() {
  const [name, path, query] = parseAddress();
  const mustSignIn = !who.user && !who.can.read && !who.can.submit;
  if (mustSignIn && name !== "signin") return askToSignIn();
  const samePage = shown?.name === name && shown.path.join() === path.join() && !shown.isNew;
  shown?.leave.abort();
  const page = shown = new Page(name, path, query);
  page.isNew = !samePage;
  document.querySelector("main").inert = page.isNew;
  setTimeout(() => page.replaceOld(), 1000); // the node may be slow
  showFrame();
  try {
    const module = await load(name);
    if (page.signal.aborted) return;
    await module.show(page);
  } catch (err) {
    if (page.signal.aborted) return;
    if (err.status === 401) return askToSignIn();
    const isUnreachable = err instanceof api.Unreachable;
    if (isUnreachable || err.status >= 500) {
      connected(!isUnreachable);
      page.renderError(err, h("p", {}, "Trying again…"));
      await api.sleep(1000);
      if (!page.signal.aborted) navigate();
      return;
    }
    page.renderError(err, h("div", { class: "actions" }, reloadButton("Try again")));
    if (!(err instanceof api.APIError)) console.error(err);
  }
}

let missing; // the name of the last page whose module could not be loaded

// load returns the module of a page, or throws an Unreachable. Browsers from before 2027 remember a
// module that they could not load. They must load everything again when the node answers.
async function load(name) {
  try {
    return await pages[name]();
  } catch {
    const isRemembered = missing === name;
    missing = name;
    await api.get("whoami");
    if (isRemembered) location.reload();
    return pages[name]();
  }
}

// askToSignIn opens the sign-in page, which returns to this page afterwards.
const askToSignIn = () => location.replace("#signin?to=" + encodeURIComponent(location.hash.slice(1)));

const reloadButton = (text) => h("button", { onclick: () => location.reload() }, text);

function showFrame() {
  const entries = navigation.filter((entry) => entry.allowed(who.can, who.user));
  render(document.getElementById("frame"),
    h("a", { class: "skip", href: "#main", onclick: skip }, "Skip to the content"),
    h("header", { class: "top" },
      h("a", { class: "brand", href: "#overview" }, "pytasks"),
      entries.length > 0 && h("nav", { "aria-label": "Pages" }, entries.map(({ name, text, also }) =>
        h("a", { key: name, href: "#" + name, "aria-current": [name, also].includes(shown.name) ? "page" : null }, text))),
      healthLink(),
      account()),
    unreachable && notice("warning connection offline",
      h("strong", {}, `Node ${who.node} does not answer.`), ` You see data from ${minute(lastAnswer)}. Trying again…`,
      otherNodes()),
    isOutdated && notice("info connection", "The node has a newer version of this page. ", reloadButton("Reload")));
}

function skip(event) {
  event.preventDefault();
  document.querySelector("main").focus();
}

function healthLink() {
  if (!health || !who.can.read) return null;
  if (unreachable) return h("span", { class: "health muted" }, "Unknown");
  const warnings = health.problems.filter((problem) => problem.severity === "warning").length;
  const errors = health.problems.length - warnings;
  const [state, text] = errors ? ["bad", plural(errors, "problem")] : warnings ? ["warning", plural(warnings, "warning")]
    : ["good", "Healthy"];
  return h("a", { class: "health " + state, href: "#overview" }, text);
}

function account() {
  if (!who.user) return h("a", { class: "account", href: "#signin" }, "Sign in");
  return h("a", { class: "account", href: "#signin", title: "Your account" }, who.user);
}

let nodes = []; // other nodes that serve this page

// otherNodes links to the same page on other nodes.
const otherNodes = () => nodes.length > 0 && h("span", {}, " Open this page on ",
  nodes.map((n) => [h("a", { key: n.name, href: n.http + "/" + location.hash }, n.name), " "]));

// connected shows or hides the message that the node does not answer.
function connected(yes) {
  if (yes) lastAnswer = Date.now();
  if (unreachable === !yes) return;
  unreachable = !yes;
  showFrame();
}

// updateHeader shows what GET /cluster has answered.
function updateHeader(cluster) {
  health = cluster.health;
  healthTime = performance.now();
  isOutdated = cluster.nodes.find((n) => n.name === cluster.node)?.version !== firstVersion;
  nodes = cluster.nodes.filter((n) => n.status === "alive" && n.http && n.name !== cluster.node && !n.temporary)
    .slice(0, 12);
  showFrame();
}

// watchHealth keeps the health in the header up to date, unless the page does.
async function watchHealth() {
  firstVersion = who.version;
  for (;;) {
    try {
      if (who.can.read && !document.hidden && performance.now() - healthTime > 4500) {
        updateHeader(await api.get("cluster", { consistency: "stale" }, { timeout: 10_000 }));
        connected(true);
      }
    } catch (err) {
      connected(!(err instanceof api.Unreachable));
    }
    await api.sleep(1000); // users who sign in need not wait longer
  }
}

// searchWithSlash makes / go to the first search field of a page.
function searchWithSlash(event) {
  const field = document.querySelector("main input[type=search]");
  if (event.key !== "/" || !field || event.target.closest("input, select, textarea, dialog")) return;
  event.preventDefault();
  field.select();
}

// signInWithCode signs in with the code in a link from `pytasks dashboard`: #login=CODE&to=task/ID. A code
// works only once. It returns whether the address had one.
async function signInWithCode() {
  const [, code, to] = location.hash.match(/^#login=([^&]+)(?:&to=(.*))?/) || [];
  if (!code) return false;
  history.replaceState(null, "", location.pathname + (to ? "#" + to : ""));
  try {
    const { token } = await api.post("token", {}, undefined, { token: code });
    if (await maySwitchTo(token)) session.signIn(token);
  } catch (err) {
    // People open the link of `pytasks dev` again and again. It need not work if they are signed in.
    const isSignedIn = session.token() && await api.get("whoami").then(({ user }) => user, () => false);
    if (!isSignedIn) say(err.message);
  }
  return true;
}

// maySwitchTo asks before a link signs the user in as somebody else. Otherwise, attackers could send a link to
// their own account, and then see the tasks that the user submits there.
async function maySwitchTo(token) {
  if (!session.token()) return true;
  const { user } = await api.get("whoami", {}, { token });
  const current = await api.get("whoami").catch(() => ({})); // the node may refuse an old token
  return !current.user || current.user === user || confirm(`Sign in as ${user}?`, "Sign in as " + user, {
    content: h("p", {}, `You are signed in as ${current.user}. Continue only if you wanted to open the dashboard as ${user}.`),
  });
}

const renewEvery = 2000; // milliseconds; short, because --token-ttl can be short

// isHalfUsed reports whether the token has less than half of the time left that it had when this page got it.
const isHalfUsed = () => Date.now() > (identifiedAt + new Date(who.expires_at).getTime()) / 2;
let identifiedAt;

// keepSignedIn renews the token before it expires, for as long as the node allows that.
async function keepSignedIn() {
  for (;;) {
    await api.sleep(renewEvery);
    if (!isHalfUsed() || !(new Date(who.renew_until) > Date.now())) continue;
    const before = session.token();
    try {
      const { token } = await api.post("token");
      if (session.token() === before) session.signIn(token); // otherwise the user has signed out meanwhile
    } catch {
      // Try again in the next round.
    }
  }
}

// identify asks the node who the user is, until it answers. If that has changed, it shows the page again.
async function identify() {
  const before = who;
  for (let answer; !answer;) {
    const token = session.token();
    try {
      who = answer = await api.get("whoami");
      identifiedAt = Date.now();
    } catch (err) {
      if (err.status === 401 && token) continue; // the session has forgotten the token that the node refused
      if (!before) render(document.querySelector("main"), notice("warning", err.message, " Trying again…"));
      await api.sleep(1000);
    }
  }
  if (before && before.user !== who.user) navigate();
}

async function start() {
  await signInWithCode();
  await identify();
  session.onChange(identify);
  addEventListener("click", ({ target }) => { // messages about a page do not belong to the next one
    if (target.closest("a")) document.getElementById("messages").replaceChildren();
  });
  addEventListener("hashchange", async () => {
    if (await signInWithCode()) await identify(); // or the page would ask the new user to sign in
    navigate();
  });
  addEventListener("keydown", searchWithSlash);
  navigate();
  watchHealth();
  keepSignedIn();
}

start();
