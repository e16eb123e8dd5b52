"""Finds the code of a task type among what the test has imported. As a node does, it checks arguments against the types
of the parameters, and describes these types to callers.

This follows check.go, type.go and schema.go in taskpacks. A test in node/test/services compares the answers."""

from __future__ import annotations

import datetime
import importlib
import inspect
import os
import re
from typing import Any, Callable, Dict, Optional, Tuple

from .._api.imported import installed_type, pack_of
from .._api.installed import Description, Name, Pack
from .._api.task import Task, task_of
from .._base import runtime
from .._calls.locate import check_wrapper
from .._calls.received import kind_of
from .._program.script import CELLS, pack_name
from .._source import exact_default
from .._values.converted import TAG
from .._values.failures import ClusterError
from ._worker import Code

Type = Dict[str, Any]  # as the worker describes it, such as {"kind": "list", "of": {"kind": "int"}}
Mismatch = Optional[Tuple[str, str]]  # what a value has in place of the type, and the path of that part

CLASSES = {
    "int": (int,), "float": (int, float), "str": (str,), "bool": (bool,), "null": (type(None),), "list": (list,),
    "dict": (dict,), "object": (dict,),
}
ALSO_FITS = {"float": "int", "object": "dict", "datetime": "str"}
NAMES = {"any": "typing.Any", "null": "None", "datetime": "datetime.datetime", "file": "pytasks.File"}
JSON_TYPES = {"int": "integer", "float": "number", "str": "string", "bool": "boolean", "null": "null"}
TIME = re.compile(
    r"\d{4}-\d\d-\d\d([T ]([01]\d|2[0-3]):[0-5]\d:[0-5]\d(\.\d+)?(Z|[+-]([01]\d|2[0-3]):[0-5]\d)?)?", re.ASCII
)


def faults_of(params: list[Any], args: dict[str, Any]) -> list[dict[str, str]]:
    """Returns what is wrong with the arguments of a call, as the API lists it."""
    faults, others = [], dict(args)
    named = {param["name"]: param for param in params if param.get("variadic") != "kwargs"}
    for name, param in named.items():
        if name in others:
            faults += type_fault(name, param["type"], others.pop(name))
        elif param.get("required"):
            message = "the required param %s was not passed. " % name
            faults.append({"param": name, "code": "missing", "message": message})
    keywords = keywords_of(params)
    for name, value in others.items():
        if keywords is None:
            faults.append({"param": name, "code": "unknown", "message": "the passed param %s is not required." % name})
        else:
            faults += type_fault(name, keywords, value)
    return faults


def keywords_of(params: list[Any]) -> Type | None:
    """Returns the type of the values of **kwargs, if there is such a parameter."""
    return next((param["type"]["of"] for param in params if param.get("variadic") == "kwargs"), None)


def type_fault(name: str, of: Type, value: Any) -> list[dict[str, str]]:
    found = mismatch(of, value)
    if found is None:
        return []
    return [{
        "param": name, "code": "type", "want": text_of(of), "got": " at ".join(filter(None, found)),
        "message": "the passed param %s doesnt match the required type: %s." % (name, text_of(of)),
    }]


def untag(value: Any) -> tuple[Any, str]:
    """Returns a value without the tags around it. If it only stands for the real one, that one's kind comes too."""
    while kind_of(value) is not None and "value" in value:
        tag, value = value, value["value"]
        if tag.get("as"):
            return value, tag["as"]
        if tag.get("lossy"):
            while kind_of(value) not in (None, "escaped"):
                value = value["value"]
            return tag["value"], type(value).__name__
        if tag[TAG] == "escaped":
            break
    return value, ""


def mismatch(of: Type, value: Any) -> Mismatch:
    kind = of["kind"]
    if kind == "any":
        return None
    if kind == "optional":
        return None if untag(value)[0] is None else mismatch(of["of"], value)
    if kind == "union":
        found = [mismatch(member, value) for member in of["any_of"]]
        return None if None in found else next((one for one in found if one and one[1]), found[-1])
    inner, stands_for = untag(value)
    if stands_for:
        fits = stands_for in (kind, "any", ALSO_FITS.get(kind)) or kind == "null" and inner is None
        return None if fits else ("<class '%.20s'>" % stands_for, "")
    if not is_kind(of, inner):
        return "<class '%s'>" % type(inner).__name__, ""
    if kind == "object":
        return field_mismatch(of["fields"], inner, is_tagged=inner is not value and TAG not in inner)
    if kind in ("list", "dict") and "of" in of:
        for key, item in enumerate(inner) if kind == "list" else inner.items():
            part = mismatch(of["of"], item)
            if part:
                return part[0], ("[%d]" if kind == "list" else ".%s") % key + part[1]
    return None


def is_kind(of: Type, value: Any) -> bool:
    """Reports whether the outermost part of a value fits a type."""
    if of["kind"] == "literal":
        return any(type(known) is type(value) and known == value for known in of["values"])
    if of["kind"] == "file":
        return type(value) is dict and bool(re.fullmatch("[0-9a-f]{64}", str(value.get("$file"))))
    if of["kind"] != "datetime":
        return type(value) in CLASSES[of["kind"]]
    try:
        return isinstance(value, str) and bool(TIME.fullmatch(value) and datetime.date.fromisoformat(value[:10]))
    except ValueError:
        return False


def field_mismatch(fields: list[Any], value: dict[str, Any], is_tagged: bool) -> Mismatch:
    """A tagged object may have more fields, because it may be of a subclass."""
    for field in fields:
        name = field["name"]
        found = mismatch(field["type"], value[name]) if name in value else field.get("required") and ("nothing", "")
        if found:
            return found[0], "." + name + found[1]
    unknown = [name for name in value if all(name != field["name"] for field in fields)]
    return ("a field that is not declared", "." + unknown[0]) if unknown and not is_tagged else None


# ---- Descriptions ----


def text_of(of: Type) -> str:
    """Returns a type as a Python annotation."""
    if of.get("text"):
        return str(of["text"])
    is_class = "of" not in of and of["kind"] not in ("any", "null", "union", "literal", "file")
    return "<class '%s'>" % inner_text(of) if is_class else inner_text(of)


def inner_text(of: Type) -> str:
    kind: str = of["kind"]
    if kind == "union":
        return " | ".join(map(inner_text, of["any_of"]))
    if kind == "literal":
        return "typing.Literal[%s]" % ", ".join(map(repr, of["values"]))
    if kind == "object":
        return re.sub("^<class '|'>$", "", of.get("text") or "dict")
    if "of" not in of:
        return NAMES.get(kind, kind)
    return {"optional": "typing.Optional[%s]", "dict": "dict[str, %s]", "list": "list[%s]"}[kind] % inner_text(of["of"])


def annotations_of(params: list[Any]) -> dict[str, str] | None:
    texts = {param["name"]: text_of(param["type"]) for param in params if param.get("variadic") != "kwargs"}
    keywords = keywords_of(params)
    return {**texts, **({"**": text_of(keywords)} if keywords else {})} or None


def schema_of_fields(params: list[Any]) -> dict[str, Any]:
    """Returns the JSON Schema of a task's arguments, or of an object."""
    properties = {}
    for param in params:
        if param.get("variadic") != "kwargs":
            properties[param["name"]] = schema = schema_of(param["type"])
            schema.update({"default": param["default"]} if "default" in param else {})
            schema.update({"x-variadic": True} if param.get("variadic") else {})
    keywords = keywords_of(params)
    return {
        "type": "object", "properties": properties, "required": [p["name"] for p in params if p.get("required")],
        "additionalProperties": schema_of(keywords) if keywords else False,
    }


def schema_of(of: Type) -> dict[str, Any]:
    kind = of["kind"]
    if kind in JSON_TYPES:
        return {"type": JSON_TYPES[kind]}
    if kind in ("list", "dict"):
        name, rule = ("array", "items") if kind == "list" else ("object", "additionalProperties")
        return {"type": name, **({rule: schema_of(of["of"])} if "of" in of and of["of"]["kind"] != "any" else {})}
    if kind in ("optional", "union"):
        return {"anyOf": list(map(schema_of, of.get("any_of") or [of["of"], {"kind": "null"}]))}
    if kind == "object":
        return schema_of_fields(of["fields"])
    if kind == "literal":
        return {"enum": of["values"]}
    if kind == "file":
        return {"type": "object", "properties": {"$file": {"type": "string"}}, "required": ["$file"]}
    return {"type": "string", "format": "date-time"} if kind == "datetime" else {}


RELEASE = "eager+"  # the releases of scripts begin with it


def file_of(task: Task) -> str:
    file: str | None = runtime.original(task.fn).__globals__.get("__file__")
    return os.path.abspath(file) if file and os.path.isfile(file) else ""


def type_of(task: Task) -> str:
    """Returns the type that a task has when a program calls it on a cluster."""
    return str(task.type or installed_type(task) or script_type(task))


def script_type(task: Task) -> str:
    if task.name and "." in task.name:
        return str(task.name)
    return "%s.main.%s" % (pack_name(file_of(task)) if file_of(task) else CELLS, task.name or task.fn.__name__)


def is_named(task: Task, type: str) -> bool:
    """Reports whether a task has this type. A file may also be installed as a part of its folder."""
    module, _, name = type.rpartition(".")
    if type in (type_of(task), script_type(task)):
        return True
    if task.type or name != (task.name or task.fn.__name__):
        return False
    path = os.sep + module.replace(".", os.sep)
    return file_of(task).endswith((path + ".py", os.path.join(path, "__init__.py")))


def is_exact_by_default(task: Task) -> bool:
    file = file_of(task)
    files = exact_default.files_for(os.path.dirname(file) or os.getcwd())
    return exact_default.is_exact({**files, "script": exact_default.read_file(file)}.get, "script")


class Tasks:
    """The task types of one eager mode."""

    def __init__(self) -> None:
        self.codes: dict[Any, Code] = {}  # by function
        self.releases: dict[str, Task] = {}  # the types of two scripts may be equal, so each task gets a release
        self.located: dict[str, Task] = {}  # by type
        self.defined: dict[str, Code] = {}  # by type
        self.checked: set[Task] = set()  # for check_wrapper

    def locate(self, task: Task) -> tuple[str, str]:
        """Takes the place of _calls.locate.locate, which would collect the files to send."""
        type = type_of(task)
        is_script = not task.type and not installed_type(task) and "." not in (task.name or "")
        if is_script and "<locals>" in task.fn.__qualname__:
            raise ValueError(
                "task %s is defined inside another function, where the cluster cannot find it:"
                " define it at the top level of its file" % task.fn.__qualname__
            )
        check_wrapper(task, self.checked)
        release = "%s%x" % (RELEASE, id(task.fn))
        self.located[type] = self.releases[release] = task
        return type, release

    def code_of(self, task: Task, type: str = "") -> Code:
        if task.fn not in self.codes:
            self.codes[task.fn] = Code(type or type_of(task), task, task.is_exact(is_exact_by_default(task)))
        return self.codes[task.fn]

    def define(self, type: str, function: Callable[..., Any]) -> None:
        if not isinstance(type, str) or "." not in type:
            raise ValueError('%r is not the type of a task, such as "shop.main.pay"' % (type,))
        if not inspect.isfunction(function):
            raise TypeError("define needs a function, whose parameters say which arguments fit, not %r" % (function,))
        task = task_of(function) or Task(function, {})
        self.defined[type] = Code(type, task, task.is_exact(False))

    def imported(self) -> list[Task]:
        worker = getattr(getattr(runtime.runtime, "outer", runtime.runtime), "pack", None)  # in `pytasks pack test`
        installed = [getattr(task, "definition", None) for task in worker.tasks.values()] if worker else []
        return [*self.located.values(), *reversed(list(runtime.tasks.values())), *filter(None, installed)]

    def find(self, type: str, release: str = "") -> Code:
        """Returns the code of a type. It imports the module that the type names, if need be."""
        if type in self.defined:
            return self.defined[type]
        task = self.releases.get(release) or self.located.get(type) or self.search(type)
        pack, _, rest = type.partition(".")
        modules = [type.rpartition(".")[0]]
        # The modules of this project need not begin with the name of its pack.
        if pack_of(os.path.join(os.getcwd(), exact_default.PROJECT))[0] == pack:
            modules.append(rest.rpartition(".")[0])
        for module in filter(None, modules):
            if task is None:
                import_if_there(module)
                task = self.search(type)
        if task is None:
            raise ClusterError(
                "pytasks.testing has no code for %s. Import the module of the task, or give it a stand-in with"
                " define(%r, function)." % (type, type), "unknown_type", 404,
            )
        self.located.setdefault(type, task)
        return self.code_of(task, type)

    def search(self, type: str) -> Task | None:
        return next((task for task in self.imported() if is_named(task, type)), None)

    def resolve(self, task: Any) -> Code:
        """Returns the code that runs for a function with @task, a task of the cluster, or a type."""
        if isinstance(task, Name):
            return self.find(task._task.type)
        definition = task_of(task)
        if definition is not None:
            return self.defined.get(type_of(definition)) or self.code_of(definition)
        if not isinstance(task, str):
            raise TypeError('%r is not a function with @task, or a type such as "shop.main.pay"' % (task,))
        return self.find(task)


def import_if_there(module: str) -> None:
    try:
        importlib.import_module(module)
    except ModuleNotFoundError as err:
        if not (module + ".").startswith("%s." % err.name):
            raise


class EagerPack(Pack):
    """A pack that describes each task when it is first called."""

    def __init__(self, tasks: Tasks, name: str) -> None:
        super().__init__({"name": name, "tasks": []})
        self.source = tasks

    def has(self, type: str) -> bool:
        return self.find(type) is not None

    def find(self, type: str) -> Description:
        code = self.source.find(type)
        return Description(self, {
            "type": type, "doc": code.doc, "exact": code.exact, "schema": schema_of_fields(code.params),
            "annotations": annotations_of(code.params),
        })
