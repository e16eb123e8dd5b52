"""The module through which the standard library is changed. node/test/patches lists the changes in live processes."""

import ast
import copy
import inspect
import os
import pathlib
import pickle
import sys
import types
import unittest
from unittest import mock

from pytasks._base import patches, stdlib

CLIENT = pathlib.Path(__file__).resolve().parents[2]
# Programs set these too, and the code that sets them here puts them back or takes them from the caller.
SETTINGS = {
    "sys.argv", "sys.path", "sys.stdin", "sys.stdout", "sys.stderr", "os.environ", "tempfile.tempdir", "site.USER_BASE",
    "site.USER_SITE",
}
# The second is copied to Pythons that lack this package.
EXEMPT = {"_base/patches.py", "_environment/from_folder.py"}


class Shelf:
    def get(self, name):
        """Returns a name."""
        return name


def tag(text, original, *args, **kwargs):
    return text + original(*args, **kwargs)


class WrapTest(unittest.TestCase):
    def wrap(self, owner, name, *hook):
        self.addCleanup(setattr, owner, name, getattr(owner, name))
        patches.wrap(owner, name, *hook)

    def test_hooks_share_a_wrapper_and_the_last_runs_first(self):
        for owner, name, args in (os.path, "basename", ["x"]), (Shelf, "get", [Shelf(), "x"]):
            original = getattr(owner, name)
            self.wrap(owner, name, tag, "a")
            first = getattr(owner, name)
            self.wrap(owner, name, tag, "b")
            self.assertIs(getattr(owner, name), first)
            self.assertEqual((first(*args), first.__wrapped__), ("bax", original))

    def test_wrapper_looks_like_the_original(self):
        for owner, name in (os, "listdir"), (Shelf, "get"):
            original = getattr(owner, name)
            self.wrap(owner, name, lambda original, *args: original(*args))
            wrapper = getattr(owner, name)
            for look in inspect.signature, lambda function: (function.__name__, function.__doc__):
                self.assertEqual(look(wrapper), look(original))
            self.assertIs(pickle.loads(pickle.dumps(wrapper)), wrapper)
            self.assertIs(copy.deepcopy(wrapper), wrapper)
        self.assertIs(type("Holder", (), {"listdir": os.listdir})().listdir, os.listdir)
        self.assertEqual(Shelf().get("x"), "x")
        self.assertEqual(os.listdir in os.supports_fd, os.listdir.__wrapped__ in os.supports_fd)

    def test_caller_is_the_frame_before_all_hooks(self):
        for owner, name, args in (os, "getcwdb", []), (Shelf, "get", [Shelf()]):
            self.wrap(owner, name, lambda original, *args: (lambda: patches.caller())())
            self.wrap(owner, name, lambda original, *args: original(*args))
            self.assertIs(getattr(owner, name)(*args), sys._getframe())

    def test_keeps_the_wrapper_of_a_program(self):
        module = types.ModuleType("module")
        module.echo = str
        patches.wrap(module, "echo", tag, "a")
        theirs = module.echo = mock.Mock(wraps=module.echo)
        patches.unwrap(module, "echo")
        patches.wrap(module, "echo", tag, "b")
        self.assertEqual((module.echo("x"), theirs.call_count), ("bax", 1))
        patches.unwrap(module, "echo")
        self.assertIs(module.echo, theirs)

    def test_leaves_a_missing_function_missing(self):
        patches.wrap(os, "missing", tag)
        self.assertFalse(hasattr(os, "missing"))


def dotted(node):
    return dotted(node.value) + "." + node.attr if isinstance(node, ast.Attribute) else getattr(node, "id", "")


def changes_in(source):
    """Returns what some code sets in the standard modules that it imports, and the hooks that it adds."""
    nodes, found = list(ast.walk(ast.parse(source))), set()
    modules = {alias.asname or alias.name for node in nodes if isinstance(node, ast.Import) for alias in node.names}
    modules = stdlib.hidden_by(modules) | set(filter(stdlib.is_fixed, modules))
    for node in nodes:
        called = dotted(node.func) if isinstance(node, ast.Call) else ""
        if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load):
            found.add(dotted(node))
        elif called in ("setattr", "delattr"):
            found.add("%s.%s" % (dotted(node.args[0]), getattr(node.args[1], "value", "*")))
        elif called in ("sys.addaudithook", "sys.meta_path.insert", "sys.meta_path.append"):
            found.add(called)
    return {name for name in found - SETTINGS if name.partition(".")[0] in modules}


class SourceTest(unittest.TestCase):
    def test_no_other_module_changes_the_library(self):
        for folder in CLIENT / "pytasks", CLIENT.parent / "runner":
            for path in folder.rglob("*.py"):
                if path.relative_to(folder).as_posix() not in EXEMPT:
                    self.assertEqual(changes_in(path.read_bytes()), set(), "%s must use _base/patches.py" % path)

    def test_finds_changes(self):
        source = "import os, sys; os.stat = a.b = sys.argv = 1; setattr(os.path, name, 1); sys.addaudithook(f)"
        self.assertEqual(changes_in(source), {"os.stat", "os.path.*", "sys.addaudithook"})


if __name__ == "__main__":
    unittest.main()
