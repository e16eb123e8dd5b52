"""Tells the node which tasks a pack has, with their parameters, results and options."""

import collections.abc as abc
import itertools

from pytasks._base import runtime
from pytasks._base.signature import signature
from pytasks._source.exact_default import is_exact_folder
from pytasks._source.hints import split
from pytasks._values.plain import simplifiers_of, to_json, writing

from ..base.channel import Channel
from ..base.errors import PackError, denials, describe_error
from ..values.kinds import with_annotation_text
from ..values.params import hint_in, is_exact, read_params
from ..values.types import TypeReader


def describe(pack):
    channel = Channel(4)
    writing.send_file = upload_default
    try:
        runtime.runtime.is_exact = is_exact_folder(pack.folder, pack.script)
        pack.load(warn=True)
        pack.warnings += [text[0].lower() + text[1:] for text in denials()]
        answer = {"specs": read_specs(pack), "warnings": pack.warnings}
    except BaseException as err:
        answer = {"fatal": describe_error(pack, err, "the pack's import")}
    channel.write(to_json(answer))
    return 0


def upload_default(file):
    """Sends a File that is the default of a parameter to the cluster, so that callers can see it."""
    from pytasks._api.cluster import cluster

    return cluster._queue.nodes.upload(file)


def read_specs(pack):
    """Describes the tasks and their parameters for the node."""
    specs = []
    for name, task in list(pack.tasks.items()):  # reading a type may import a file with more tasks
        if getattr(task, "is_adapter", False):
            specs.append(task.spec())
            continue
        try:
            spec = {"name": name, "params": describe_params(pack, task)}
        except (TypeError, ValueError) as err:
            if task.strict:
                raise PackError("task %s: %s" % (name, err)) from None
            pack.warnings.append("task %s is left out: %s" % (name, err))
            continue
        spec.update(pack.defaults(), **task.options())
        spec.pop("exact", None)
        if is_exact(task):
            spec["exact"] = True
        doc = first_paragraph(task.doc)
        if doc:
            spec["doc"] = doc
        returns = read_result(task)
        if returns["kind"] != "any":
            spec["returns"] = returns
        if task.strict:
            warn_about_types(pack, name, task.fn)
        specs.append(spec)
    codes = pack.read_codes()
    return [{**spec, "code": codes[spec["name"]]} if spec["name"] in codes else spec for spec in specs]


def describe_params(pack, task):
    """A script has other functions beside its tasks, and nobody installs it. So a type that cannot be read fails only
    the calls of its own task: see call_task."""
    try:
        return [param for param, _ in read_params(task, pack.warnings)]
    except TypeError as err:
        if not (pack.script and task.strict):
            raise
        task.strict = False
        params = [param for param, _ in read_params(task)]
        pack.warnings.append("task %s cannot be called: %s" % (task.name, err))
        return params


def warn_about_types(pack, name, fn):
    """Warns if parameters have no annotation, because callers then learn about wrong arguments
    only when the task fails."""
    named = [p for p in signature(fn).parameters.values() if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    untyped = [p.name for p in named if p.annotation is p.empty]
    if untyped:
        pack.warnings.append(
            "task %s accepts any value for %s: add types, such as %s: int" % (name, ", ".join(untyped), untyped[0])
        )


def first_paragraph(doc):
    lines = doc.strip().splitlines() if isinstance(doc, str) else []
    return " ".join(itertools.takewhile(bool, map(str.strip, lines)))


class ResultReader(TypeReader):
    """Reads the annotation of a return value, and describes the JSON that callers get for it: see
    simplify. If it does not know the type, any value fits."""

    imports = False  # nothing is converted, so a slow import would not be worth it
    knows_all = False  # results are described by their conversions

    def read_generic(self, hint):
        origin, args = split(hint)
        if origin in (abc.Iterator, abc.Generator, abc.AsyncIterator, abc.AsyncGenerator):
            return self.read_sequence(args[0] if args else object, None)
        return super().read_generic(hint)

    def read_class(self, hint):
        for _, kind in simplifiers_of(hint):
            if kind:
                return {"kind": kind}, None
        return super().read_class(hint)

    def read_mapping(self, args):
        return super().read_mapping((str,) + tuple(args[1:]) if args else ())  # JSON has the keys as strings

    def read_dataclass(self, cls, hints):
        import dataclasses

        declared = [field.name for field in dataclasses.fields(cls)]
        kinds = [(name, self.read_field(cls, name, hints[name][1])[0]) for name in declared]
        return [({"name": name, "type": kind, "required": True}, None) for name, kind in kinds], dict


def read_result(task):
    """Describes the result of a task for the node, as far as its function has a return
    annotation."""
    found = signature(task.fn)
    annotation = found.return_annotation
    if annotation is found.empty or task.ignore_result:
        return {"kind": "any"}
    return with_annotation_text(ResultReader(strict=False).read(hint_in(task.fn, annotation))[0], annotation)
