// Sends requests to the API of the node that serves this page.

import * as json from "./json.js";
import * as session from "./session.js";

// APIError is an answer with an error. Its code is for programs, its message for people.
export class APIError extends Error {
  constructor(status, body) {
    super(body.message || `The node answered with status ${status}.`);
    this.name = "APIError";
    this.status = status;
    Object.assign(this, { code: body.code, detail: body.detail, errors: body.errors, id: body.id, requestID: body.request_id });
  }
}

// Unreachable means that the node does not answer. interrupted says that it had begun to.
export class Unreachable extends Error {
  constructor(interrupted = false) {
    super("This node does not answer.");
    this.name = "Unreachable";
    this.interrupted = interrupted;
  }
}

// address is the base URL of the API. Examples leave it out if it is the default of our clients.
export const address = new URL(".", location.href.split("#")[0]).href.replace(/\/$/, "");
export const isDefaultAddress = address === "http://127.0.0.1:8080";

// get returns the JSON at a path, such as get("task", { status: "FAILURE" }). A query value can be a
// list. Fields that are undefined or "" are left out.
//
// Options: signal ends the request. exact asks for values with their tags, see json.js. token
// replaces the session's token. retryFor is how long to retry after temporary errors, in milliseconds.
export const get = (path, query, options) => ask("GET", path, query, options);

// post, put and remove are like get. The body is a Blob or a value for json.print. They retry while the cluster
// elects a leader. That is safe, because a retry has the same Idempotency-Key.
export const post = (path, query, body, options) => ask("POST", path, query, { ...options, body });
export const put = (path, query, body, options) => ask("PUT", path, query, { ...options, body });
export const remove = (path, query, options) => ask("DELETE", path, query, options);

async function ask(method, path, query, options = {}) {
  const answer = await request(method, path, query, { timeout: method === "GET" ? 30_000 : undefined, ...options });
  return bodyOf(answer);
}

const valuesHeader = "Pytasks-Values";
const hasTags = (answer) => answer.headers.has(valuesHeader);
const bodyOf = async (answer) => json.parse(await answer.text(), { isPlain: !hasTags(answer) });

// blob returns the file at a path. It throws an error instead of loading more than maxBytes. The option range
// asks for a part, such as "-100" for the last bytes.
export async function blob(path, { maxBytes = Infinity, ...options } = {}) {
  const answer = await request("GET", path, undefined, options);
  if (answer.headers.get("Content-Length") <= maxBytes) return answer.blob();
  answer.body.cancel();
  throw new Error("It is too large.");
}

// text returns the text at a path.
export async function text(path, query, options) {
  return (await request("GET", path, query, options)).text();
}

// chunks yields an answer as it arrives, as pieces of text. It ends when the answer is complete, and
// throws an Unreachable when the connection breaks. The option method replaces GET, and onAnswer gets the
// answer before its body.
async function* chunks(path, query, options) {
  const answer = await request(options?.method || "GET", path, query, options);
  options?.onAnswer?.(answer);
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      yield value;
    }
  } catch (err) {
    throw options?.signal?.aborted ? err : new Unreachable(true);
  } finally {
    reader.cancel().catch(() => {}); // the caller may need only the beginning
  }
}

// lines yields an answer of JSON lines as objects. With the option orText, an answer that is plain text
// yields its pieces as { plain }, and then { end: true }.
export async function* lines(path, query, options) {
  let rest = "", isText = false, isPlain = true;
  const onAnswer = (answer) => {
    isText = options?.orText && answer.headers.get("Content-Type")?.startsWith("text/plain");
    isPlain = !hasTags(answer);
  };
  for await (const chunk of chunks(path, query, { ...options, accept: "application/x-ndjson", onAnswer })) {
    if (isText) {
      yield { plain: chunk };
      continue;
    }
    const parts = (rest + chunk).split("\n");
    rest = parts.pop();
    for (const line of parts) if (line) yield json.parse(line, { isPlain });
  }
  if (isText) yield { end: true };
}

// postSlow is post for a request that can take minutes, and that continues on the node if a proxy ends it. It
// repeats the request until it has the outcome, unless that fails at once.
export async function postSlow(path, body, { signal }) {
  for (;;) {
    const sent = Date.now();
    try {
      for await (const last of lines(path, {}, { method: "POST", body, signal })) {
        if (last.status >= 400) throw new APIError(last.status, last);
        return last;
      }
      throw new Unreachable(true);
    } catch (err) {
      const cutOff = err.interrupted || err.status === 502 || err.status === 504;
      if (!cutOff || Date.now() - sent < 1000) throw err;
    }
  }
}

const largeBody = 1 << 20; // bytes

// request returns the answer to a request, or throws an APIError or an Unreachable.
// timeout is how long the node may take to begin its answer, in milliseconds.
async function request(method, path, query, options = {}) {
  const { signal, timeout, token: otherToken, retryFor = method === "GET" ? 0 : 15_000 } = options;
  let { body } = options;
  const headers = options.accept ? { Accept: options.accept } : {};
  if (options.exact) headers[valuesHeader] = "exact";
  if (options.range) headers.Range = "bytes=" + options.range;
  if (method === "POST") headers["Idempotency-Key"] = randomText();
  if (body !== undefined && !(body instanceof Blob)) {
    headers["Content-Type"] = "application/json";
    body = json.print(body);
  }
  const end = Date.now() + retryFor;
  for (;;) {
    const token = otherToken || session.token();
    if (token) headers.Authorization = "Bearer " + token;
    let failure;
    try {
      const cache = options.range ? "no-store" : "default"; // Chrome fails to renew the cached end of a file that has grown
      const answer = await fetchWithin(timeout, path + queryText(query), { method, headers, body, signal, cache, credentials: "omit" });
      if (answer.ok) return answer;
      failure = new APIError(answer.status, await bodyOf(answer).catch(() => ({})));
    } catch (err) {
      if (signal?.aborted) throw err;
      failure = new Unreachable();
    }
    if (failure.status === 401 && token && !otherToken) {
      if (token === session.token()) session.expire();
      else if (session.token()) continue; // the token was renewed during the request
    }
    // A node closes the connection for a body that is far too large, and not all browsers read its answer then.
    if (failure instanceof Unreachable && (body?.size ?? body?.length) > largeBody) {
      throw new Error("The connection broke while the data was sent. Either the node is down, or the data is larger than " +
        "the node allows.");
    }
    const worthRepeating = ["no_leader", "unknown"].includes(failure.code) || failure instanceof Unreachable;
    if (!worthRepeating || Date.now() > end) throw failure;
    await sleep(500, signal);
  }
}

// fetchWithin is fetch with a timeout for the beginning of the answer. A node that hangs keeps the connection
// open, so fetch alone would wait forever.
async function fetchWithin(timeout, address, options) {
  if (!timeout) return fetch(address, options);
  const tooLate = new AbortController();
  const timer = setTimeout(() => tooLate.abort(), timeout);
  try {
    return await fetch(address, { ...options, signal: AbortSignal.any([options.signal, tooLate.signal].filter(Boolean)) });
  } finally {
    clearTimeout(timer);
  }
}

// anonymous is the owner of what was submitted without a token. A query leaves out "", but has this as "owner=".
export const anonymous = { toString: () => "" };

export function queryText(query) {
  const params = new URLSearchParams();
  for (const [name, value] of Object.entries(query || {})) {
    for (const one of [value].flat()) if (one !== undefined && one !== null && one !== "") params.append(name, one);
  }
  const text = params.toString();
  return text && "?" + text;
}

const randomText = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (b) => b.toString(16).padStart(2, "0")).join("");

// sleep waits for some milliseconds. It throws when the signal ends the wait.
export function sleep(ms, signal) {
  return new Promise((done, failed) => {
    signal?.throwIfAborted();
    const stop = () => { clearTimeout(timer); failed(signal.reason); };
    const timer = setTimeout(() => { signal?.removeEventListener("abort", stop); done(); }, ms);
    signal?.addEventListener("abort", stop);
  });
}

// visible waits until this tab is in the foreground. It waits forever if the signal ends first.
export const visible = (signal) => new Promise((done) => {
  if (document.hidden) document.addEventListener("visibilitychange", done, { once: true, signal });
  else done();
});

// inPath writes a name as a part of a path. Names of task types often have a colon, which can stay.
export const inPath = (name) => encodeURIComponent(name).replaceAll("%3A", ":");
