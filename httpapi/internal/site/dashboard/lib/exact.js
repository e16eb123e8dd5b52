// Makes values with tags readable. Only Python knows what the kinds mean, so this uses the fields that all tags
// share: value, as and text. See docs/reference/values.md.

import { Exact, hasTagged, parse, print, Tagged } from "./json.js";

export const isContainer = (value) => typeof value === "object" && value !== null && !(value instanceof Exact);

const kinds = new WeakMap(); // of the lists and objects that readable has returned
const previews = new WeakSet();

// kindOf returns the kind of a list or object from readable, such as "frame". It is undefined for plain JSON.
export const kindOf = (value) => kinds.get(value);

// isPreview reports whether an object from readable stands for a large value. It has a text "preview", and
// may have a "file".
export const isPreview = (value) => previews.has(value);

// readable returns a value without Tagged. What JSON cannot show, such as inf, becomes an Exact with Python's text.
export function readable(value) {
  if (value instanceof Tagged) return untag(parse(value.source, { isPlain: true }));
  return hasTagged(value) ? mapValues(value, readable) : value;
}

// inWords returns a value on one line.
export function inWords(value) {
  const shown = readable(value);
  return isPreview(shown) ? shown.preview : print(shown, " ").replace(/\n */g, " ");
}

const mapValues = (value, f) =>
  (Array.isArray(value) ? value.map((v) => f(v)) : Object.fromEntries(Object.entries(value).map(([k, v]) => [k, f(v)])));

// These kinds only wrap a value, so their names would tell readers nothing.
const wrappers = ["escaped", "converted", "note", "shared", "scope"];
const maxTuple = 60; // characters of a tuple that is written as in Python

function untag(tree) {
  if (!isContainer(tree)) return tree;
  const [first, second] = Object.keys(tree);
  const { $pytasks: kind, value, as, text } = tree;
  if (first !== "$pytasks" || second !== "value" || typeof kind !== "string") return mapValues(tree, untag);
  if (typeof text === "string") return new Exact(text);
  if (as && value === null) return new Exact(`<${kind}>`);
  const inner = kind === "escaped" && isContainer(value) ? mapValues(value, untag) : untag(value);
  if (!isContainer(inner)) return inner;
  if (kind === "tuple" && Array.isArray(inner) && !inner.some(isContainer) && print(inner).length <= maxTuple) {
    return new Exact(`(${inner.map((v) => print(v)).join(", ")}${inner.length === 1 ? "," : ""})`);
  }
  if (as && typeof inner.preview === "string") previews.add(inner);
  if (!wrappers.includes(kind)) kinds.set(inner, kind);
  return inner;
}
