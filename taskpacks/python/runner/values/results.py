"""Writes results and items as JSON for the node, and hands it their files. See pytasks._values for the tags."""

from __future__ import annotations

import json
import os

from pytasks._base import runtime
from pytasks._base.json_text import JSONError
from pytasks._values import converted
from pytasks._values.converted import SCALARS, TAG, convert, is_huge, not_json, wrap
from pytasks._values.plain import SIMPLIFIERS, encode, to_json, writing

from ..base.errors import ResultError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Dict, Iterator, List, Tuple

    from ..checks.changed_arguments import Arguments


class ResultFiles:
    """The new files in one result or item. The node runs on the same machine, so it only needs their paths."""

    def __init__(self, folder: str, continues: bool) -> None:
        """folder is the working directory of the call. If the task continues, it may change its files, so the node
        gets copies."""
        self.folder, self.continues = folder, continues
        self.paths: List[str] = []
        self.known: Dict[int, Tuple[Any, str]] = {}  # each File and its path, by its id

    def send(self, file: Any) -> Dict[str, str]:
        """Returns the JSON object for a File of this machine."""
        if id(file) not in self.known:
            self.paths.append(self.place(file))
            self.known[id(file)] = file, self.paths[-1]
        return {"$file": "", "path": self.known[id(file)][1], "name": file.name, "type": file.type or ""}

    def place(self, file: Any) -> str:
        """Returns a path in the folders of the task that has the content of a File."""
        folder = os.path.realpath(self.folder)
        if file._parts is not None:
            check_space(folder, file.size)
            path = new_path(folder)
            with open(path, "xb") as out:
                out.writelines(file._parts)
            return path
        path = os.path.realpath(file._path)
        if self.continues or not path.startswith(os.path.dirname(folder) + os.sep):  # that has all folders of the task
            import shutil

            return shutil.copyfile(path, new_path(folder))
        return path


def check_space(folder: str, size: int) -> None:
    """Keeps a large value from taking the last bytes of the disk, without which the node would stop."""
    disk = os.statvfs(folder)
    free = disk.f_bavail * disk.f_frsize
    if disk.f_blocks and size + RESERVE > free:
        from pytasks._values.failures import ClusterError

        text = "the node is short of disk space: the result needs %d MiB and a reserve of %d MiB, but %d MiB are free"
        raise ClusterError(text % (size >> 20, RESERVE >> 20, free >> 20), "disk_full", 507)


def new_path(folder: str) -> str:
    return os.path.join(folder, ".pytasks-" + os.urandom(8).hex())


RESERVE = 8 << 20  # bytes
MAX_RESULT = 64 << 20  # if the node does not say, in bytes
PATH_TAG = '{"%s":"path","value":' % TAG
SMALL_ITEM = 1 << 10  # takes no more room than the reference to a file
FEW_PARTS = 16 << 10  # up to this much JSON, a tag around each tuple of a step's result takes no time
MANY_PARTS = 4 << 20  # beyond it, only the whole result has an original, because one for each part takes seconds

remedies: Dict[str, str] = {}  # see with_remedy


class Results:
    """Writes what one call returns or yields."""

    def __init__(self, request: dict[str, Any], is_exact: bool, returned: Callable[[str], object]) -> None:
        """returned gets the path of each file of the task that is in a result."""
        self.request, self.is_exact, self.returned = request, is_exact, returned
        self.room: int = request.get("max_result") or MAX_RESULT  # for all items together
        self.limit = self.room  # of the current value
        self.messages: list[Any] = []  # for the caller; they go with the next value
        self.has_warned = False
        self.files = ResultFiles(request["dir"], False)  # of the latest text
        self.arguments: Arguments | None = None  # None if there is no change left to report

    def watch(self, arguments: list[tuple[str, Any]]) -> None:
        """Notes the state of the arguments, so that the caller learns if the task changes one in place."""
        mutable = [pair for pair in arguments if type(pair[1]) not in SCALARS]
        if mutable and self.request.get("tags"):
            from ..checks.changed_arguments import Arguments

            self.arguments = Arguments(mutable)

    def write(self, value: Any, continues: bool = False) -> str:
        """Returns the JSON of a result, or with continues of an item. Afterwards, files has its new files."""
        changed = self.arguments and self.arguments.changed(value, continues)
        if changed:
            self.arguments = None
            self.messages.append({"task": self.request["task"], "changed": changed})
        self.limit = self.room
        if continues:  # leave room for the references to further items in files
            self.limit = max(SMALL_ITEM, self.room - (self.request.get("max_result") or MAX_RESULT) // 128)
        self.files.continues = continues
        writing.aliased = []  # makes models keep the names of their fields, and collects those that do not accept them
        try:
            text = self.choose(value)
        except JSONError as err:
            may_help = "use pytasks.File" not in str(err) and self.request.get("tags") and not self.is_exact
            is_advised = may_help and self.original(value, SMALL_ITEM) is not None
            advice = ". With @task(exact=True), it can be sent" if is_advised else ""
            raise ResultError(str(err) + advice) from None
        except RecursionError:
            raise ResultError("the result cannot be written as JSON: it has too many levels") from None
        finally:
            writing.aliased = None
        self.messages += getattr(runtime.runtime, "process").messages(self.request["task"], continues)
        if self.messages and self.request.get("tags"):
            plain = "" if converted.has_tags(text) else ',"plain":true'
            noted = wrap("note", text, ',"messages":' + to_json(self.messages) + plain)
            if len(noted) <= self.room:
                text, self.messages = noted, []
        self.room -= len(text) + 1
        return text

    def choose(self, value: Any) -> str:
        if (value is None or type(value) is int and value.bit_length() < 64) and not self.files.paths:
            return "null" if value is None else repr(value)  # the same in every form
        if not self.request.get("tags"):
            return self.without_tags(value)
        text = self.text_of(value) if converted.is_small_json(value) else ""
        if text and not converted.needs_tags(text) and len(text) <= self.limit:
            return text
        for text in self.exact_forms(value) if self.is_exact else self.converted_forms(value):
            if len(text) <= self.limit:
                break
        if self.is_exact and PATH_TAG in text:
            refuse_own_paths(text)
        return text  # if it is too long, the node says so

    def without_tags(self, value: Any) -> str:
        text = self.text_of(value)
        if self.is_exact:
            part = "NaN or infinity" if converted.has_floats(text) else not_json(value)
            if part:
                raise JSONError("the result has %s, which can be exact only when all nodes are upgraded" % part)
        return converted.null_floats(text)

    def exact_forms(self, value: Any) -> Iterator[str]:
        """Yields the forms of an exact value, the most readable one first."""
        from pytasks._values import exact

        # Callers can read the files of an item only when the task has finished.
        is_foreign = not (self.files.continues or isinstance(value, (list, dict))) and not_json(value)  # a quick look
        if not is_foreign and not is_huge(value, self.limit) and (self.files.continues or not not_json(value)):
            yield self.text_of(exact.encode(value, "result", None))
        else:
            tree = exact.encode(value, "result", self.inline())
            if self.request.get("step") and type(tree) is dict and tree.get(TAG) == "document":
                yield self.text_of(exact.encode(value, "result", self.limit // 2))  # for paths and each
            yield self.text_of(tree)
        yield self.text_of(exact.encode(value, "result", self.inline() // 2))

    def converted_forms(self, value: Any) -> Iterator[str]:
        """Yields the forms of a value that is converted to JSON, the most useful one first."""
        text = "" if is_huge(value, self.limit) else self.text_of(value)
        files = self.files
        lost = not_json(value, only_losses=True, is_tree=bool(text))
        if lost and not self.has_warned:
            self.has_warned = True
            loss = "the result of %s has %s, which is converted to JSON. " % (self.request["task"], lost)
            self.messages.append(with_remedy(loss, value))
        if is_not_finite(value):
            yield self.text_of(self.original(value, SMALL_ITEM))  # the text has no sign for NaN
        if text and (len(text) <= self.limit or len(text) <= self.limit + 5 * text.count("Infinity")):  # or null
            text, is_step = converted.escape(text), self.request.get("step")
            differs = is_step and bool(lost or not_json(value, is_tree=len(text) > FEW_PARTS))
            if differs:
                yield from self.step_forms(value, text, files)
            elif writing.aliased:
                for inline in self.inline(), SMALL_ITEM:
                    yield self.beside(converted.null_floats(text), "json", self.for_python(value, inline), files)
                self.files = files
                yield converted.tag_floats(text)
            elif is_step or not converted.has_many_floats(text):
                if is_step and converted.has_many_floats(text):
                    yield self.text_of(self.with_originals(value))
                self.files = files
                yield converted.tag_floats(text)
            if converted.has_floats(text):
                tree = self.original(convert(value), SMALL_ITEM)
                more = ',"lossy":true,"lost":true' if differs else ',"lossy":true'
                yield self.beside(converted.null_floats(text), "json", tree, files, more)
        tree = self.original(value, self.inline() // 2, lambda: False)  # any caller must be able to read it
        if tree is None:
            self.text_of(value)  # says what is wrong if the value is not JSON either
            tree = self.original(convert(value), self.inline() // 2)
            if tree is not None and self.request.get("step"):
                text = self.text_of(tree)
                yield self.beside(text, "exact", self.original(value, SMALL_ITEM), self.files)
        yield wrap("converted", self.text_of(tree)) if tree is not None else self.text_of(value)

    def step_forms(self, value: Any, text: str, files: ResultFiles) -> Iterator[str]:
        """Yields the forms of a step's result that differs from its JSON, which is text. Each lets the next step have
        the original, or know that it has not."""
        tagged, has_many_floats = converted.tag_floats(text), converted.has_many_floats(text)
        plain = not converted.has_tags(tagged)
        levels = converted.tuple_levels(value) if len(text) > FEW_PARTS and not has_many_floats else None
        if levels is not None:
            yield wrap("converted", tagged, ',"parts":' + to_json({"tuples": levels, "plain": plain}))
        if len(text) <= MANY_PARTS or has_many_floats:
            yield self.text_of(self.with_originals(value))
        parts = ',"parts":' + to_json({"lost": True, "plain": plain})
        tree = self.original(value, SMALL_ITEM)
        if tree is not None:
            yield self.beside(tagged, "exact", tree, files, parts)
        self.files = files
        yield wrap("converted", tagged, parts)

    def with_originals(self, value: Any) -> Any:
        """Returns the tree of a converted value in which each converted part also has its exact form. The next step of
        a workflow may declare the type of any part."""
        if is_not_finite(value):
            return self.original(value, SMALL_ITEM)
        if type(value) in SCALARS or converted.passes_through(type(value)):
            return value
        known = len(writing.aliased)
        tree = converted.convert_outside(value)
        more = {"json": self.for_python(value, self.inline())} if len(writing.aliased) > known else {}
        if type(tree) is list and self.has_many_floats(tree):
            numbers = self.original(tree, SMALL_ITEM)
            nulls = [None if is_not_finite(item) else item for item in tree]
            tree = {TAG: "converted", "value": nulls, "json": numbers, "lossy": True}
        elif type(tree) is list and not set(map(type, tree)) <= {str, int}:
            tree = list(map(self.with_originals, tree))
        elif type(tree) is dict:
            tree = converted.escape_dict({key: self.with_originals(inner) for key, inner in tree.items()})
        elif type(tree) is float:
            tree = self.with_originals(tree)
        if type(value) is list or type(value) is dict and set(map(type, value)) <= {str}:
            return tree
        original = self.original(value, self.inline())
        kept = {"lost": True} if original is None else {"exact": original}
        return {TAG: "converted", "value": tree, **more, **kept}

    def for_python(self, value: Any, inline: int) -> Any:
        """Returns the tree of a converted value whose pydantic models have the form that they accept."""
        aliased, writing.aliased = writing.aliased, None
        try:
            return self.original(convert(value), inline)
        finally:
            writing.aliased = aliased

    def has_many_floats(self, items: list[Any]) -> bool:
        """Reports whether the tags for a list of scalars would take much of the room that the next step has for all of
        its arguments. Then the list goes into a file, and a workflow cannot pick its items."""
        most = self.limit // 16 // len(converted.FLOAT_TAGS["NaN"])
        return len(items) > most and SCALARS.issuperset(map(type, items)) and sum(map(is_not_finite, items)) > most

    def original(self, value: Any, inline: int, is_current: Callable[[], bool] | None = None) -> Any:
        """Returns the exact tree of a value, or None if it has none."""
        from pytasks._values import exact

        try:
            return exact.encode(value, "result", inline, is_current=is_current)
        except JSONError:
            return None

    def beside(self, text: str, key: str, tree: Any, files: ResultFiles, more: str = "") -> str:
        """Returns a text, whose files are known, with a tree for Python beside it."""
        self.files = files
        if tree is None:
            return text
        return wrap("converted", text, ',"%s":%s%s' % (key, encode(tree, "result", self.send_file), more))

    def inline(self) -> int:
        return min(1 << 20, self.limit // 2)

    def text_of(self, value: Any) -> str:
        """Returns a value or a tree as JSON with NaN and Infinity, and forgets the files of earlier texts."""
        if self.files.paths:
            self.files = ResultFiles(self.files.folder, self.files.continues)
        return str(encode(value, "result", self.send_file, floats=True))

    def send_file(self, file: Any) -> dict[str, str]:
        if file._path is not None:
            self.returned(file._path)
        return self.files.send(file)


def with_remedy(loss: str, value: Any) -> str:
    """Adds advice to the warning about a result. A caller sees only the first, so later values are not tried."""
    if loss not in remedies:
        from pytasks._values import exact

        try:
            exact.encode(value)
            remedies[loss] = "To keep it, use @task(exact=True)."
        except JSONError as err:
            remedies[loss] = "It has no exact form: %s." % str(err).partition(": ")[2]
    return loss + remedies[loss]


def is_not_finite(value: Any) -> bool:
    return type(value) is float and value - value != 0


def refuse_own_paths(text: str) -> None:
    """Raises an error if exact JSON has the path of a file that ends with the task."""
    check: Any = SIMPLIFIERS["pathlib.PurePath"][0]
    decoder = json.JSONDecoder()
    for rest in text.split(PATH_TAG)[1:]:
        try:
            if rest.startswith('"'):
                check(decoder.raw_decode(rest)[0])
        except JSONError as err:
            raise JSONError("a Path in the result %s" % err) from None
