"""Python imports this at its start, because `pytasks spread` puts its folder on the path.

It imports pytasks only at the first pool: until then, that would cost time, and the program's folder is not yet on the
path, so the package could not protect itself from modules that hide those of the library. Python 3.5 may run this."""

import os
import sys

HERE = os.path.dirname(os.path.abspath(__file__))
PACKAGE = os.path.dirname(os.path.dirname(HERE))
REPORT = "_PYTASKS_SPREAD_REPORT"
HOOKS = (  # a module, a method in it, and the module and the function of this package that get its calls
    ("multiprocessing.pool", "Pool.__init__", "pools", "start_pool"),
    ("multiprocess.pool", "Pool.__init__", "pools", "start_pool"),
    ("concurrent.futures.process", "ProcessPoolExecutor.__init__", "pools", "start_executor"),
    ("joblib._parallel_backends", "LokyBackend.configure", "loops", "configure"),
    ("joblib._parallel_backends", "MultiprocessingBackend.configure", "loops", "configure"),
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class ClientFinder:
    """Finds the client of the command line, whether or not the environment has one."""

    def find_spec(self, name: str, path: "Any" = None, target: "Any" = None) -> "Any":
        return PathFinder.find_spec(name, [os.path.dirname(PACKAGE)]) if name == "pytasks" else None


def hook_for(module: str, function: str) -> "Any":
    def hook(original: "Any", self: "Any", *args: "Any", **kwargs: "Any") -> "Any":
        if any(cls.__name__ == "ThreadPool" for cls in type(self).__mro__):
            return original(self, *args, **kwargs)
        return getattr(__import__("pytasks._spread." + module, fromlist=["_"]), function)(original, self, args, kwargs)

    return hook


def print_report(process: int) -> None:
    if os.getpid() == process:
        __import__("pytasks._spread.settings", fromlist=["_"]).print_report()


def install() -> None:
    loader = SourceFileLoader("_pytasks_patches", os.path.join(PACKAGE, "_base", "patches.py"))
    patches: "Any" = type(sys)(loader.name)
    loader.exec_module(patches)
    patches.add_finder(ClientFinder(), before=sys.meta_path[0])
    for library, method, module, function in HOOKS:
        patches.wrap_on_import(library, method, hook_for(module, function))
    if REPORT not in os.environ:  # no command line waits for a submitted program
        import atexit

        os.environ[REPORT] = os.path.join(os.environ.get("TMPDIR", "/tmp"), "pytasks-spread-" + os.urandom(8).hex())
        atexit.register(print_report, os.getpid())


if sys.version_info >= (3, 8) and "_PYTASKS_SPREAD" in os.environ:
    from importlib.machinery import PathFinder, SourceFileLoader

    install()

# The Python may have a module of this name itself.
sys.path[:] = [path for path in sys.path if os.path.abspath(path) != HERE]
own = sys.modules.pop(__name__)
try:
    __import__(__name__)
except ImportError as err:
    sys.modules[__name__] = own
    if err.name != __name__:
        raise
