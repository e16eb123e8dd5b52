// Reads the JSON Schemas of tasks. They use only a small part of JSON Schema, see taskpacks/schema.go.

import { Exact, parse, print } from "../../lib/json.js";

// kindOf returns which kind of field a schema needs. of is the schema without null. nullable tells
// whether null is possible.
export function kindOf(schema) {
  const nullable = schema.default === null;
  if (schema.anyOf) {
    const others = schema.anyOf.filter((s) => s.type !== "null");
    if (others.length > 1) return { kind: "variants", of: schema, nullable: false };
    return { ...kindOf(others[0]), nullable: true };
  }
  return { kind: simpleKind(schema), of: schema, nullable };
}

function simpleKind({ type, format, properties, items, ...rest }) {
  if (rest.enum) return "choice";
  if (properties) return properties.$file ? "file" : "fields";
  if (type === "array" && items) return ["integer", "number"].includes(items.type) ? "numbers" : "list";
  if (type === "string") return format ? "date" : "text";
  return { integer: "integer", number: "number", boolean: "boolean", null: "nothing" }[type] || "json";
}

// complete adds defaults and empty values, so that every field has something to show. A required
// number, for example, stays undefined.
export function complete(schema, value = schema.default, required = true) {
  const { kind, of } = kindOf(schema);
  if (value === undefined && required) value = emptyValue(kind, of);
  if (kind === "variants") {
    const variant = variantOf(of, value);
    return variant ? complete(variant, value) : value;
  }
  if (kind === "fields" && isObject(value)) {
    const known = Object.entries(of.properties).map(([name, part]) =>
      [name, complete(part, value[name], of.required.includes(name))]);
    return { ...Object.fromEntries(known), ...without(value, of.properties) };
  }
  if (kind === "list" && Array.isArray(value)) return value.map((v) => complete(of.items, v));
  return value;
}

function emptyValue(kind, { type, anyOf }) {
  if (kind === "variants") return emptyValue(simpleKind(anyOf[0]), anyOf[0]);
  if (kind === "file") return undefined;
  return { string: kind === "text" ? "" : undefined, boolean: false, object: {}, array: [], null: null }[type];
}

const without = (value, names) => Object.fromEntries(Object.entries(value).filter(([name]) => !(name in names)));

// clean is the opposite of complete: it removes what is equal to its default.
export function clean(schema, value) {
  const { kind, of } = kindOf(schema);
  if (kind === "variants") {
    const variant = variantOf(of, value);
    return variant ? clean(variant, value) : value;
  }
  if (kind === "fields" && isObject(value)) {
    return Object.fromEntries(Object.entries(value).flatMap(([name, v]) => {
      const part = of.properties[name];
      if (v === undefined || (part?.default !== undefined && same(v, complete(part)))) return [];
      return [[name, part ? clean(part, v) : v]];
    }));
  }
  if (kind === "list" && Array.isArray(value)) return value.map((v) => clean(of.items, v));
  return value;
}

// missing lists the paths of required values that are undefined.
export function missing(schema, value, path = []) {
  const { kind, of } = kindOf(schema);
  if (value === undefined) return [path];
  if (kind === "variants") return missing(variantOf(of, value) || {}, value, path);
  if (kind === "fields" && isObject(value)) {
    return Object.entries(of.properties).flatMap(([name, part]) =>
      (value[name] === undefined && !of.required.includes(name) ? [] : missing(part, value[name], [...path, name])));
  }
  if (kind === "list" && Array.isArray(value)) return value.flatMap((v, i) => missing(of.items, v, [...path, i]));
  return [];
}

// variantOf returns the first type of a union that a value fits.
export const variantOf = (schema, value) => schema.anyOf.find((s) => value === undefined || fits(s, value));

function fits(schema, value) {
  const { kind, of, nullable } = kindOf(schema);
  if (value === null && nullable) return true;
  switch (kind) {
    case "integer": return isNumber(value) && /^-?\d+$/.test(print(value));
    case "number": return isNumber(value);
    case "text": return typeof value === "string";
    case "date": return typeof value === "string" && /^\d{4}-\d\d-\d\d/.test(value);
    case "boolean": return typeof value === "boolean";
    case "nothing": return value === null;
    case "choice": return of.enum.some((v) => same(v, value));
    case "variants": return Boolean(variantOf(of, value));
    case "numbers":
    case "list": return Array.isArray(value) && value.every((v) => fits(of.items, v));
    case "file":
    case "fields": return isObject(value) && of.required.every((name) => name in value) &&
      Object.entries(value).every(([name, v]) => name in of.properties && (v === undefined || fits(of.properties[name], v)));
  }
  return { array: Array.isArray(value), object: isObject(value) }[of.type] ?? true;
}

export const isObject = (value) =>
  typeof value === "object" && value !== null && !Array.isArray(value) && !(value instanceof Exact);
const isNumber = (value) => typeof value === "number" || value instanceof Exact;
export const same = (a, b) => print(a) === print(b);

// readNumber reads a number exactly as it is written.
export function readNumber(text, type) {
  text = text.trim();
  if (type === "integer" && !/^-?(0|[1-9]\d*)$/.test(text)) throw new Error("Write a whole number, such as 42.");
  if (!/^-?(0|[1-9]\d*)(\.\d+)?(e[+-]?\d+)?$/i.test(text)) throw new Error("Write a number, such as 0.5.");
  return String(Number(text)) === text ? Number(text) : new Exact(text);
}

// readNumbers reads numbers with commas, spaces or line breaks between them.
export const readNumbers = (text, type) => text.split(/[\s,;]+/).filter(Boolean).map((part) => readNumber(part, type));

// readJSON reads JSON of a type: "object", "array" or undefined for any. If any value is possible, it
// can also be plain text.
export function readJSON(text, type) {
  let value;
  try {
    value = parse(text);
  } catch (err) {
    if (!type && pythonWords.has(text.trim())) return pythonWords.get(text.trim());
    if (!type && !/^\s*["[{]/.test(text)) return text;
    throw new Error("This is not valid JSON. " + err.message);
  }
  if (type === "object" && !isObject(value)) throw new Error('Write an object, such as {"a": 1}.');
  if (type === "array" && !Array.isArray(value)) throw new Error("Write a list, such as [1, 2].");
  return value;
}

const pythonWords = new Map([["True", true], ["False", false], ["None", null]]);

// writeJSON is the opposite of readJSON.
export const writeJSON = (value, type) =>
  (!type && typeof value === "string" && same(tryRead(value), value) ? value : print(value, "  "));

function tryRead(text) {
  try {
    return readJSON(text);
  } catch {
    return undefined;
  }
}
