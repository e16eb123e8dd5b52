// Leaves out of a folder what its .pytasksignore lists, as taskpacks/archive/ignore.go does for the command line.

const ignoreFile = ".pytasksignore";

// withoutIgnored returns the files of a folder that belong into its pack. Each path begins with the folder's name.
export async function withoutIgnored(files) {
  const inside = ({ path }) => path.split("/").slice(1);
  const list = files.find((file) => inside(file).join("/") === ignoreFile);
  if (!list) return files;
  const rules = parse(decode(new Uint8Array(await list.content.arrayBuffer())));
  const isIgnored = (path, isFolder) =>
    rules.findLast((rule) => (isFolder || !rule.foldersOnly) && rule.paths.test(path))?.keep === false;
  return files.filter((file) => !inside(file).some((_, i, parts) => isIgnored(parts.slice(0, i + 1).join("/"), i < parts.length - 1)));
}

// decode reads UTF-8, or UTF-16 as Windows writes it.
function decode(bytes) {
  const isLittle = bytes[0] === 0xff || bytes[1] === 0;
  const isBig = bytes[0] === 0xfe || bytes[0] === 0;
  try {
    return new TextDecoder(isBig ? "utf-16be" : isLittle ? "utf-16le" : "utf-8", { fatal: true }).decode(bytes);
  } catch {
    throw new Error(`${ignoreFile} is neither UTF-8 nor UTF-16. Save it as UTF-8.`);
  }
}

// patternPart matches the parts of a pattern: wildcards, a class, an escaped character, or any other one.
const patternPart = /^\*\*\/|\/\*\*\/|\/\*\*$|\*+|\[[!^]?[^\]]+\]|\\.|./gs;

function parse(text) {
  return text.split("\n").map((line) => line.trim()).flatMap((line, i) => {
    if (!line || line.startsWith("#")) return [];
    const name = line.replace(/^!/, "").replace(/\/$/, "");
    const pattern = (name.includes("/") ? name : "**/" + name).replace(/^\.?\//, "");
    try {
      const paths = new RegExp(`^${pattern.replace(patternPart, expressionOf)}$`);
      return [{ paths, keep: line.startsWith("!"), foldersOnly: line.endsWith("/") }];
    } catch {
      throw new Error(`${ignoreFile}, line ${i + 1}: "${line}" is not a pattern such as .env, *.log or /data/.`);
    }
  });
}

const wildcards = new Map([["**/", "(.*/)?"], ["/**/", "/(.*/)?"], ["/**", "/.+"], ["?", "[^/]"]]);

// expressionOf returns the regular expression for a patternPart.
function expressionOf(part) {
  if (wildcards.has(part)) return wildcards.get(part);
  if (part.startsWith("*")) return "[^/]*";
  if (part.startsWith("[")) return part.replace(/^\[!/, "[^"); // an unclosed one is an error
  return part.at(-1).replace(/[\\^$.*+?()[\]{}|]/, "\\$&");
}
