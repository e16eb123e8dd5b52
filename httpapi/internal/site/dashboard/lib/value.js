// <json-value> shows any JSON value. Users can open long lists and objects, and see and download files. Lists
// of objects become tables. Its property "data" is an object:
//
//   value   from json.parse
//   fileAt  returns the path of a file of the API, for a reference such as { $file: "81bf…", name: "plot.png" }
//   later   true: shows nothing until show is called
//
// Pass the same object as long as the value is the same. Otherwise, an update closes what the user has opened.

import { blob } from "./api.js";
import { h, render } from "./dom.js";
import { isContainer, isPreview, kindOf, readable } from "./exact.js";
import { bytes, count, plural } from "./format.js";
import { Exact, print } from "./json.js";
import { actionButton, copyButton, dialog, dialogButtons, say } from "./ui.js";

const step = 30; // entries that are shown at once
export const maxPicture = 5_000_000; // bytes; larger ones can be downloaded
const pictures = ["image/png", "image/jpeg", "image/gif", "image/webp", "image/svg+xml", "image/avif"];

// filesOf returns the fileAt for the arguments and the result of a task.
export const filesOf = (id) => (file) => `task/${id}/files/${file.$file}`;

class JSONValue extends HTMLElement {
  #data;
  #value; // without tags
  #limit = step;

  set data(data) {
    this.#data = data;
    this.#value = readable(data.value);
    if (!data.later) this.show();
  }

  show() {
    const { fileAt, later } = this.#data;
    const value = this.#value;
    if (!isContainer(value)) return render(this, scalar(value));
    if (isFile(value)) return render(this, file(value, fileAt));
    if (isPreview(value)) return render(this, preview(value, fileAt));
    const entries = Object.entries(value);
    const columns = columnsOf(value);
    const shown = entries.slice(0, this.#limit);
    render(this,
      !later && kindOf(value) && h("p", { class: "muted" }, sizeOf(value)),
      columns ? table(columns, value.slice(0, this.#limit))
        : isNumbers(value) ? h("code", {}, shown.map(([, v]) => print(v)).join(", "))
        : h("ul", { class: "entries" }, shown.map(([name, v]) => h("li", { key: name }, entry(name, v, fileAt)))),
      entries.length > this.#limit && h("button", { type: "button", class: "quiet", onclick: () => this.#showMore() },
        `Show more of ${count(entries.length)}`));
  }

  #showMore() {
    this.#limit *= 5;
    this.show();
  }
}
customElements.define("json-value", JSONValue);

const isNumbers = (value) => Array.isArray(value) && value.every((v) => typeof v === "number" || v instanceof Exact);

// isFile reports whether an object refers to a file. Tasks can return objects that look similar, so it checks
// all types.
const isFile = ({ $file, name = "", size = 0 }) =>
  /^[0-9a-f]{64}$/.test(typeof $file === "string" && $file) && typeof name === "string" && typeof size === "number";

// copyValue is a button that copies a value, unless it is a file, which has buttons of its own.
export function copyValue(tagged) {
  const value = readable(tagged);
  if (isContainer(value) && (isFile(value) || isPreview(value))) return null;
  return copyButton(typeof value === "string" ? value : print(value, "  "));
}

// preview shows what a large value is, and its file.
const preview = ({ preview: text, file: ref }, fileAt) =>
  h("div", { class: "preview" }, scalar(text), isContainer(ref) && isFile(ref) && file(ref, fileAt));

// sizeOf says how many entries a list or an object has, and which kind of exact value it is.
function sizeOf(value) {
  const size = Array.isArray(value) ? plural(value.length, "item") : plural(Object.keys(value).length, "field");
  return kindOf(value) ? `${kindOf(value)}, ${size}` : size;
}

// entry shows a value with its name. Large ones are closed, and drawn when they are opened.
function entry(name, value, fileAt) {
  const label = h("span", { class: "name" }, name);
  if (isPreview(value)) return [label, " ", preview(value, fileAt)];
  if (!isContainer(value)) return [label, " ", scalar(value)];
  if (isShort(value)) return [label, " ", scalar(value), kindOf(value) && h("span", { class: "muted" }, " ", kindOf(value))];
  if (isFile(value)) return [label, h("json-value", { data: { value, fileAt } })];
  return h("details", { open: hasFewer(value, 25), ontoggle: ({ target }) => target.open && target.lastChild.show() },
    h("summary", {}, label, " ", h("span", { class: "muted" }, sizeOf(value))),
    h("json-value", { data: { value, fileAt, later: true } }));
}

function scalar(value) {
  if (typeof value !== "string") return h("code", { class: value === null ? "muted" : null }, print(value));
  if (value === "") return h("span", { class: "muted" }, "empty text");
  const isLong = value.length > 100 || value.includes("\n");
  return isLong ? h("div", { class: "text long", tabindex: 0 }, value) : h("span", { class: "text" }, value);
}

// hasFewer reports whether a value has fewer than n entries at all levels, and no long texts.
function hasFewer(value, n) {
  const left = (v, rest) => {
    if (rest <= 0 || (typeof v === "string" && v.length > 500)) return 0;
    if (!isContainer(v)) return rest - 1;
    for (const name in v) if ((rest = left(v[name], rest)) <= 0) return 0;
    return rest - 1;
  };
  return left(value, n) > 0;
}

const isShort = (value) => !isFile(value) && hasFewer(value, 12) && print(value, " ").length <= 60 && !hasFile(value);
const hasFile = (value) => isContainer(value) && (isFile(value) || isPreview(value) || Object.values(value).some(hasFile));

// columnsOf returns the columns if a list fits into a table: all items are objects with the same few fields and
// simple values.
function columnsOf(value) {
  if (!Array.isArray(value) || value.length < 2) return null;
  const names = isContainer(value[0]) && !Array.isArray(value[0]) && !hasFile(value[0]) ? Object.keys(value[0]) : [];
  const fits = (row) => isContainer(row) && Object.keys(row).length === names.length &&
    names.every((name) => name in row && !isContainer(row[name]) && String(row[name]).length <= 100);
  return names.length > 0 && names.length <= 12 && value.slice(0, 1000).every(fits) ? names : null;
}

function table(columns, rows) {
  const isNumber = (v) => typeof v === "number" || v instanceof Exact;
  const kinds = columns.map((name) => (rows.every((row) => row[name] === null || isNumber(row[name])) ? "number" : null));
  const text = (v) => (typeof v === "string" ? v : v === undefined ? "" : print(v));
  return h("div", { class: "table" }, h("table", {},
    h("thead", {}, h("tr", {}, columns.map((name, i) => h("th", { class: kinds[i] }, name)))),
    h("tbody", {}, rows.map((row) => h("tr", {}, columns.map((name, i) => h("td", { class: kinds[i] }, text(row[name]))))))));
}

// file shows a picture, or the name and the size of another file.
export function file(ref, fileAt) {
  const isPicture = pictures.includes(ref.type) && ref.size <= maxPicture;
  return h("figure", { class: "file" },
    isPicture && h("button", { type: "button", class: "picture", "aria-label": `Show ${ref.name} large`, onclick: enlarge },
      h("img", { alt: ref.name, created: (image) => showPicture(image, ref, fileAt(ref)) })),
    h("figcaption", {}, h("span", {}, ref.name), h("span", { class: "muted" }, bytes(ref.size)),
      ref.type === "image/png" && navigator.clipboard?.write &&
        actionButton("Copy", { class: "quiet", "aria-label": "Copy " + ref.name }, async () => {
          await navigator.clipboard.write([new ClipboardItem({ "image/png": blob(fileAt(ref)) })]);
          say("Copied.");
        }),
      actionButton("Download", { class: "quiet", "aria-label": "Download " + ref.name }, async () =>
        save(await blob(fileAt(ref)), ref.name))));
}

// enlarge shows a picture as large as the window.
function enlarge({ currentTarget }) {
  const { src, alt } = currentTarget.querySelector("img");
  if (src) dialog(alt, (close) => [
    h("img", { class: "large", src, alt }), dialogButtons(close, "Close"),
  ]);
}

// showPicture loads a picture. It sends the user's token, which <img src> alone would not do.
async function showPicture(image, ref, path) {
  try {
    const content = await blob(path, { maxBytes: maxPicture }); // ref.size can be wrong: callers send it with arguments
    const reader = new FileReader();
    reader.onload = () => { image.src = reader.result; };
    reader.readAsDataURL(new Blob([content], { type: ref.type }));
  } catch (err) {
    image.alt = `${ref.name} cannot be shown: ${err.message}`;
  }
}

// save lets the browser store a blob as a file.
export function save(content, name) {
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(content), download: name });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
}
