// Packs files in the browser, as `pytasks pack install DIR` does on the command line.

const leftOut = /(^|\/)(\.git|\.venv|__pycache__|\.DS_Store)(\/|$)|\.pyc$/;

// isLeftOut reports whether a file or folder belongs to its author's machine, not to a pack.
export const isLeftOut = (path) => leftOut.test(path);

// tarGz returns a tar.gz archive. Each file has a path and content, which is a Blob. The files are read
// one after the other, so that they need not all fit into memory.
export function tarGz(files) {
  const tar = new Blob([...files.flatMap(({ path, content }) => entry(path, content)), new Uint8Array(1024)]);
  const packed = tar.stream().pipeThrough(new CompressionStream("gzip"));
  return new Response(packed, { headers: { "Content-Type": "application/gzip" } }).blob();
}

// entry returns the header, the content and the padding of a file in a tar archive.
function entry(path, content, type = "0") {
  const name = new TextEncoder().encode(path);
  const header = new Uint8Array(512);
  const write = (offset, text) => header.set(new TextEncoder().encode(text), offset);
  const octal = (n, digits) => n.toString(8).padStart(digits, "0") + "\0";
  header.set(name.subarray(0, 100));
  write(100, octal(0o755, 7)); // browsers do not say which files are programs
  write(108, octal(0, 7) + octal(0, 7) + octal(content.size, 11) + octal(0, 11));
  write(148, "        " + type); // the checksum counts as spaces
  write(257, "ustar  \0");
  write(148, octal(header.reduce((sum, byte) => sum + byte), 6));
  // The header has room for 100 bytes of the name. A longer name gets an entry of its own before the file.
  const longName = name.length > 100 ? entry("././@LongLink", new Blob([name, "\0"]), "L") : [];
  return [...longName, header, content, new Uint8Array((512 - content.size % 512) % 512)];
}

// scriptFiles returns the files of a pack that has the tasks of one script. If the script lists its
// dependencies in a comment (PEP 723), the pack requires them.
export async function scriptFiles(script) {
  const folder = script.name.replace(/\.py$/, "");
  const comment = (await script.text()).match(/^# \/\/\/ script\s*\n((?:#.*\n)+?)# \/\/\/\s*$/m)?.[1] || "";
  const list = comment.replace(/^# ?/gm, "").match(/^dependencies\s*=\s*\[(.*?)\]\s*$/ms)?.[1] || "";
  const requirements = [...list.matchAll(/"([^"]*)"|'([^']*)'/g)].map((match) => (match[1] || match[2]) + "\n");
  return [
    { path: folder + "/main.py", content: script },
    { path: folder + "/requirements.txt", content: new Blob(requirements) },
  ].filter(({ content }) => content.size);
}
