"""Imports go in one direction, also those in functions, in stubs and under TYPE_CHECKING."""

import ast
import copy
import functools
import pathlib
import unittest

CLIENT = pathlib.Path(__file__).resolve().parent.parent
PACKAGES = {"pytasks": CLIENT / "pytasks", "_pytasks_runner": CLIENT.parent / "runner"}
# A module imports only from its own layer and from those before it. docs/architecture.md says what each is for.
LAYERS = {
    "pytasks": [
        "_version stored", "_binary", "_base", "_display", "_source", "_values _failures", "_transport", "_environment",
        "_folder", "_program", "_checks", "_engine", "_calls", "_runs", "_api _typed _tasks", "_sharing",
        "_adapter _executor celery django", "_dask _spread hydra optuna", "testing _runner", "__init__ __main__",
    ],
    "_pytasks_runner": [
        "__init__", "base", "checks", "models", "values", "adapters", "packs", "calls", "forks", "shared", "worker",
        "debug", "__main__ seeded",
    ],
}
MAX_FILES = 30  # of a folder; more hide a second subject


@functools.lru_cache(maxsize=None)
def read_imports():
    """Returns the modules of pytasks that each module imports, by name."""
    files = {
        package if path.stem == "__init__" else package + "." + path.stem: (package, path)
        for top, folder in PACKAGES.items() for path in [*folder.rglob("*.py"), *folder.rglob("*.pyi")]
        for package in [".".join((top, *path.parent.relative_to(folder).parts))]
    }
    imports = {}
    for name, (package, path) in files.items():
        imports[name] = found = set()
        for node in ast.walk(ast.parse(path.read_bytes())):
            if isinstance(node, ast.Import):
                found.update(alias.name for alias in node.names)
            elif isinstance(node, ast.ImportFrom):
                parent = package.rsplit(".", node.level - 1)[0] if node.level else ""
                module = ".".join(filter(None, [parent, node.module]))
                inner = [module + "." + alias.name for alias in node.names]
                found.update(other if other in files else module for other in inner)
        found.intersection_update(files)
    return imports


def find_cycle(imports):
    """Returns modules of which each imports the next, and the last is the first. It is empty if there are none."""
    done = set()

    def visit(name, path):
        if name in path:
            return path[path.index(name):] + [name]
        if name not in done:
            done.add(name)
            for other in sorted(imports[name]):
                cycle = visit(other, path + [name])
                if cycle:
                    return cycle
        return []

    return next(filter(None, (visit(name, []) for name in sorted(imports))), [])


def layer_of(module):
    package, folder, *_ = module.split(".") + ["__init__"]
    layer = next((number for number, names in enumerate(LAYERS[package]) if folder in names.split()), None)
    assert layer is not None, "add %s to LAYERS" % module
    return list(LAYERS).index(package), layer


def upward(imports):
    return sorted((name, other) for name in imports for other in imports[name] if layer_of(other) > layer_of(name))


class ImportsTest(unittest.TestCase):
    def test_layers(self):
        self.assertEqual(upward(read_imports()), [])

    def test_finds_an_import_from_a_higher_layer(self):
        imports = {"pytasks._base.text": {"pytasks._api.map"}, "pytasks._api.map": {"pytasks._base.text"}}
        self.assertEqual(upward(imports), [("pytasks._base.text", "pytasks._api.map")])

    def test_folders_are_small(self):
        folders = [path.parent for top in (*PACKAGES.values(), CLIENT / "tests") for path in top.rglob("*.py")]
        self.assertEqual({folder for folder in folders if folders.count(folder) > MAX_FILES}, set())

    def test_no_cycles(self):
        self.assertEqual(find_cycle(read_imports()), [])

    def test_client_does_not_import_the_runner(self):
        """Only pytasks.testing does, by the name pytasks._runner, and nothing imports that package."""
        imports = read_imports()
        testers = [name for name in imports if any(other.startswith("pytasks.testing") for other in imports[name])]
        self.assertEqual([name for name in testers if not name.startswith("pytasks.testing")], [])
        users = {name.partition(".")[0] for name in imports if any("_runner" in other for other in imports[name])}
        self.assertEqual(users, {"_pytasks_runner"})

    def test_finds_a_cycle_through_a_function(self):
        imports = copy.deepcopy(read_imports())
        imports["pytasks._transport.transfer"].add("pytasks._transport.nodes")  # nodes imports it in a method
        self.assertIn("pytasks._transport.transfer", find_cycle(imports))


if __name__ == "__main__":
    unittest.main()
