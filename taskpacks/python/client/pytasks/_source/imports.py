"""Finds the files that a script needs: the modules that it imports from its own folder and from the rest of its
project, the data of their packages, and the files in its include list (see included).

It reads the source and runs nothing. So "python sim.py" and "pytasks call sim.py" find the same files."""

import ast
import glob
import os
import re
import sys
import time

from .._base.notices import tell
from .._base.secret_names import SECRET_FILE, has_secret_content, not_sending
from .._base.stdlib import hidden_by, modules_in
from .._base.text import decode_source
from . import own_modules
from .header import script_header
from .statements import is_main_check

FILE_CLOCK = 20_000_000  # ns; the times of files may advance only this often
DATA_CHECK = 1_000_000_000  # ns; how often to look for changes in the data of packages, which may be many files


class Files:
    """The files of a script."""

    def __init__(self, folder, max_size, imported=None, in_package=False):
        """folder is that of the script. imported has the contents of files that may have changed since Python
        imported them, by path. in_package is True if the program has imported the script as a member of a package,
        and cannot import the modules beside it by their plain names."""
        self.in_package = in_package
        self.folder, self.max_size, self.imported = folder, max_size, imported or {}
        self.base = folder  # the folder with the script's top package
        self.file = ""  # of the script
        self.script = ""  # its path below base
        self.contents = {}  # by path below base, with /
        self.names = set()  # of the modules that it has looked for
        self.patterns = []  # the include list
        self.included = set()  # the paths that match it
        self.states, self.read_at = {}, 0  # the result of read_states before the files were read, and its time in ns
        self.libraries = set()  # names that mean a library, although a module beside the script has them
        self.roots = []  # more folders with modules, for a script that does not run in this process
        self.elsewhere = {}  # the full paths of the files that are not below base, by path
        self.left_out = {}  # why some modules of the project are not sent, by name
        self.required = set()  # the script's dependencies, as names of modules
        self.data, self.data_read_at = {}, 0  # the state of each data file of a package, and the time of that in ns

    def add_script(self, name, source=None, modules=()):
        """Adds a script and everything that it needs. source is for a script that is no file. modules are the names
        of more modules to add."""
        self.script, self.file = name, os.path.join(self.folder, name)
        if source is None:
            source = self.add(name)
        text = decode_source(source, name)
        self.base = base_of(self.folder, source, name)
        if any(level for level, _ in imports_of(source, name, strict=True)):  # then it only runs as part of a package
            self.libraries = hidden_by(modules_in(self.folder))
        if not name.endswith(".py"):  # Python runs such a file, too, but imports only one with this ending
            name += ".py"
        self.script = path = os.path.relpath(os.path.join(self.folder, name), self.base).replace(os.sep, "/")
        self.contents = {path: source}
        self.patterns, self.read_at = included(text, path), time.time_ns()
        self.states = self.read_states()
        for pattern in self.patterns:
            self.add_pattern(pattern)
        self.required = required_by(text, path)
        for beside, inside in (("uv.toml", "uv.toml"), (name + ".lock", path + ".lock")) if self.required else ():
            if os.path.isfile(os.path.join(self.folder, beside)):  # nodes check that uv would install the same
                self.elsewhere[inside] = os.path.join(self.folder, beside)
                self.add(inside)
        self.add_modules([*self.names_in(path), *modules])
        self.add_packages()

    def names_in(self, path):
        """Returns the modules that a file needs. Its own name is for the packages above it."""
        names = imported_modules(self.contents[path], path, path == self.script)
        if own_modules.IMPORTS_BY_NAME.search(self.contents[path]):
            names = [*names, *own_modules.imported_by_name(self.contents[path], path, [self.folder, self.base, *self.roots])]
        return [*names, path[:-len(".py")].replace("/", ".")]

    def add_modules(self, names):
        """Adds the modules of the project that some names mean, and those that they import."""
        todo, seen = list(names), set()
        while todo:
            name = todo.pop()
            if name not in seen:
                seen.add(name)
                for path in [*self.find(name), *self.find_elsewhere(name)]:
                    if path not in self.contents:
                        self.add(path)
                        todo += self.names_in(path)
        self.names |= seen

    def has_new_modules(self):
        """Reports whether a module that the code imports has appeared beside the script."""
        return any(path not in self.contents for name in self.names for path in self.find(name))

    def find_elsewhere(self, name):
        """Returns the files of a module that find does not see, as in src/ or in an editable install."""
        top = name.partition(".")[0]
        if not all(name.split(".")) or top == "pytasks" or top in self.left_out or top.lower() in self.required:
            return []
        if any(path not in self.elsewhere for path in self.find(top)) and name not in sys.modules:
            return []  # the package is beside the script
        found = list(own_modules.find_module(name, [*self.roots, self.folder]))
        compiled = [full for path, full in found if not path.endswith(".py")]
        if found and found[0][0].endswith("/__init__.py") and not self.path_of(found[0][1]):
            package = os.path.dirname(found[0][1])
            if not own_modules.is_too_wide(package) and not full_in(package, self.base):
                compiled += [full for full in own_modules.files_in(package) if full.endswith((".so", ".pyd"))]
        if compiled:
            self.left_out[top if found[0][1] not in map(self.full_path, self.find(top)) else name] = (
                "it is not sent, because %s is compiled for one platform: build a wheel, and list it in the script's"
                ' dependencies, or install it as editable and use environment="local"' % os.path.basename(compiled[0])
            )
            return []
        near = set(map(self.full_path, self.find(name))) | {self.file}
        found = [(path, full) for path, full in found if full not in near and path not in self.contents]
        self.elsewhere.update(found)
        return [path for path, _ in found]

    def add_packages(self):
        """Adds what the code of packages finds without an import statement: data files, and modules by their names."""
        withheld = []
        for top in sorted({path.partition("/")[0] for path in self.contents if "/" in path} - {".."}):
            code = {path: text for path, text in self.contents.items() if path.startswith(top + "/")}
            code = {path: text for path, text in code.items() if path.endswith(".py") and path not in self.included}
            is_elsewhere = any(path in self.elsewhere for path in code)
            if not code or not is_elsewhere and top + "/__init__.py" not in code:
                continue
            text = b"\n".join(code.values())
            has_data, has_plugins = own_modules.READS_DATA.search(text), own_modules.IMPORTS_BY_NAME.search(text)
            folders = {self.full_path(path)[:-len(path) + len(top)] for path in code} if has_data or has_plugins else ()
            for folder in sorted(folder for folder in folders if not own_modules.is_too_wide(folder)):
                for full in own_modules.files_in(folder):
                    path = top + full[len(folder):].replace(os.sep, "/")
                    if path in self.contents:
                        continue
                    is_private = own_modules.PRIVATE_FILE.fullmatch(os.path.basename(full))
                    if full.endswith(".py") and has_plugins and is_elsewhere and not is_private:
                        self.add_modules([re.sub(r"(/__init__)?\.py$", "", path).replace("/", ".")])
                    elif has_data and not full.endswith((".py", *own_modules.COMPILED)):
                        # A package around the script may also hold its output, so there the code must name the file.
                        if not is_elsewhere and os.path.basename(full).encode() not in text:
                            continue
                        is_private = is_private or any(re.fullmatch(SECRET_FILE, name) for name in path.split("/")[1:])
                        if not is_private and not has_secret_content(full):
                            self.add_data(path, full)
                        elif is_elsewhere:  # the others belong to the caller's folder, which has its own message
                            withheld.append(path)
        if withheld:
            tell(not_sending(withheld))
        self.data_read_at = time.time_ns()

    def add_data(self, path, full):
        info = os.stat(full)
        if info.st_size + sum(map(len, self.contents.values())) > self.max_size * 0.9:
            tell("%s is not sent, because the script would be larger than %d MB: pass it as an argument, such as"
                 ' File("%s")' % (path, self.max_size >> 20, os.path.basename(path)))
            return
        if full != self.full_path(path):
            self.elsewhere[path] = full
        self.data[full] = info.st_mtime_ns, info.st_size
        self.add(path)

    def full_path(self, path):
        return self.elsewhere.get(path) or os.path.normpath(os.path.join(self.base, path))

    def path_of(self, full):
        """Returns the path of a file in the archive, or "" if it is not there."""
        return next((path for path in self.contents if self.full_path(path) == full), "")

    def names_of_script(self):
        """Returns the names under which a worker may import the script: see Modules.script_module."""
        *folders, stem = self.script[:-len(".py")].split("/")
        stems = stem, re.sub(r"\W|^(?=\d)", "_", stem) + "_script"
        return {".".join([*parents, stem]) for stem in stems for parents in (folders, [])} - sys.modules.keys()

    def add(self, path):
        """Adds a file and returns its content."""
        full = self.full_path(path)
        content = self.imported.get(full)
        size = os.path.getsize(full) if content is None else len(content)
        if size + sum(map(len, self.contents.values())) > self.max_size:
            self.refuse(path, size)
        if content is None:
            with open(full, "rb") as file:
                content = file.read()
        self.contents[path] = content
        return content

    def refuse(self, path, size):
        sizes = {**{path: len(content) for path, content in self.contents.items()}, path: size}
        largest = sorted(sizes, key=lambda path: -sizes[path])[:5]
        hint = 'Pass large data as an argument, such as File("%s").' % os.path.basename(largest[0])
        if largest[0].endswith(".whl"):
            hint = "Install the packages on the nodes, or let the nodes download them."
        raise ValueError("%s and the files that it needs are larger than %d MB. The largest are %s. %s" % (
            self.script, self.max_size >> 20, ", ".join("%s (%.1f MB)" % (path, sizes[path] / 2**20) for path in largest),
            hint,
        ))

    def add_pattern(self, pattern):
        """Adds the files that match a pattern. It is relative to the script's folder."""
        found = list(self.matches(pattern))
        for full in found:
            path = os.path.relpath(full, self.base).replace(os.sep, "/")
            if path.startswith("../"):
                raise ValueError("%s: include = [%r]: the files must be in %s" % (self.script, pattern, self.base))
            self.included.add(path)
            if path not in self.contents:
                self.add(path)
        if not found:
            raise ValueError("%s: include = [%r]: there is no such file in %s" % (self.script, pattern, self.folder))

    def matches(self, pattern):
        """Yields the files that match a pattern."""
        for full in sorted(glob.glob(os.path.join(glob.escape(self.folder), pattern), recursive=True)):
            inside = [full]
            if os.path.isdir(full):
                inside = sorted(glob.glob(os.path.join(glob.escape(full), "**"), recursive=True))
            for full in inside:
                if os.path.isfile(full) and "__pycache__" not in full[len(self.folder):]:
                    yield full

    def read_states(self):
        """Returns the time and the size of each included file that is not code."""
        files = [full for pattern in self.patterns for full in self.matches(pattern) if not full.endswith(".py")]
        return {full: (info.st_mtime_ns, info.st_size) for full, info in zip(files, map(os.stat, files))}

    def has_new_data(self):
        """Reports whether the included files may have changed since they were read. A local call would see that."""
        is_recent = any(abs(self.read_at - changed) < FILE_CLOCK for changed, _ in self.states.values())
        if self.data and time.time_ns() - self.data_read_at > DATA_CHECK:
            if any(state_of(full) != state for full, state in self.data.items()):
                return True
            self.data_read_at = time.time_ns()
        return is_recent or self.read_states() != self.states

    def code(self):
        """Returns the contents of the Python files, by their full paths."""
        paths = [path for path in self.contents if path.endswith(".py")]
        return {self.full_path(path): self.contents[path] for path in paths}

    def find(self, name):
        """Yields the files of a module and of the packages that contain it, if they are beside the script or
        in its top package."""
        parts = name.split(".")
        if parts[0] == "pytasks" or not all(parts):
            return
        inside = self.script.split("/")[:-1]
        is_beside = inside and not self.in_package and parts[0] not in self.libraries and parts[0] != inside[0]
        if is_beside and self.exists(inside + parts[:1]):
            parts = inside + parts
        if os.path.basename(self.base) in own_modules.PACKAGE_FOLDERS and parts[0] != self.script.split("/")[0]:
            return  # the script is part of an installed package, and the others there are not part of it
        for end in range(1, len(parts) + 1):
            path = "/".join(parts[:end])
            if os.path.isfile(os.path.join(self.base, path, "__init__.py")):
                yield path + "/__init__.py"
            elif os.path.isfile(os.path.join(self.base, path + ".py")):
                yield path + ".py"
                return
            elif not os.path.isdir(os.path.join(self.base, path)):
                return

    def exists(self, parts):
        """Reports whether there is a module or package."""
        path = os.path.join(self.base, *parts)
        return os.path.isfile(path + ".py") or os.path.isdir(path)


def state_of(file):
    info = os.stat(file) if os.path.exists(file) else None
    return info and (info.st_mtime_ns, info.st_size)


def full_in(path, folder):
    return (path + os.sep).startswith(os.path.join(folder, ""))


def required_by(source, path):
    """Returns the dependencies in the header of a script. The nodes install them, even if the project has them."""
    listed = script_header(source, path).get("dependencies")
    texts = [text for text in listed if isinstance(text, str)] if isinstance(listed, list) else []
    return {re.match(r"[\w.-]*", text.strip()).group().lower().replace("-", "_") for text in texts}


def base_of(folder, source, name):
    """Returns the folder that contains the script's top package, or the script's own folder if it is in no
    package. Packages do not need an __init__.py, so this also looks at what the script imports."""
    base = folder
    while os.path.isfile(os.path.join(base, "__init__.py")):
        base = os.path.dirname(base)
    above = [folder]
    while len(above) < 10:
        above.append(os.path.dirname(above[-1]))
    for level, module in imports_of(source, name, strict=True):
        top, _, rest = module.partition(".")
        found = above[level] if level else base
        for package in above[:-1] if not level and rest else ():
            path = os.path.join(package, *rest.split(".")[:1])
            if os.path.basename(package) == top and (os.path.isfile(path + ".py") or os.path.isdir(path)):
                found = os.path.dirname(package)
        base = min(base, found, key=len)
    return base


def imported_modules(source, path, strict):
    """Yields the full names of the modules that a file imports, and names that may be modules."""
    package = path.split("/")[:-1]
    for level, name in imports_of(source, path, strict):
        yield ".".join(package[:len(package) - level + 1] + [name]) if level else name


def imports_of(source, path, strict):
    """Yields a pair for each import of a file: the number of dots at its beginning, and the name after them.
    With strict, it raises syntax errors. Otherwise, it ignores the file: if the module is really needed, the
    node reports the error."""
    try:
        tree = ast.parse(source, path)
    except (SyntaxError, ValueError) as err:
        if strict:
            raise SyntaxError("%s, line %s: %s" % (path, getattr(err, "lineno", "?"), getattr(err, "msg", err))) from None
        return
    todo = [tree]
    while todo:  # only statements: visiting every expression takes ten times longer
        node = todo.pop()
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield 0, alias.name
        elif isinstance(node, ast.ImportFrom):
            for alias in node.names:  # it may be a module or something in one
                yield node.level, "%s.%s" % (node.module, alias.name) if node.module else alias.name
        elif isinstance(node, ast.If) and is_main_check(node.test):
            todo += node.orelse
        else:
            for block in ("body", "orelse", "finalbody", "handlers", "cases"):
                todo += getattr(node, block, None) or ()


def included(source, path):
    """Returns the patterns of the files that a script wants to have with it, from the metadata at its top:

    # /// script
    # [tool.pytasks]
    # include = ["data/*.csv"]
    # ///
    """
    tools = script_header(source, path).get("tool", {})
    table = tools.get("pytasks", {}) if isinstance(tools, dict) else {}
    if not isinstance(table, dict):
        raise ValueError("%s: tool.pytasks must be a table: write [tool.pytasks] in a line of its own" % path)
    known = ("include", "exact", "indexes", "lock", "environment", "exclude-packages", "folder", "data")
    for key in table.keys() - set(known):
        print("pytasks: %s: [tool.pytasks] has no setting %s, only %s" % (path, key, ", ".join(known)), file=sys.stderr)
    patterns = table.get("include", [])
    if not isinstance(patterns, list) or not all(isinstance(pattern, str) and pattern for pattern in patterns):
        raise ValueError('%s: include: use a list of patterns, such as ["data/*.csv"]' % path)
    return patterns
