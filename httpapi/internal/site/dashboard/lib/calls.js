// The tasks of an Executor, a Pool or joblib. Their arguments and results are pickles, which only Python can read, so
// each comes with a short text for people.

import { get } from "./api.js";
import { parse } from "./json.js";

// mayBeCall reports whether a task has the type of such tasks. Commands have it, too.
export const mayBeCall = ({ type }) => /^[^.]+\.call\./.test(type);

const textOrNull = (value) => (typeof value === "string" ? value : null);

// previewsOf returns the texts of a task from GET /task/ID: args, result, and failed, which is the call that has
// raised the error. Each is null if the task lacks it.
export function previewsOf(task) {
  const { args, result, error } = mayBeCall(task) ? task : {};
  return {
    args: args?.workers ? textOrNull(args.call) : null,
    result: args?.workers ? textOrNull(result?.value) : null,
    failed: textOrNull(error?.exception?.call),
  };
}

export const loadPreviews = async (id, signal) =>
  previewsOf(await get("task/" + encodeURIComponent(id), { consistency: "stale" }, { signal }));

// The text of a list can end anywhere, also within an escape. Clients differ in the order of the fields.
const beginning = /^\{(?:"workers":"[^"]*",)?"call":("(?:[^"\\]|\\u\w{4}|\\[^u])*)("?)/;

// listedArgs is like previewsOf(task).args for a task of a list, which has only the beginning of its arguments.
export function listedArgs(task) {
  const [, text, end] = (mayBeCall(task) && beginning.exec(task.preview || "")) || [];
  return text ? parse(text + '"', { isPlain: true }) + (end ? "" : "…") : null;
}
