// The options in the form of a task: which there are, how an earlier task fills them in, and how they are sent.

export const options = [
  { name: "priority", label: "Priority", hint: "0 to 9. Higher ones start first; the default is 5" },
  { name: "delay", label: "Start after", hint: "such as 90s or 2h" },
  { name: "expires", label: "Give up unless it starts within", hint: "such as 10m, or a time" },
  { name: "deadline", label: "Give up unless it ends within", hint: "such as 2h, or a time" },
  { name: "timeout", label: "Time limit of an attempt", hint: "such as 30s or 5m" },
  { name: "max_attempts", label: "Attempts", hint: "how often to try it if it fails" },
  { name: "retry_on", label: "Try again only after", hint: "such as ConnectionError, timeout; or: nothing", list: true },
  { name: "cache", label: "Use an earlier result", hint: "true, false, or how old it may be, such as 7d" },
  { name: "limit", label: "Shared limit", hint: "such as db=3 or api=10/m" },
  { name: "tag", label: "Tags", hint: "to find the task by, with commas between them", list: true },
  { name: "where", label: "Only on nodes with the labels", hint: "such as zone=eu", list: true },
  { name: "cpu", label: "CPUs", hint: "such as 2 or 0.5" },
  { name: "memory", label: "Memory", hint: "such as 4GB" },
  { name: "gpu", label: "GPUs", hint: "a whole number" },
];

// noFailures stands for an empty retry_on: the task never runs twice. An empty field means all failures.
const noFailures = "nothing";

const seconds = (value) => (value ? value + "s" : "");

// moment returns the option expires or deadline. Like a retry, it leaves out a time that has passed.
const moment = (length, time) => seconds(length) || (new Date(time) > Date.now() ? time : "");

// optionsOf returns the options of an earlier task, as the user would write them.
export function optionsOf(task) {
  const { priority, timeout, retry, cache = "", limit, tags, where, cpu, memory, gpu } = task;
  const rules = [limit?.running, limit?.rate].filter(Boolean).join(",");
  return {
    priority: priority === 5 ? "" : String(priority), timeout: seconds(timeout),
    expires: moment(task.expires, task.expires_at), deadline: moment(task.deadline, task.deadline_at),
    max_attempts: String(retry?.max_attempts || ""), retry_on: retry?.on ? retry.on.join(", ") || noFailures : "",
    cache: typeof cache === "boolean" ? String(cache) : seconds(cache),
    limit: limit ? [limit.key, rules].filter(Boolean).join("=") : "",
    tag: tags.join(", "), where: Object.entries(where || {}).map((label) => label.join("=")).join(", "),
    cpu: String(cpu || ""), memory: String(memory || ""), gpu: String(gpu || ""),
  };
}

// chosenOptions returns the options that the user has filled in, as texts or lists of texts.
export function chosenOptions(texts) {
  return Object.fromEntries(options.flatMap(({ name, list }) => {
    const text = (texts[name] || "").trim();
    if (name === "retry_on" && text === noFailures) return [[name, []]];
    const value = list ? text.split(/[\s,]+/).filter(Boolean) : text;
    return value.length ? [[name, value]] : [];
  }));
}

// The node reads all other texts itself, such as 10s or 4GB.
const numberOrText = (text) => (/^-?\d+(\.\d+)?$/.test(text) ? Number(text) : text);

// limitOf turns KEY=3,10/m into an object.
export function limitOf(text) {
  const [, key = text, rules] = text.match(/^(.*)=(.*)$/s) || [];
  const parts = rules?.split(",").map((part) => (part.includes("/") ? ["rate", part] : ["running", numberOrText(part)]));
  return { key, ...Object.fromEntries(parts || []) };
}

// requestOf returns the body of POST /task for a call. pauses is the retry policy of an earlier task: the form has
// no fields for the pauses between attempts, but keeps them.
export function requestOf({ type, args, options: chosen, pauses }) {
  const { tag: tags, where, limit, release, max_attempts: attempts, retry_on: on, ...others } = chosen;
  const request = { type, args };
  for (const [name, text] of Object.entries(others)) request[name] = numberOrText(text);
  if (attempts || on) {
    const { initial, factor, max, jitter } = pauses || {};
    request.retry = defined({ max_attempts: attempts && numberOrText(attempts), on, initial, factor, max, jitter });
  }
  // The node refuses a label without a value, and says why.
  const labels = where && (where.find((label) => !label.includes("=")) || Object.fromEntries(where.map((label) => label.split(/=(.*)/s))));
  return defined({ ...request, tags, where: labels, limit: limit && limitOf(limit), release });
}

const defined = (object) => Object.fromEntries(Object.entries(object).filter(([, value]) => value !== undefined));
