"""What the cluster stores names no private module, and what release 0.3.0 has stored still loads."""

import base64
import inspect
import pickle
import pickletools
import subprocess
import sys
import unittest
from unittest import mock

import pytasks
from pytasks import stored
from pytasks._executor import capacity
from pytasks._executor.envelope import Answer, inputs_in, seal, unseal
from pytasks._program import pickling
from pytasks._program.extraction import task_statement

# pickle.dumps(pytasks.TaskFailed({"id": "a", "reason": "timeout"}), 0) in release 0.3.0, without its memo
OLD_FAILURE = b"cpytasks._failures\nfailure_of\n((dVid\nVa\nsVreason\nVtimeout\nsV\ntR."


def modules_in(*pickles):
    texts = {text for data in pickles for _, text, _ in pickletools.genops(data) if isinstance(text, str)}
    return {text for text in texts if text.startswith("pytasks")}


def everything():
    """Returns the values of the table. Only file_at does not load as itself."""
    return [stored.find(name) for name in stored.HOMES if name != "file_at"]


def in_new_process(code):
    subprocess.run([sys.executable, "-c", code], check=True)


class NamesTest(unittest.TestCase):
    def test_every_name_resolves(self):
        self.assertEqual(len(stored.HOMES), sum(len(names.split()) for _, names in stored.NAMES.values()))
        for name in stored.HOMES:
            self.assertEqual(stored.name_of(stored.find(name)), name)

    def test_both_formats(self):
        old = {old for old, _ in stored.HOMES.values()}
        failed, file = pytasks.TaskFailed({"id": "a"}), pytasks.File(__file__)
        for format, want in (stored.STABLE, {"pytasks.stored"}), (stored.OLD, old), (stored.STABLE, {"pytasks.stored"}):
            with self.subTest(format=format):
                parcel = pickling.dump([everything(), failed, file], format=format).parcel(b"".join)
                self.assertEqual(modules_in(*parcel.segments), want)
                envelope = seal(Answer([parcel], 0.0, [], {}), format, pytasks.File, b"".join)
                self.assertLessEqual(modules_in(base64.b64decode(envelope["pickle"])), want)
                values = pickling.load(unseal(envelope).values[0], is_worker=False)
                self.assertEqual((values[0], values[1].id, values[2]), (everything(), "a", file))

    def test_old_names_load_without_their_modules(self):
        in_new_process("""if True:
            from pytasks import stored
            from pytasks._program.pickling import Parcel, load
            for name, (old, _) in stored.HOMES.items():
                data = b"(c%s\\n%s\\nl." % (old.encode(), name.encode())
                assert load(Parcel([data], [], [], {}), True) == [stored.find(name)] or name == "file_at", name
        """)

    def test_pickle_of_a_failure(self):
        in_new_process("import pickle; assert pickle.loads(%r).reason == 'timeout'" % OLD_FAILURE)
        in_new_process("""if True:
            import pickle, pytasks
            data = pickle.dumps(pytasks.TaskFailed({"id": "a"}))
            assert b"pytasks._" not in data and pickle.loads(data).id == "a", data
        """)
        self.assertEqual(pickle.loads(OLD_FAILURE).id, "a")

    def test_inputs(self):
        def parcel_of(*values):
            return pickling.dump(values).parcel(b"".join)

        answers = [Answer([value], 0.0, [], {}) for value in (7, parcel_of([1]))]
        request = {"inputs": [seal(answer, stored.STABLE, pytasks.File, b"".join) for answer in answers]}
        call = parcel_of(pickling.Input(1), {"key": [pickling.Input(0), pickling.Input(1)]})
        self.assertEqual(modules_in(*call.segments), {"pytasks.stored"})
        values = pickling.load(call, True, inputs=inputs_in(request, lambda parcel: pickling.load(parcel, True)))
        self.assertEqual(values, [[1], {"key": [7, [1]]}])
        self.assertIs(values[0], values[1]["key"][1])
        self.assertRaisesRegex(pickling.Incompatible, "only be in the arguments", pickling.load, call, True)

    def test_format_follows_the_level(self):
        down = pytasks.ClusterError("down")
        for answer, want in ('{"level": 4}', stored.STABLE), ('{"level": 3}', stored.OLD), (down, stored.OLD):
            nodes = mock.Mock(**{"read.side_effect": [answer]})
            self.assertEqual([capacity.format_of(nodes), capacity.format_of(nodes)], [want, want])


class NotebookTest(unittest.TestCase):
    OPTIONS = dict(
        timeout="1m30s", max_attempts=4, protected=True, name="other", secrets=["KEY"], cpu="500m", memory="1GB", gpu=1,
        where={"zone": "eu"}, retry_on=[OSError, "crash", __import__("zlib").error], expires=0.001, deadline="300d",
        schedule={"cron": "0 3 * * *"}, cache="7d", version=2, exact=False, priority=0, limit={"key": "a"},
        release="latest", on_abort="notebook.main.clean", lost_after="5m", concurrency=3, keep_workers=True,
    )

    def define(self, statement, **variables):
        scope = {"__name__": "cells", **variables}
        exec("def f():\n    pass\n" + statement, scope)
        task = scope["f"].submit.__self__
        return task.name, task.spec()

    def test_script_makes_the_same_task(self):
        self.assertEqual({*self.OPTIONS, "fn", "unknown"}, set(inspect.signature(pytasks.task).parameters))
        for options in self.OPTIONS, {}, {"cache": True, "retry_on": []}:
            want = self.define("task(f, **options)", task=pytasks.task, options=options)
            statement = task_statement("f", *want)
            self.assertNotIn("pytasks._", statement)
            self.assertEqual(self.define(statement), want)

    def test_old_script(self):
        statement = """__import__("pytasks._program.state", fromlist=["_"]).make_task(f, *('g', {'timeout': 5}))"""
        self.assertEqual(self.define(statement), ("g", {"timeout": 5}))


if __name__ == "__main__":
    unittest.main()
