// JSON with exact values. JavaScript would change 12345678901234567890 and 1.0, and reorder keys such as "7".
// So this is the only module that parses JSON, which TestOneJSONParser checks.

// Exact is a number that JavaScript cannot represent as it was written.
export class Exact {
  constructor(source) { this.source = source; }
  toString() { return this.source; }
}

// Tagged is a value that JSON lacks, such as a tuple; see docs/reference/values.md. It keeps its text, so that it
// can be sent again unchanged. exact.js makes it readable.
export class Tagged extends Exact {}

// hasTagged reports whether a value is or contains a Tagged.
export const hasTagged = (value) => value instanceof Tagged ||
  (typeof value === "object" && value !== null && Object.values(value).some(hasTagged));

// parse is JSON.parse, except that some numbers become an Exact, though not in old browsers. Tags become a
// Tagged, unless the text is plain JSON.
export function parse(text, { isPlain = false } = {}) {
  const tags = !isPlain && text.includes('"$pytasks"') ? new Map() : null;
  if (tags) JSON.parse(text); // throws for invalid text, also inside tags
  return JSON.parse(tags ? takeTags(text, tags) : text, (_, value, context) =>
    typeof value === "number" && context?.source && String(value) !== context.source ? new Exact(context.source)
      : tags?.get(value) ?? value);
}

const tagHead = /\{\s*"\$pytasks"\s*:\s*"[^"\\]{0,64}"\s*,\s*"value"\s*:/y;

// takeTags replaces the outermost tags in a text with unique strings, and adds them to a map by those strings.
function takeTags(text, tags) {
  const unique = crypto.getRandomValues(new Uint32Array(4)).join("-");
  let rest = "", copied = 0, start = 0, depth = 0; // depth is 0 outside tags
  for (let i = 0; i < text.length; i++) {
    if (text[i] === '"') {
      for (i++; text[i] !== '"'; i++) if (text[i] === "\\") i++;
    } else if (text[i] === "{") {
      tagHead.lastIndex = i;
      if (depth > 0) depth++;
      else if (tagHead.test(text)) [start, depth] = [i, 1];
    } else if (text[i] === "}" && depth > 0 && --depth === 0) {
      const name = `${unique}/${tags.size}`;
      tags.set(name, new Tagged(text.slice(start, i + 1)));
      rest += `${text.slice(copied, start)}"${name}"`;
      copied = i + 1;
    }
  }
  return rest + text.slice(copied);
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
