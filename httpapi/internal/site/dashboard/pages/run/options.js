// The options in the form of a task: how an earlier task fills them in, and how they are sent.

import { options } from "./optiontable.js";

// noFailures stands for an empty retry_on: the task never runs twice. An empty field means all failures.
const noFailures = "nothing";

const seconds = (value) => (value ? value + "s" : "");

// moment returns the option expires or deadline. Like a retry, it leaves out a time that has passed.
const moment = (length, time) => seconds(length) || (new Date(time) > Date.now() ? time : "");

// textOf writes the value of an option in a task as the user would.
function textOf({ name, key, path, kind, usual }, task, type) {
  const value = kind === "gpu" ? task.gpu_exact ?? task.gpu : path.split(".").reduce((object, part) => object?.[part], task);
  if (kind === "moment") return moment(value, task[name + "_at"]);
  const isUsual = usual !== undefined && value === (type[key] ?? usual);
  if (value === undefined || isUsual || name === "id") return ""; // the earlier task keeps its id
  switch (kind) {
    case "duration": return seconds(value);
    case "age": return typeof value === "boolean" ? String(value) : seconds(value);
    case "list": return value.join(", ");
    case "failures": return value.join(", ") || noFailures;
    case "labels": return Object.entries(value).map((label) => label.join("=")).join(", ");
    case "limit": return [value.key, [value.running, value.rate].filter(Boolean).join(",")].filter(Boolean).join("=");
    default: return String(value);
  }
}

// optionsOf returns the options of an earlier task, as texts by name. type describes its task type.
export const optionsOf = (task, type) => Object.fromEntries(options.map((o) => [o.name, textOf(o, task, type)]));

// chosenOptions returns the options that the user has filled in, as texts or lists of texts.
export function chosenOptions(texts) {
  return Object.fromEntries(options.flatMap(({ name, kind }) => {
    const text = (texts[name] || "").trim();
    if (kind === "failures" && text === noFailures) return [[name, []]];
    const value = ["list", "failures", "labels"].includes(kind) ? text.split(/[\s,]+/).filter(Boolean) : text;
    return value.length ? [[name, value]] : [];
  }));
}

// optionNamed returns an option of a call. The page sets release itself, so that one has no field.
export const optionNamed = (name) => options.find((o) => o.name === name) || { name, key: name, path: name, kind: "text" };

// nameAt returns the name of the field for a part of a body, such as retry.on or limit.rate.
export const nameAt = (path) => options.find((o) => o.path === path)?.name || path.split(".")[0];

// The node reads all other texts itself, such as 10s or 4GB.
const numberOrText = (text) => (/^-?\d+(\.\d+)?$/.test(text) ? Number(text) : text);

// limitOf turns KEY=3,10/m into an object.
function limitOf(text) {
  const [, key = text, rules] = text.match(/^(.*)=(.*)$/s) || [];
  const parts = rules?.split(",").map((part) => (part.includes("/") ? ["rate", part] : ["running", numberOrText(part)]));
  return { key, ...Object.fromEntries(parts || []) };
}

// valueOf converts an option that the user has chosen to its value in a body.
export function valueOf(kind, chosen) {
  if (kind === "limit") return limitOf(chosen);
  if (kind === "labels") { // the node refuses a label without a value, and says why
    return chosen.find((label) => !label.includes("=")) || Object.fromEntries(chosen.map((label) => label.split(/=(.*)/s, 2)));
  }
  return kind === "text" || Array.isArray(chosen) ? chosen : numberOrText(chosen);
}

// requestOf returns the body of POST /task for a call. pauses is the retry policy of an earlier task: the form has
// no fields for the pauses between attempts, but keeps them.
export function requestOf({ type, args, options: chosen, pauses }) {
  const request = { type, args };
  for (const [name, text] of Object.entries(chosen)) {
    const { path, kind } = optionNamed(name);
    const [field, part] = path.split(".");
    request[field] = part ? { ...request[field], [part]: valueOf(kind, text) } : valueOf(kind, text);
  }
  if (request.retry && pauses) {
    const { initial, factor, max, jitter } = pauses;
    Object.assign(request.retry, { initial, factor, max, jitter });
  }
  return request;
}
