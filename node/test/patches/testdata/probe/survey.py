"""Compares the standard library in this process with that in a new one, which runs this file as its program."""

import functools
import json
import os
import subprocess
import sys
import types

LIBRARY = os.path.dirname(os.__file__)
DATA = "data"  # such values change as a program runs
FOREIGN = "foreign"  # code from outside of the standard library
HOLDERS = {
    staticmethod: "__func__", classmethod: "__func__", types.MethodType: "__func__", functools.partial: "func",
    property: "fget",
}


def report():
    """Returns the modules of the hooks of each patch, and the changes that the module patches does not know."""
    from pytasks._base import patches, stdlib

    for name in list(patches.FINDER.waiting):
        if stdlib.hidden_by({name.partition(".")[0]}) or stdlib.is_fixed(name.partition(".")[0]):
            __import__(name)
    names = [name for name, module in sys.modules.items() if name != "__main__" and is_standard(module)]
    live = dict(attributes(names))
    env = {name: value for name, value in os.environ.items() if not name.startswith("_PYTASKS")}
    fresh = json.loads(subprocess.check_output([sys.executable, "-I", __file__, *names], env=env))

    strays, values = set(), {id(patch.value) for patch in patches.replaced.values()}
    for place, (owner, finds) in live.items():
        before = fresh.get(place, {})
        for name in finds.keys() | before.keys():
            was, now, value = before.get(name), finds.get(name), vars(owner).get(name, patches.REMOVED)
            patch = patches.replaced.get((id(owner), name))
            function = value.__func__ if isinstance(value, staticmethod) else value
            is_imported = id(function) in values and name_of(function) == was  # as in: from builtins import open
            is_theirs = isinstance(value, types.FunctionType) and value.__module__ == "typing_extensions"
            is_known = patch is not None and patch.value is value or is_imported or is_theirs
            if not is_known and was != now and (now in (None, FOREIGN) or was not in (None, DATA)):
                strays.add(place + "." + name)
    finders = [one for one in sys.meta_path if one not in patches.added]
    strays.update(name_of(one) for one in finders if name_of(one) not in fresh["finders"])

    listed = {name_of(one): [short(one.__module__)] for one in patches.added}
    for patch in patches.replaced.values():
        listed[name_of(patch.owner) + "." + patch.name] = [short(hook.__module__) for hook in patch.hooks] or ["value"]
    return {"patches": listed, "strays": sorted(strays)}


def short(module):
    return module.rpartition(".")[2]


def name_of(value):
    return getattr(value, "__name__", type(value).__name__)


def is_standard(module):
    file = getattr(module, "__file__", None)
    return is_standard_file(file) if file else name_of(module) in sys.builtin_module_names


def is_standard_file(file):
    return file.startswith((LIBRARY, "<frozen", "<string>")) and "-packages" not in file


def attributes(modules):
    """Yields the name of each module, and of each class and instance in it, with that object and what it has."""
    for module in modules:
        members = {module + "." + name: value for name, value in vars(sys.modules[module]).items() if is_owner(value)}
        members.pop(module + ".__loader__", None)  # after_import has seen the import through it
        for place, owner in {module: sys.modules[module], **members}.items():
            yield place, (owner, {name: describe(value) for name, value in list(vars(owner).items())})


def is_owner(value):
    is_other = isinstance(value, (types.ModuleType, types.FunctionType, types.MethodType))
    return hasattr(value, "__dict__") and not is_other and describe(value) != FOREIGN


def describe(value):
    """Returns a text that is the same for the same code in two processes."""
    for kind, inner in HOLDERS.items():
        if isinstance(value, kind):
            return describe(getattr(value, inner))
    if isinstance(value, types.FunctionType):
        is_own = is_standard_file(value.__code__.co_filename)
    else:
        module = sys.modules.get((value if isinstance(value, type) else type(value)).__module__)
        is_own = module is None or is_standard(module) or isinstance(value, int)
    return FOREIGN if not is_own else str(name_of(value)) if callable(value) else DATA


if __name__ == "__main__":
    for name in sys.argv[1:]:
        if name not in sys.modules:
            __import__(name)
    found = {place: finds for place, (_, finds) in attributes(sys.argv[1:])}
    print(json.dumps({**found, "finders": list(map(name_of, sys.meta_path))}))
