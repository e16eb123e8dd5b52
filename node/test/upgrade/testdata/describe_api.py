"""Prints the public API of the package pytasks on the PYTHONPATH, as JSON.

Each name has the list of its parameters, or null if it cannot be called. Exceptions also list their base classes.
"""

import inspect
import json

import pytasks


def parameters(value):
    try:
        signature = inspect.signature(value)
    except (TypeError, ValueError):
        return None
    return [
        {
            "name": p.name,
            "kind": p.kind.name,
            "optional": p.default is not p.empty,
            "default": repr(p.default) if isinstance(p.default, (bool, int, float, str)) else "",
        }
        for p in signature.parameters.values()
    ]


def add_members(api, name, value):
    """Adds the public members and the special methods of a class or an object."""
    for member in dir(value):
        found = inspect.getattr_static(value, member, None)
        if not member.startswith("_"):
            api[name + "." + member] = parameters(getattr(value, member)) if inspect.isfunction(found) else None
        elif member.endswith("__") and member != "__init__" and inspect.isfunction(found):
            api[name + "." + member] = None


def example(x):
    return x


def main():
    api = {}
    for name in pytasks.__all__:
        value = getattr(pytasks, name)
        api[name] = parameters(value) if inspect.isclass(value) or inspect.isfunction(value) else None
        if inspect.isclass(value):
            add_members(api, name, value)
            for base in value.__mro__[1:]:
                if not base.__module__.startswith("pytasks"):
                    api["%s is a %s" % (name, base.__name__)] = None
    # These have no public class. None of them sends a request.
    add_members(api, "task(f)", pytasks.task(example))
    add_members(api, "cluster.schedules", type(pytasks.cluster.schedules))
    print(json.dumps(api))


if __name__ == "__main__":
    main()
