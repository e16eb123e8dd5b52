// Writes a call of a task as a command or a program. A call has type, schema, args, options and needsToken.
// The options have the names of the query parameters of POST /run. Some are lists, the others text.

import { address, inPath, isDefaultAddress } from "../../lib/api.js";
import { hasTagged, print } from "../../lib/json.js";
import { optionNamed, requestOf, valueOf } from "./options.js";
import { isObject, kindOf } from "./schema.js";

// quoted writes a text so that a shell passes it on unchanged.
const quoted = (text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", `'\\''`)}'`);

// optionList returns a pair for each option, and for each tag and label.
const optionList = (options) => Object.entries(options).flatMap(([name, value]) => [value].flat().map((one) => [name, one]));

export function curl({ type, args, options, needsToken }) {
  const fitsQuery = options.retry_on?.length !== 0;
  const query = new URLSearchParams([["wait", "10s"], ...(fitsQuery ? optionList(options) : [])]);
  return [
    `curl -s ${quoted(`${address}/${fitsQuery ? "run/" + inPath(type) : "task"}?${query}`)}`,
    needsToken && '-H "Authorization: Bearer $PYTASKS_TOKEN"',
    `-H 'Content-Type: application/json'`,
    hasTagged(args) && "-H 'Pytasks-Values: exact'",
    `-d ${quoted(print(fitsQuery ? args : requestOf({ type, args, options }), "  "))}`,
  ].filter(Boolean).join(" \\\n  ");
}

const noExample = "# The arguments have Python values that this page cannot write here. The example for curl has them.";

export function commandLine({ type, schema, args, options }) {
  if (hasTagged(args) || "$settings" in args) return noExample;
  const values = Object.entries(args).map(([name, value]) => quoted(`${name}=${argument(schema.properties[name] || {}, value)}`));
  const flags = optionList(options).map(([name, value]) =>
    `--${name.replaceAll("_", "-")}${name === "cache" ? "=" : " "}${quoted(value)}`);
  if (options.retry_on?.length === 0) flags.push("--retry-on ''");
  if (!isDefaultAddress) flags.push("--addr " + address);
  return ["pytasks call", quoted(type), ...values, ...flags, "--wait"].join(" ");
}

// argument writes a value for pytasks call. A text is written without quotes if it cannot be taken for
// something else: the name of a file, JSON or a number.
function argument(schema, value) {
  if (isFile(value) && kindOf(schema).kind === "file") return "@" + value.name;
  if (typeof value !== "string") return print(value);
  // JSON has no control characters. In a terminal, they could end the pasted text and start another command.
  const isClear = schema.type === "string" ? !/^(-$|\s*"|@)|[\0-\x1f]/.test(value)
    : /^(?!(true|false|null)$)[a-z][\w ./:-]*$/i.test(value);
  return isClear ? value : print(value);
}

const isFile = (value) => isObject(value) && "$file" in value && Boolean(value.name);

export function python({ type, schema, args, options }) {
  if (hasTagged(args) || "$settings" in args) return noExample;
  const files = [];
  const isAttribute = (part) => isName(part) && !part.startsWith("_") && !methods.includes(part);
  const task = type.split(".").every(isAttribute) ? `cluster.${type}` : `cluster[${print(type)}]`;
  const chosen = Object.entries(options).map(([name, value]) => pythonOption(optionNamed(name), value));
  const call = `${task}${chosen.length ? `.options(${chosen.join(", ")})` : ""}.remote(${pythonArguments(schema, args, files)})`;
  return [
    `from pytasks import ${[files.length && "File", "cluster", !isDefaultAddress && "connect"].filter(Boolean).join(", ")}`, "",
    !isDefaultAddress && `connect(${print(address)})`,
    `print(${call})`,
  ].filter((line) => line !== false).join("\n");
}

function pythonArguments(schema, args, files) {
  const names = Object.keys(schema.properties);
  const star = names.find((name) => schema.properties[name]["x-variadic"] && args[name]?.length);
  if (star) { // Python takes *args, and the params before it, only by position
    const before = names.slice(0, names.indexOf(star));
    const values = [...before.map((name) => (name in args ? args[name] : schema.properties[name].default)), ...args[star]];
    const others = Object.entries(args).filter(([name]) => name !== star && !before.includes(name));
    return [...values.map((v) => pythonValue(v, files)), pythonArguments(schema, Object.fromEntries(others), files)]
      .filter(Boolean).join(", ");
  }
  const entries = Object.entries(args).filter(([name]) => !schema.properties[name]?.["x-variadic"]);
  if (entries.some(([name]) => !isName(name))) return "**" + pythonValue(Object.fromEntries(entries), files);
  return entries.map(([name, value]) => `${name}=${pythonValue(value, files)}`).join(", ");
}

const keywords = new Set(("False None True and as assert async await break class continue def del elif else except finally for " +
  "from global if import in is lambda nonlocal not or pass raise return try while with yield").split(" "));

// methods of the cluster and of its tasks hide packs and tasks with the same name.
const methods = ["task", "tasks", "remote", "submit", "stream", "map", "options", "delay", "apply_async"];
const isName = (text) => /^[A-Za-z_]\w*$/.test(text) && !keywords.has(text);

// pythonValue writes a JSON value as Python. It adds the names of files to a list.
function pythonValue(value, files = []) {
  if (isFile(value)) {
    files.push(value.name);
    return `File(${print(value.name)})`;
  }
  if (Array.isArray(value)) return `[${value.map((v) => pythonValue(v, files)).join(", ")}]`;
  if (isObject(value)) {
    return `{${Object.entries(value).map(([name, v]) => `${print(name)}: ${pythonValue(v, files)}`).join(", ")}}`;
  }
  const text = print(value);
  return { true: "True", false: "False", null: "None" }[text] || text;
}

function pythonOption({ key, kind }, chosen) {
  if (kind === "age" && ["true", "false"].includes(chosen)) return `${key}=${pythonValue(chosen === "true")}`;
  return `${key}=${pythonValue(["int", "cpu", "gpu", "labels", "limit"].includes(kind) ? valueOf(kind, chosen) : chosen)}`;
}
