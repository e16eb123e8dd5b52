// Writes numbers, times and sizes for people.

const number = new Intl.NumberFormat("en");

// count writes a whole number: 12,345.
export const count = (n) => number.format(n);

// plural writes a number with its noun: "1 task", "2 tasks".
export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

// firstLine returns the first line of a text, or "" if there is none.
export const firstLine = (text) => (text || "").split("\n")[0];

// sentence writes a message of a program as a sentence.
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1) + (/[.!?…:]$/.test(text) ? "" : ".");

// short writes a number in few characters: 950, 12k, 3.4M.
export function short(n) {
  for (const [size, unit] of [[1e9, "G"], [1e6, "M"], [1e3, "k"]]) {
    if (n >= size) return (n / size).toFixed(n < 10 * size ? 1 : 0).replace(/\.0$/, "") + unit;
  }
  return String(Math.round(n * 100) / 100);
}

// duration writes a number of seconds: 4 ms, 1.2 s, 3 min 5 s, 2 h 10 min.
export function duration(seconds) {
  if (seconds < 0.0005) return seconds ? "under 1 ms" : "0 s";
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 10) return `${seconds.toFixed(1).replace(/\.0$/, "")} s`;
  const s = Math.round(seconds);
  const units = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const first = units.findIndex(([size]) => s >= size);
  const [size, unit] = units[first];
  const [nextSize, nextUnit] = units[first + 1] || [];
  const rest = nextSize ? Math.floor((s % size) / nextSize) : 0;
  return `${Math.floor(s / size)} ${unit}` + (rest ? ` ${rest} ${nextUnit}` : "");
}

// bytes writes a size: 512 B, 3.4 MB.
export function bytes(n) {
  let unit = "B";
  for (const next of ["kB", "MB", "GB", "TB"]) {
    if (n < 1000) break;
    n /= 1000;
    unit = next;
  }
  return `${n < 10 && unit !== "B" ? n.toFixed(1).replace(/\.0$/, "") : Math.round(n)} ${unit}`;
}

// ago writes how long ago a time is: "just now", "5 min ago", or the date.
export function ago(time, now = Date.now()) {
  const seconds = (now - new Date(time)) / 1000;
  if (seconds < -1) return "in " + duration(Math.ceil(-seconds));
  if (seconds < 5) return "just now";
  if (seconds < 86400) return duration(seconds).split(" ").slice(0, 2).join(" ") + " ago";
  return date(time);
}

const dateFormat = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });
export const date = (time) => dateFormat.format(new Date(time));

const minuteFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
// minute writes the time of day without seconds.
export const minute = (time) => minuteFormat.format(new Date(time));

const clockFormat = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
export const clock = (time) => clockFormat.format(new Date(time));

// scopes are the scopes of users, and what each one allows.
export const scopes = {
  "tasks:read": "Read all tasks and the state of the cluster",
  "tasks:write": "Submit tasks, and cancel any task, also those of other users",
  "packs:write": "Install packs and set their variables. This runs code on all nodes",
  "nodes:write": "Drain, label and remove nodes",
  "users:write": "Manage users who have no more permissions than this one",
  "audit:read": "Read the audit log",
  "metrics:read": "Read the metrics",
  admin: "Everything",
};

// permissions lists what a user may do.
export function permissions({ scopes, allowed_tasks }) {
  if (scopes.includes("admin")) return "everything";
  return [...scopes, ...allowed_tasks.map((type) => "run " + type)].join(", ") || "none";
}
