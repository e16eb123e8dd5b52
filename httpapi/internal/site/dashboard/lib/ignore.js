// Leaves out of a folder what its .pytasksignore lists, as taskpacks/archive/ignore.go does for the command line.

const ignoreFile = ".pytasksignore";

// withoutIgnored returns the files of a folder that belong into its pack. Each path begins with the folder's name.
export async function withoutIgnored(files) {
  const byPath = new Map(files.map((file) => [file.path.slice(file.path.indexOf("/") + 1), file]));
  const list = byPath.get(ignoreFile);
  const rules = list ? parse(decode(new Uint8Array(await list.content.arrayBuffer()))) : [];
  const isUnused = await isApplication(byPath) ? await unusedByApplication(byPath) : () => false;
  const isIgnored = (path, isFolder, file) => {
    const rule = lastMatch(rules, path, isFolder);
    return rule ? !rule.keep : isUnused(path, isFolder, file);
  };
  const isLeftOut = (file) => file.split("/").some((_, i, parts) => isIgnored(parts.slice(0, i + 1).join("/"), i < parts.length - 1, file));
  return [...byPath].filter(([path]) => !isLeftOut(path)).map(([, file]) => file);
}

const lastMatch = (rules, path, isFolder) => rules.findLast((rule) => (isFolder || !rule.foldersOnly) && rule.paths.test(path));

// isApplication reports whether the node will certainly take a folder for an application. The whole rule is in
// taskpacks/internal/project/project.go.
async function isApplication(byPath) {
  const read = async (path) => await byPath.get(path)?.content.text() || "";
  const project = await read("pyproject.toml");
  const options = project.match(/^\[tool\.pytasks\]([^]*?)(^\[|(?![^]))/m)?.[1] || "";
  if (/"(kind|script)"\s*:/.test(await read("package.json")) || /^\s*application\s*=\s*false/m.test(options)) return false;
  if (/^\s*(application|celery|django|modules)\s*=/m.test(options)) return true;
  for (const path of byPath.keys()) {
    if (path === "main.py" || path === "__init__.py") return false;
    if (/^(?!test_|conftest\.py)[^/]*\.py$/.test(path) && /^\s*(from|import)\s+pytasks\b/m.test(await read(path))) return false;
  }
  return /^\[(project|tool\.poetry)\]/m.test(project) || byPath.has("manage.py");
}

// unusedByApplication returns a function that says what need not be uploaded: secrets, and what is often large. The
// node leaves out the rest. It gets the code, translations and lock files that git ignores, to warn about or follow.
async function unusedByApplication(byPath) {
  const lists = []; // the outer ones first
  for (const path of [...byPath.keys()].filter((path) => /(^|\/)\.gitignore$/.test(path)).sort((a, b) => a.length - b.length)) {
    const lines = (await byPath.get(path).content.text()).split("\n");
    lists.push({ base: path.slice(0, -".gitignore".length), rules: lines.flatMap(parseOrSkip) });
  }
  const gitIgnores = (path, isFolder) => lists.filter(({ base }) => path.startsWith(base))
    .map(({ base, rules }) => lastMatch(rules, path.slice(base.length), isFolder)).findLast(Boolean)?.keep === false;
  return (path, isFolder, file) => (isFolder
    ? byPath.has(path + "/pyvenv.cfg") || /(^|\/)node_modules$/.test(path)
    : /(^|\/)\.env[^/]*$|\.env$/i.test(path)) || !/\.(py|mo|lock)$|(^|\/)(pylock|uv)\.toml$/.test(file) && gitIgnores(path, isFolder);
}

// parseOrSkip parses a line of a .gitignore. Git skips patterns that are not valid.
function parseOrSkip(line) {
  try {
    return /^(\s|\.\/)/.test(line) ? [] : parse(line);
  } catch {
    return [];
  }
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
