// Users, their permissions and API keys, and the audit log.

import { get, lines, post, remove } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { permissions, plural, scopes } from "../lib/format.js";
import { card, code, confirm, dialog, dialogButtons, field, time } from "../lib/ui.js";

// If the caller may see neither users nor the audit log, the request for users fails, and the page shows why.
export const show = (page) => page.live(async (consistency) => {
  const { can, signal, act } = page;
  const [users, keys, audit] = await Promise.all([
    (can.users || !can.audit) && get("users", { consistency }, { signal }).then((answer) => answer.users),
    can.users && get("apikeys", { consistency }, { signal }).then((answer) => answer.keys),
    can.audit && newestAudit(page, consistency),
  ]);
  page.render("Access",
    h("div", { class: "heading" }, h("h1", {}, "Access"),
      can.users && h("button", { class: "primary", onclick: () => editUser(null, act) }, "Add a user")),
    users && userTable(users, page.who.user, act),
    keys?.length > 0 && keyTable(keys, act),
    can.admin && card("Signing keys", { actions: h("button", { onclick: () => rotateKeys(act) }, "Use a new key") },
      h("p", { class: "muted" },
        "The cluster signs tokens with a key. With a new one, everyone has to sign in again within an hour.")),
    audit && auditTable(page, audit));
}, 10_000);

const maxAudit = 10_000; // lines that the page shows

// newestAudit returns the audit log, newest first, and whether there is more. If a user submits or cancels many
// tasks in a row, they become one entry.
async function newestAudit({ query, signal }, consistency) {
  const withTasks = query.has("tasks");
  const last = Math.min(Number(query.get("last")) || (withTasks ? 1000 : 50), maxAudit);
  const all = [];
  let received = 0;
  for await (const line of lines("audit", { last, changes: !withTasks, consistency }, { signal })) {
    received++;
    const before = all[0];
    const inARow = ["submit", "cancel"].includes(line.action) &&
      ["action", "sub", "addr", "code"].every((name) => before?.[name] === line[name]);
    if (!inARow) {
      all.unshift(line);
    } else {
      const detail = before.detail === line.detail ? line.detail : "";
      all[0] = { ...line, count: (before.count || 1) + (line.count || 1), detail };
    }
  }
  return { list: all, withTasks, last, hasMore: received >= last };
}

const userTable = (users, own, act) => card("Users", {}, h("div", { class: "table" }, h("table", {},
  h("thead", {}, h("tr", {}, ["Name", "Permissions", "Changed"].map((name) => h("th", {}, name)),
    h("th", {}, h("span", { class: "visually-hidden" }, "Actions")))),
  h("tbody", {}, users.map((u) => h("tr", { key: u.name },
    h("td", {}, h("strong", {}, u.name)),
    h("td", {}, permissions(u)),
    h("td", {}, time(u.changed_at)),
    h("td", {}, h("div", { class: "actions" }, userActions(u, u.name === own, act)))))))));

function userActions(user, isOwn, act) {
  const button = (text, label, change) =>
    h("button", { class: "quiet", "aria-label": `${label} ${user.name}`, onclick: () => change(user, act) }, text);
  return [
    button("Edit", "Edit", editUser),
    !isOwn && button("Reset password", "Reset the password of", resetPassword),
    button("Remove", "Remove", removeUser),
  ];
}

const keyTable = (keys, act) => card("API keys", {}, h("div", { class: "table" }, h("table", {},
  h("thead", {}, h("tr", {}, ["Name", "User", "Permissions", "Expires", "Last used"].map((name) => h("th", {}, name)),
    h("th", {}, h("span", { class: "visually-hidden" }, "Actions")))),
  h("tbody", {}, keys.map((k) => h("tr", { key: k.user + "/" + k.name },
    h("td", {}, h("strong", {}, k.name)),
    h("td", {}, k.user),
    h("td", {}, k.read_only ? ["only reads", ...k.scopes].join(", ") : permissions(k)),
    [k.expires_at, k.last_used_at].map((at) => h("td", {}, at ? time(at) : "never")),
    h("td", {}, h("button", { class: "quiet", "aria-label": "Revoke " + k.name, onclick: () => revokeKey(k, act) },
      "Revoke"))))))));

async function revokeKey({ user, name }, act) {
  const content = h("p", {},
    "It stops working at once, with its schedules and webhooks. Tasks that it has submitted still run.");
  if (await confirm(`Revoke the key ${name} of ${user}?`, "Revoke the key", { danger: true, content })) {
    let message;
    await act(`${name} was revoked.`, async () => {
      ({ message } = await remove(`apikeys/${encodeURIComponent(user)}/${encodeURIComponent(name)}`));
    });
    if (message) {
      await dialog(`${name} was revoked`, (close) => [
        message.trim().split("\n").map((line) => h("p", {}, line)), dialogButtons(close, "Close"),
      ]);
    }
  }
}

const letters = "abcdefghijkmnpqrstuvwxyz23456789"; // 32, without those that look alike
const newPassword = () => Array.from(crypto.getRandomValues(new Uint8Array(18)), (byte) => letters[byte % 32]).join("");

const showPassword = (user, password) => dialog("Password of " + user, (close) => [
  h("p", {}, "Copy it now. It is not shown again."), code(password), dialogButtons(close, "Done"),
]);

// userForm asks for the name and the permissions of a user. user is null for a new one.
const userForm = (user) => dialog(user ? "Edit " + user.name : "Add a user", (close) => {
  const onsubmit = (event) => {
    event.preventDefault();
    const { elements } = event.target;
    close({
      name: user?.name || elements.name.value.trim(),
      scopes: Object.keys(scopes).filter((scope) => elements[scope].checked),
      allowed_tasks: elements.allowed.value.split(/[\s,]+/).filter(Boolean),
    });
  };
  const scopeBox = ([scope, text]) => h("label", { key: scope, class: "check" },
    h("input", { type: "checkbox", name: scope, checked: user?.scopes.includes(scope) || false }),
    h("span", {}, text, " ", h("code", { class: "muted" }, scope)));
  const allowed = user?.allowed_tasks.join(", ") || "";
  return h("form", { class: "form", onsubmit },
    !user && field("Name", h("input", { name: "name", required: true, autocomplete: "off", autocapitalize: "none" })),
    h("fieldset", {}, h("legend", {}, "Scopes"), Object.entries(scopes).map(scopeBox)),
    field("Single tasks", h("input", { name: "allowed", value: allowed, placeholder: "physics.*, etl.main.load" }),
      "Tasks that the user may run without any scope. Protected tasks always need this."),
    dialogButtons(close, "Go back", h("button", { class: "primary" }, user ? "Save" : "Add")));
});

async function editUser(user, act) {
  const change = await userForm(user);
  if (!change) return;
  if (!user) Object.assign(change, { password: newPassword(), create: true });
  await act(`${change.name} was saved.`, async () => {
    await post("users", {}, change);
    if (!user) showPassword(change.name, change.password);
  });
}

async function resetPassword(user, act) {
  const text = `${user.name} gets a new password, and has to sign in again everywhere.`;
  if (!(await confirm(`Reset the password of ${user.name}?`, "Reset the password", { content: h("p", {}, text) }))) return;
  const password = newPassword();
  await act("The password was changed.", async () => {
    await post(`users/${encodeURIComponent(user.name)}/password`, {}, { new: password });
    showPassword(user.name, password);
  });
}

async function removeUser(user, act) {
  const content = h("p", {}, "Their tokens stop working at once. Their tasks stay, so nobody else can get this name.");
  if (await confirm(`Remove ${user.name}?`, "Remove " + user.name, { danger: true, content })) {
    await act(`${user.name} was removed.`, () => remove("users/" + encodeURIComponent(user.name)));
  }
}

async function rotateKeys(act) {
  const content = h("p", {}, "Everyone, including you, has to sign in again within an hour.");
  if (!(await confirm("Sign tokens with a new key?", "Use a new key", { content }))) return;
  await act("New tokens are signed with the new key.", () => post("keys/rotate"));
}

// The actions of the audit log in words. Their target follows.
const actions = {
  "user.remove": "Removed the user", "pack.install": "Installed the pack",
  "pack.use": "Changed the release of", "pack.remove": "Removed the pack", "node.label": "Changed the labels of",
  "node.remove": "Removed the node", "env.put": "Set the variable", "env.remove": "Removed the variable",
  "apikey.add": "Created an API key for", "apikey.revoke": "Revoked an API key of",
  "keys.put": "Changed the signing keys:", "secret.put": "Changed the secret of the cluster:",
};

// describe returns what happened in a line of the audit log, in words if the action is a common one.
function describe({ action, target, count, detail }) {
  if (action === "submit" || action === "cancel") {
    const verb = action === "submit" ? "Submitted " : "Cancelled ";
    const what = count > 1 ? plural(count, "task") : h("a", { href: "#task/" + target }, "a task");
    return [verb, what, more(detail)];
  }
  if (action === "node.drain") return [detail === "drain" ? "Drained " : "Resumed ", target];
  if (action === "user.put") {
    const [change, allowed] = (detail || "").split(": "); // "created: tasks:read, tasks:write"
    const what = { created: "Added the user ", rights: "Changed the permissions of ", password: "Changed the password of " };
    return [what[change] || "Changed the user ", target, more(allowed && "Permissions: " + allowed)];
  }
  return [actions[action] || h("code", {}, action), " ", target, more(detail)];
}

const more = (text) => text && h("div", { class: "muted" }, text);

function auditTable(page, { list, withTasks, last, hasMore }) {
  const showTasks = h("label", { class: "check" },
    h("input", { type: "checkbox", checked: withTasks, onchange: () => page.filter({ tasks: withTasks ? "" : "1", last: "" }) }),
    "Also show submitted tasks");
  return card("Who changed what", { actions: showTasks },
    !list.length ? h("p", { class: "empty" }, "Nothing yet.") : h("div", { class: "table" }, h("table", {},
      h("thead", {}, h("tr", {}, ["When", "Who", "What", "Result"].map((name) => h("th", { key: name }, name)))),
      h("tbody", {}, list.map((line) => h("tr", { key: line.index },
        h("td", { class: "nowrap" }, time(line.time)),
        h("td", {}, line.sub || "anonymous", " ", h("span", { class: "muted" }, line.addr)),
        h("td", {}, describe(line)),
        h("td", {}, line.code === "OK" ? "Done" : h("span", { class: "error-text" }, "Refused: " + line.code))))))),
    hasMore && (last < maxAudit ? h("button", { class: "show-more", onclick: () => page.filter({ last: 4 * last }) }, "Show more")
      : h("p", { class: "muted" }, "For older entries, run ", h("code", {}, "pytasks audit"), ".")));
}
