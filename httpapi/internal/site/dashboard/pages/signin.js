// Signing in, and the account of the user.

import { post } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { scopes } from "../lib/format.js";
import * as session from "../lib/session.js";
import { attempt, card, errorNotice, field, focusWithKeyboard, say } from "../lib/ui.js";

export async function show(page) {
  const to = page.query.get("to"); // the page that needs a token
  // The user may have signed in with another tab. Go back only with a token: without one, that page would lead
  // here again.
  if (page.who.user && session.token() && to) location.replace("#" + to);
  else if (page.who.user) showAccount(page);
  else showForm(page);
}

function showForm(page, problem) {
  const submit = async (event) => {
    event.preventDefault();
    const { user, password } = event.target.elements;
    try {
      const { token } = await post("token", {}, { user: user.value, password: password.value });
      // After signIn, main.js shows the page that the address names.
      history.replaceState(null, "", "#" + (page.query.get("to") || "overview"));
      session.signIn(token);
    } catch (err) {
      showForm(page, err.status === 401 ? { message: "The name or the password is wrong." } : err);
    }
  };
  page.render("Sign in",
    h("form", { class: "card narrow form", onsubmit: submit },
      h("h1", {}, "Sign in"),
      problem && errorNotice(problem),
      field("Name", h("input", {
        name: "user", autocomplete: "username", autocapitalize: "none", required: true, created: focusWithKeyboard,
      })),
      field("Password", h("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
      h("button", { class: "primary" }, "Sign in"),
      h("p", { class: "hint" }, "On the node's machine, you need no password: run ", h("code", {}, "pytasks dashboard"),
        " in a terminal. It opens this page signed in."),
      h("p", { class: "hint" }, "The first user of a new cluster is ", h("code", {}, "admin"), ". The password is in the file ",
        h("code", {}, "admin-password"), ", in the data directory of the node that logged ",
        h("code", {}, "created the first user"), ".")));
}

// permissionsOf says what a user may do, one sentence for each scope.
function permissionsOf(who) {
  if (who.can.admin) return [scopes.admin];
  const list = [...who.scopes.map((scope) => scopes[scope]), ...who.allowed_tasks.map((type) => "Run " + type)];
  return list.length ? list : ["Only sign in. An administrator can give you more permissions."];
}

function showAccount(page) {
  const { user } = page.who;
  const password = (label, name, props) => field(label, h("input", { name, type: "password", required: true, ...props }));
  page.render("Your account",
    h("div", { class: "heading" }, h("h1", {}, user),
      h("button", { onclick: () => { session.signOut(); location.hash = ""; } }, "Sign out")),
    card("Your permissions", {}, h("ul", { class: "permissions" }, permissionsOf(page.who).map((text) => h("li", {}, text)))),
    card("Change your password", {}, h("form", { class: "form narrow", onsubmit: (event) => changePassword(event, user) },
      h("input", { hidden: true, name: "username", autocomplete: "username", value: user }), // for password managers
      password("Old password", "old", { autocomplete: "current-password" }),
      password("New password", "new", { autocomplete: "new-password", minlength: 12 }),
      h("button", {}, "Change password"))));
}

async function changePassword(event, user) {
  event.preventDefault();
  const [before, after] = ["old", "new"].map((name) => event.target.elements[name].value);
  const changed = await attempt(async () => {
    await post(`users/${encodeURIComponent(user)}/password`, {}, { old: before, new: after });
    session.signIn((await post("token", {}, { user, password: after })).token); // the old token is invalid now
  });
  if (changed) {
    event.target.reset();
    say("Your password was changed.");
  }
}
