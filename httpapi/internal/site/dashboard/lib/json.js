// JSON with exact numbers. JavaScript would change 12345678901234567890 and 1.0.

// Exact is a number that JavaScript cannot represent as it was written.
export class Exact {
  constructor(source) { this.source = source; }
  toString() { return this.source; }
}

// parse is JSON.parse, except that some numbers become an Exact. In old browsers, it is the same as JSON.parse.
export function parse(text) {
  return JSON.parse(text, (_, value, context) =>
    typeof value === "number" && context?.source && String(value) !== context.source ? new Exact(context.source) : value);
}

// print returns the JSON of a value. With an indent, it has several lines, but short lists and objects
// stay on one line.
export function print(value, indent = "", margin = "") {
  if (value instanceof Exact) return value.source;
  if (value === null || typeof value !== "object") return JSON.stringify(value) ?? "null";
  const list = Array.isArray(value);
  const inner = margin + indent;
  const parts = list ? value.map((v) => print(v, indent, inner))
    : Object.entries(value).filter(([, v]) => v !== undefined)
      .map(([k, v]) => JSON.stringify(k) + (indent ? ": " : ":") + print(v, indent, inner));
  const [open, close] = list ? "[]" : "{}";
  const line = open + parts.join(indent ? ", " : ",") + close;
  if (!indent || (line.length + margin.length <= 80 && !line.includes("\n"))) return line;
  return open + "\n" + parts.map((p) => inner + p).join(",\n") + "\n" + margin + close;
}
