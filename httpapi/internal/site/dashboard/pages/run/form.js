// A form for the arguments of a task, made from their JSON Schema.
//
// The form keeps the values of all arguments, but sends only those that differ from their default. Users can
// also edit the value as JSON.

import { post } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { inWords } from "../../lib/exact.js";
import { bytes } from "../../lib/format.js";
import { hasTagged, print } from "../../lib/json.js";
import {
  clean, complete, isObject, kindOf, missing, readJSON, readNumber, readNumbers, same, variantOf, writeJSON,
} from "./schema.js";

// What users see about a field.
const hints = {
  integer: "whole number", number: "number", numbers: "numbers with commas", text: "text", date: "date", file: "file",
  json: "JSON",
};

// The names of types where users choose between several.
const typeNames = {
  ...hints, numbers: "numbers", list: "list", boolean: "yes or no", choice: "choice", fields: "object", nothing: "nothing",
};

// longList is how many items of a list get fields of their own. Longer lists are edited as JSON.
const longList = 50;

export class Form {
  #typed = new Map(); // the text of fields while users type, by name
  #problems = new Map(); // messages by name of the field
  #refused = []; // the names of fields whose problem comes from the node
  #variants = new Map(); // the chosen type where several are possible
  #uploads = new Map(); // files that are being uploaded
  #editing; // the name of the field that the user types in; its problem is shown later
  #json; // the text while users edit JSON

  // changed is called after each change. signal ends uploads.
  constructor(schema, args, { changed, signal }) {
    this.schema = schema;
    this.value = complete(schema, args || {});
    this.changed = changed;
    this.signal = signal;
  }

  // args are the arguments to send.
  get args() { return clean(this.schema, this.value); }
  get uploading() { return this.#uploads.size > 0; }
  get editsJSON() { return this.#json !== undefined; }

  // check returns whether the form is complete. If not, it shows what is missing.
  check() {
    this.#editing = undefined;
    for (const name of this.#refused.splice(0)) this.#problems.delete(name);
    if (!this.editsJSON) {
      for (const path of missing(this.schema, this.value)) {
        if (!this.#problems.has(nameOf(path))) this.#problems.set(nameOf(path), "Please fill this in.");
      }
    }
    this.changed();
    return this.#problems.size === 0;
  }

  // refuse shows the errors of an answer with the status 422. It returns those that no field can show.
  refuse(errors) {
    const shown = (e) => !this.editsJSON && e.param in this.schema.properties;
    for (const e of errors.filter(shown)) {
      this.#problems.set(e.param, e.message);
      this.#refused.push(e.param);
    }
    this.changed();
    return errors.filter((e) => !shown(e));
  }

  // switchMode changes between fields and JSON. Invalid JSON must be corrected first.
  switchMode() {
    if (!this.editsJSON) {
      this.#forget("");
      this.#json = print(this.value, "  ");
    } else if (!this.#problems.size) {
      this.#json = undefined;
    }
    this.changed();
  }

  // fields describes the form for render.
  fields() {
    return this.editsJSON ? this.#wholeJSON() : [this.#properties(this.schema, [], this.value), this.#others()];
  }

  // #others names the arguments that have no field: those for **kwargs, and the settings of a script.
  #others() {
    const names = Object.keys(this.value).filter((name) => !(name in this.schema.properties));
    if (!names.length && !this.schema.additionalProperties) return null;
    return h("p", { class: "muted" },
      names.length ? `Further arguments: ${names.join(", ")}.` : "This task also takes arguments with other names.",
      " Use “Edit as JSON” to change them.");
  }

  #wholeJSON() {
    const edit = (event) => {
      this.#json = event.target.value;
      this.#problems.clear();
      try {
        this.value = complete(this.schema, readJSON(this.#json, "object"));
      } catch (err) {
        this.#problems.set("", err.message);
      }
      this.changed();
    };
    return this.#labelled("", "Arguments", "JSON", (props) =>
      h("textarea", { ...props, value: this.#json, rows: rowsFor(this.#json, 8, 30), spellcheck: "false", oninput: edit }));
  }

  #properties({ properties, required }, path, value) {
    return Object.entries(properties).map(([label, schema]) => {
      const optional = !required.includes(label) && schema.default === undefined;
      return h("div", { key: label }, this.#field({ label, schema, path: [...path, label], optional }, value[label]));
    });
  }

  // #field describes the field for a value. at has its label, schema and path. If the value is optional,
  // it can be undefined.
  #field(at, value) {
    const { kind, of, nullable } = kindOf(at.schema);
    const empty = nullable ? null : undefined;
    const canBeEmpty = nullable || at.optional;
    const isEmpty = value === undefined || (value === null && canBeEmpty);
    const typeHint = !at.typeIsShown && (kind === "json" && !of.type ? "text or JSON" : hints[kind]);
    const hint = [typeHint, canBeEmpty && "optional"].filter(Boolean).join(", ");
    at = { ...at, of, empty, canBeEmpty, hint, name: nameOf(at.path) };
    if (hasTagged(value) && !this.#typed.has(at.name)) return this.#exact(at, value);
    const text = (write, read, props) =>
      this.#text(at, isEmpty ? "" : write(value), (typed) => (typed.trim() ? read(typed) : empty), props);
    switch (kind) {
      case "integer":
      case "number":
        return text(print, (typed) => readNumber(typed, kind));
      case "date":
        return text(plain, (typed) => typed.trim(), { placeholder: "2026-01-31 or 2026-01-31T12:00:00Z" });
      case "text":
        return this.#text(at, isEmpty ? "" : plain(value), (typed) => (typed === "" && canBeEmpty ? empty : typed),
          { rows: 1, class: "plain" });
      case "boolean":
        return canBeEmpty ? this.#choice(at, value, [true, false]) : this.#checkbox(at, value);
      case "choice":
        return this.#choice(at, value, of.enum);
      case "file":
        return this.#file(at, value);
      case "variants":
        return this.#variant(at, value);
      case "nothing":
        return h("span", { class: "label" }, at.label);
      case "numbers":
        if (!isEmpty && !Array.isArray(value)) break;
        return this.#text(at, isEmpty ? "" : value.map((n) => print(n)).join(", "),
          (typed) => (typed.trim() || !canBeEmpty ? readNumbers(typed, of.items.type) : empty), { rows: 1 });
      case "list":
        if (isEmpty) return this.#absent(at);
        if (Array.isArray(value) && value.length <= longList) return this.#list(at, value);
        break;
      case "fields":
        if (isEmpty) return this.#absent(at);
        if (isObject(value)) return this.#group(at, this.#properties(of, at.path, value));
    }
    return text((v) => writeJSON(v, of.type), (typed) => readJSON(typed, of.type), { rows: 1, spellcheck: "false" });
  }

  // #exact shows a value that the fields cannot edit, such as a tuple or an array. It is sent again as it is.
  #exact(at, value) {
    const replace = () => this.#put(at.path, complete(at.schema, undefined, !at.optional));
    return this.#captioned({ ...at, hint: "Python value" }, h("div", { class: "actions" },
      h("code", {}, inWords(value).slice(0, 200)),
      h("button", { type: "button", class: "quiet", "aria-label": "Replace " + at.label, onclick: replace }, "Replace")));
  }

  // #labelled adds a label above a control, and its problem below it.
  #labelled(name, label, hint, control) {
    const id = "argument-" + name;
    const problem = name !== this.#editing && this.#problems.get(name);
    return h("div", { class: "field" },
      h("div", { class: "caption" },
        h("label", { class: "label", for: id }, label), h("span", { class: "hint", id: id + "-hint" }, hint)),
      control({ id, "aria-describedby": `${id}-hint ${id}-problem`, "aria-invalid": problem ? "true" : null }),
      problem && h("span", { class: "problem", id: id + "-problem" }, problem));
  }

  // #text is a field for a value that is written as text. With rows, it can have several lines.
  #text(at, written, read, props = {}) {
    const text = this.#typed.get(at.name) ?? written;
    const oninput = (event) => {
      this.#editing = at.name;
      this.#typed.set(at.name, event.target.value);
      this.#problems.delete(at.name);
      let value;
      try {
        value = read(event.target.value);
      } catch (err) {
        this.#problems.set(at.name, err.message);
      }
      this.#put(at.path, value);
    };
    const showProblem = () => {
      if (this.#editing === at.name) this.#editing = undefined;
      this.changed();
    };
    const onchange = () => { // the user has left the field
      if (this.#problems.has(at.name)) return afterClick(showProblem);
      this.#editing = undefined;
      this.#typed.delete(at.name);
      this.#put(at.path, complete(at.schema, valueAt(this.value, at.path), !at.optional));
    };
    return this.#labelled(at.name, at.label, at.hint, (own) => h(props.rows ? "textarea" : "input", {
      ...own, ...props, value: text, rows: props.rows && rowsFor(text, 1, 12), autocomplete: "off", oninput, onchange,
      onkeydown: props.class === "plain" ? submitOnEnter : null,
    }));
  }

  #checkbox(at, value) {
    const onchange = (event) => this.#put(at.path, event.target.checked);
    return h("label", { class: "check" },
      h("input", { type: "checkbox", checked: value === true, onchange }), h("span", { class: "label" }, at.label),
      this.#problemOf(at));
  }

  // #choice offers some values. The first option is empty if the value can be, or while nothing is chosen.
  #choice(at, value, values) {
    const index = values.findIndex((v) => same(v, value));
    const onchange = (event) => {
      this.#problems.delete(at.name);
      this.#put(at.path, event.target.value === "" ? at.empty : values[event.target.value]);
    };
    return this.#labelled(at.name, at.label, at.hint, (props) =>
      h("select", { ...props, value: index < 0 ? "" : String(index), onchange },
        (at.canBeEmpty || index < 0) && h("option", { key: "", value: "" }, at.canBeEmpty ? "–" : "Choose…"),
        values.map((v, i) => h("option", { key: i, value: i }, optionText(v)))));
  }

  // #variant lets users choose one of several types, and shows its field.
  #variant(at, value) {
    const { anyOf } = at.of;
    // The type must not change while users type something that is incomplete.
    if (!this.#variants.has(at.name)) this.#variants.set(at.name, Math.max(0, anyOf.indexOf(variantOf(at.of, value))));
    const chosen = this.#variants.get(at.name);
    const onchange = (event) => {
      this.#forget(at.name);
      this.#variants.set(at.name, Number(event.target.value));
      this.#put(at.path, complete(anyOf[event.target.value]));
    };
    return h("div", { class: "variant" },
      this.#field({ ...at, schema: anyOf[chosen], optional: false, typeIsShown: true }, value),
      h("select", { "aria-label": "Type of " + at.label, value: String(chosen), onchange },
        anyOf.map((s, i) => h("option", { key: i, value: i }, typeNames[kindOf(s).kind]))));
  }

  #file(at, value) {
    const upload = this.#uploads.get(at.name);
    if (upload) return this.#captioned(at, h("p", { role: "status" }, `Uploading ${upload.name} (${bytes(upload.size)})…`));
    if (value) {
      const text = (value.name || "File") + (value.size === undefined ? "" : ` (${bytes(Number(value.size))})`);
      return this.#captioned(at, h("div", { class: "actions" }, text,
        h("button", { type: "button", class: "quiet", onclick: () => this.#put(at.path, at.empty) }, "Choose another")));
    }
    const onchange = (event) => event.target.files[0] && this.#upload(at, event.target.files[0]);
    return this.#labelled(at.name, at.label, at.hint, (props) => h("input", { ...props, type: "file", onchange }));
  }

  async #upload(at, file) {
    this.#uploads.set(at.name, file);
    this.#problems.delete(at.name);
    this.changed();
    try {
      this.#put(at.path, await post("files", { name: file.name }, file, { signal: this.signal }));
    } catch (err) {
      this.#problems.set(at.name, err.message);
    }
    this.#uploads.delete(at.name);
    if (!this.signal.aborted) this.changed();
  }

  // #captioned shows something that has no control to label.
  #captioned(at, content) {
    return h("div", { class: "field" },
      h("div", { class: "caption" }, h("span", { class: "label" }, at.label), h("span", { class: "hint" }, at.hint)), content,
      this.#problemOf(at));
  }

  // #problemOf shows the problem of something that is not a single control. It gets the focus, because there is
  // no control that could.
  #problemOf({ name }) {
    return this.#problems.has(name) && h("span", { class: "problem", tabindex: -1 }, this.#problems.get(name));
  }

  // #group shows the fields of an object or a list in a frame.
  #group(at, ...content) {
    const remove = () => { this.#forget(at.name); this.#put(at.path, at.empty); };
    return h("fieldset", {}, h("legend", {}, at.label), this.#problemOf(at), content,
      at.canBeEmpty && h("button", { type: "button", class: "quiet", disabled: this.uploading, onclick: remove },
        "Leave out " + at.label));
  }

  // #absent stands for an optional object or list that is left out.
  #absent(at) {
    const add = () => this.#put(at.path, complete({ ...at.of, default: undefined }));
    return this.#captioned(at, h("button", { type: "button", onclick: add }, "Add " + at.label));
  }

  #list(at, value) {
    const remove = (i) => {
      this.#forget(at.name);
      this.#put(at.path, value.filter((_, n) => n !== i));
      document.getElementById("add-" + at.name)?.focus();
    };
    const add = () => {
      this.#put(at.path, [...value, complete(at.of.items)]);
      document.getElementById(`item-${at.name}.${value.length}`).querySelector("input, textarea, select, button").focus();
    };
    return this.#group(at,
      value.map((v, i) => h("div", { key: i, class: "list-item", id: `item-${at.name}.${i}` },
        this.#field({ label: String(i + 1), schema: at.of.items, path: [...at.path, i] }, v),
        h("button", {
          type: "button", class: "quiet", disabled: this.uploading, "aria-label": `Remove ${at.label} ${i + 1}`,
          onclick: () => remove(i),
        }, "Remove"))),
      h("button", { key: "add", type: "button", id: "add-" + at.name, onclick: add }, value.length ? "Add another" : "Add one"));
  }

  // #put changes the value at a path.
  #put(path, value) {
    valueAt(this.value, path.slice(0, -1))[path.at(-1)] = value;
    this.changed();
  }

  // #forget drops what is known about a field and the fields in it.
  #forget(name) {
    for (const map of [this.#typed, this.#problems, this.#variants]) {
      for (const key of map.keys()) if (!name || key === name || key.startsWith(name + ".")) map.delete(key);
    }
  }
}

let released = Promise.resolve(); // when no mouse button is pressed
addEventListener("pointerdown", () => {
  released = new Promise((done) => {
    for (const end of ["pointerup", "pointercancel"]) addEventListener(end, done, { once: true });
  });
});

// afterClick calls a function after the click with which the user leaves a field. A message that
// appears earlier would move the button away from the mouse, and the click would be lost.
const afterClick = (f) => released.then(() => setTimeout(f));

const nameOf = (path) => path.join(".");
const valueAt = (value, path) => path.reduce((v, part) => v[part], value);
const plain = (value) => (typeof value === "string" ? value : print(value));
const rowsFor = (text, least, most) => Math.max(least, Math.min(most, text.split("\n").length));
const optionText = (value) => ({ true: "Yes", false: "No", null: "None" })[value] ?? plain(value);

// submitOnEnter makes a text with one line behave like other fields. Shift+Enter starts a second line.
function submitOnEnter(event) {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing || event.target.value.includes("\n")) return;
  event.preventDefault();
  event.target.form.requestSubmit();
}
