// Shows the output of a program as a terminal would, with colours and progress bars.

import { h } from "./dom.js";

const maxColumns = 4000; // longer lines are cut
const maxSpans = 300; // elements in a line; with a huge number of them, the browser would stop responding

// Bits of the style of a character. The lowest four are the colour: 0 is none, 1 is ANSI's black.
const bold = 16, faint = 32, italic = 64, underlined = 128;
const classes = [[bold, "bold"], [faint, "faint"], [italic, "italic"], [underlined, "underlined"]];

// tokens splits the output into plain text and commands, such as colours ("\x1b[31m"), titles, links and
// movements of the cursor.
const tokens = /\x1b\[([0-?]*)[ -/]*([@-~])|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b[^[\]]|[\r\n\b]|[^\x1b\r\n\b]+|\x1b/g;
const unfinished = /\x1b(\[[0-?]{0,200}[ -/]{0,9}|\][^\x07\x1b]{0,2000}\x1b?)?$/;

// Terminal keeps the last lines of an output.
export class Terminal {
  #maxLines;
  #lines = [newLine(0)];
  #row = 0;
  #column = 0;
  #style = 0;
  #rest = ""; // the beginning of a command whose end has not arrived

  constructor(maxLines) { this.#maxLines = maxLines; }

  get isEmpty() { return this.#lines.length === 1 && !this.#lines[0].text; }

  // dropped is how many old lines were removed.
  get dropped() { return this.#lines[0].number; }

  write(output) {
    output = this.#rest + output;
    const end = output.search(unfinished);
    this.#rest = end < 0 ? "" : output.slice(end);
    for (const [token, values, command] of (end < 0 ? output : output.slice(0, end)).matchAll(tokens)) {
      if (command) this.#command(command, values);
      else if (token === "\n") this.#nextLine();
      else if (token === "\r") this.#column = 0;
      else if (token === "\b") this.#column = Math.max(0, this.#column - 1);
      else if (token[0] !== "\x1b") this.#print(token);
    }
  }

  // view describes the lines, each as an element. classOf returns the class of a line with this text.
  view(classOf) {
    const last = this.#lines.at(-1);
    return this.#lines.filter((line) => line !== last || line.text).map((line) => line.view ||= h(
      "div", { key: line.number, class: classOf(line.text) }, line.text ? spans(line) : "\n"));
  }

  #print(text) {
    const line = this.#lines[this.#row];
    text = text.slice(0, maxColumns - this.#column);
    const end = this.#column + text.length;
    line.text = line.text.slice(0, this.#column).padEnd(this.#column) + text + line.text.slice(end);
    line.styles = line.styles.slice(0, this.#column).padEnd(this.#column, "\0") +
      String.fromCharCode(this.#style).repeat(text.length) + line.styles.slice(end);
    line.view = null;
    this.#column = end;
  }

  #nextLine() {
    this.#column = 0;
    this.#row++;
    if (this.#row < this.#lines.length) return;
    this.#lines.push(newLine(this.#lines.at(-1).number + 1));
    // Removing many lines at once is faster than one by one.
    if (this.#lines.length > 1.1 * this.#maxLines) this.#lines.splice(0, this.#lines.length - this.#maxLines);
    this.#row = this.#lines.length - 1;
  }

  #command(command, values) {
    const line = this.#lines[this.#row];
    const n = parseInt(values) || 0;
    if (command === "m") this.#style = styleAfter(this.#style, values.split(/[;:]/).map(Number));
    else if (command === "A") this.#row = Math.max(0, this.#row - (n || 1));
    else if (command === "B") this.#row = Math.min(this.#lines.length - 1, this.#row + (n || 1));
    else if (command === "C") this.#column = Math.min(maxColumns, this.#column + (n || 1));
    else if (command === "D") this.#column = Math.max(0, this.#column - (n || 1));
    else if (command === "G") this.#column = Math.min(maxColumns, Math.max(0, n - 1));
    else if (command === "K") {
      const end = n === 0 ? this.#column : 0;
      Object.assign(line, { text: line.text.slice(0, end), styles: line.styles.slice(0, end), view: null });
    }
  }
}

const newLine = (number) => ({ number, text: "", styles: "", view: null });

// styleAfter applies the numbers of a command such as "\x1b[1;31m". Background colours are left out: the
// text might not be readable on them.
function styleAfter(style, numbers) {
  for (let i = 0; i < numbers.length; i++) {
    const n = numbers[i];
    const colour = (c) => (style & ~15) | c;
    if (n === 0) style = 0;
    else if (n === 1) style |= bold;
    else if (n === 2) style |= faint;
    else if (n === 3) style |= italic;
    else if (n === 4) style |= underlined;
    else if (n === 22) style &= ~(bold | faint);
    else if (n === 23) style &= ~italic;
    else if (n === 24) style &= ~underlined;
    else if (n >= 30 && n <= 37) style = colour(n - 29);
    else if (n >= 90 && n <= 97) style = colour(n - 89);
    else if (n === 39) style = colour(0);
    else if (n === 38 || n === 48) {
      const [kind, ...rest] = numbers.slice(i + 1);
      if (n === 38) style = colour(kind === 5 ? fromPalette(rest[0]) : nearest(rest.slice(0, 3)));
      i += kind === 5 ? 2 : 4;
    }
  }
  return style;
}

// fromPalette returns one of the 8 colours for one of 256: 16 fixed ones, a cube of 6 × 6 × 6, and greys.
function fromPalette(n) {
  if (n < 16) return (n % 8) + 1;
  if (n >= 232) return 0;
  return nearest([36, 6, 1].map((size) => Math.floor((n - 16) / size) % 6));
}

// nearest returns the colour that has the strongest of red, green and blue.
function nearest(parts) {
  const strongest = Math.max(...parts);
  return 1 + parts.reduce((sum, part, i) => sum + (strongest && part > 0.6 * strongest ? 1 << i : 0), 0);
}

// spans describes a line. Characters next to each other with the same style share an element.
function spans({ text, styles }) {
  const parts = [];
  for (let from = 0, to; from < text.length; from = to) {
    const style = styles.charCodeAt(from);
    for (to = from + 1; to < text.length && (styles.charCodeAt(to) === style || parts.length === maxSpans);) to++;
    const part = text.slice(from, to);
    const names = classes.filter(([bit]) => style & bit).map(([, name]) => name);
    if (style & 15) names.push("ansi-" + ((style & 15) - 1));
    parts.push(names.length ? h("span", { class: names.join(" ") }, part) : part);
  }
  return parts;
}
