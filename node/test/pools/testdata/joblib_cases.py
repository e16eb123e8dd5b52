"""Tests of pytasks.joblib_backend that joblib's own do not cover."""

import faulthandler
import math
import operator
import os
import socket
import tempfile
import time
import types
import unittest
import warnings
import weakref

import joblib
import numpy
import pytasks
import sklearn
from joblib import Parallel, delayed
from joblib.externals.loky.process_executor import TerminatedWorkerError
from sklearn.datasets import load_iris
from sklearn.decomposition import LatentDirichletAllocation
from sklearn.ensemble import BaggingClassifier, RandomForestClassifier
from sklearn.exceptions import ConvergenceWarning
from sklearn.linear_model import LogisticRegression
from sklearn.model_selection import GridSearchCV, cross_val_score

import constants

FACTOR = 1
collected = []


class Mine(UserWarning):
    pass


def node(_=None):
    return pytasks.current().node


def scaled(x):
    return FACTOR * x


def collect(x):
    collected.append(x)


def fill(out, index):
    out[index] = index


def complain():
    warnings.warn("look out", Mine)


def draw(seed=None):
    if seed is not None:
        numpy.random.seed(seed)
    return numpy.random.rand()


def settings():
    return sklearn.get_config()["assume_finite"], numpy.geterr()["divide"]


def nested():
    return [type(Parallel(n_jobs=2)._backend).__name__, *Parallel(n_jobs=2)(delayed(abs)(x) for x in (-1, -2))]


def report(family, address):
    with socket.socket(family) as sock:
        try:
            sock.connect(address)
        except OSError:
            pass


class Counted:
    pickled = 0

    def __init__(self):
        self.words = [str(n) for n in range(200_000)]

    def __getstate__(self):
        Counted.pickled += 1
        return vars(self)

    def word(self, n):
        return self.words[n]


def tasks(tag):
    return [task.info() for task in pytasks.cluster.tasks(tag=tag)]


class Backend(unittest.TestCase):
    def setUp(self):
        self.addCleanup(pytasks.joblib_backend().unregister)

    def test_where_calls_run(self):
        for options, is_remote in [
            ({}, True), ({"n_jobs": -1}, True), ({"n_jobs": -9}, True), ({"n_jobs": 3}, True),
            ({"prefer": "threads"}, True), ({"n_jobs": 1}, False), ({"n_jobs": 2, "require": "sharedmem"}, False),
            ({"n_jobs": 2, "backend": "threading"}, False),
        ]:
            self.assertEqual(Parallel(**options)([delayed(node)()]) != [""], is_remote, options)
        self.assertEqual((joblib.effective_n_jobs(None), joblib.effective_n_jobs(-1)), (2, 2))

    def test_bad_arguments(self):
        self.assertRaises(TypeError, pytasks.joblib_backend, cpus=1)
        self.assertRaises(ValueError, pytasks.joblib_backend, 0)

    def test_scikit_learn_gives_the_local_results(self):
        def run():
            X, y = load_iris(return_X_y=True)
            forest = RandomForestClassifier(8, random_state=1)
            search = GridSearchCV(forest, {"max_depth": [1, 3]}, cv=2, n_jobs=-1)
            return cross_val_score(search, X, y, cv=2).tolist(), forest.fit(X, y).feature_importances_.tolist()

        with joblib.parallel_backend("sequential"):
            want = run()
        self.assertEqual(run(), want)

    def test_values_that_need_cloudpickle(self):
        calls = [
            delayed(getattr)(math, "pi"), delayed(getattr)(constants, "ANSWER"), delayed(list)({"a": 1}.keys()),
            delayed(dict)(types.MappingProxyType({"a": 1})), delayed(__import__)("math"), delayed(dict.keys)({"b": 2}),
        ]
        for call, want in zip(calls, [math.pi, 42, ["a"], {"a": 1}, math, {"b"}]):
            self.assertEqual(Parallel()([call]), [want])

    def test_shared_value_is_not_pickled_for_each_call(self):
        counted, loop = Counted(), Parallel(batch_size=1)
        for call in (lambda n: delayed(Counted.word)(counted, n)), (lambda n: delayed(counted.word)(n)):
            counted.words[0] += "!"
            Counted.pickled = 0
            with warnings.catch_warnings():
                warnings.simplefilter("error", RuntimeWarning)
                self.assertEqual(loop(map(call, range(20))), counted.words[:20])
            self.assertLessEqual(Counted.pickled, 4)

    def test_change_during_a_loop(self):
        def calls(value):
            for n in range(20):
                value[0] = n
                yield delayed(operator.getitem)(value, 0)

        for value in Counted().words, numpy.zeros(200_000):
            with self.assertWarnsRegex(RuntimeWarning, "has changed during the loop"):
                Parallel(batch_size=1)(calls(value))
        self.assertEqual(Parallel(batch_size=1)(calls([0] * 10_000))[-1], 19)

    def test_values_of_earlier_calls_are_released(self):
        alive, most = weakref.WeakValueDictionary(), []

        def calls():
            for n in range(30):
                array = alive[n] = numpy.full(200_000, n)
                most.append(len(alive))
                yield from [delayed(numpy.max)(array)] * 3

        self.assertEqual(Parallel(2, batch_size=1)(calls()), [n // 3 for n in range(90)])
        self.assertLess(max(most), 8)

    def test_random_work_is_divided_as_without_the_block(self):
        counts = numpy.random.RandomState(0).poisson(2, (40, 6))
        model = LatentDirichletAllocation(n_components=2, random_state=0, max_iter=2)
        with joblib.parallel_backend("sequential", n_jobs=1):
            want = model.fit_transform(counts).tolist()
        self.assertEqual(model.fit_transform(counts).tolist(), want)
        with pytasks.joblib_backend(tags=["bagging"]):
            BaggingClassifier(random_state=0).fit(*load_iris(return_X_y=True))
        self.assertEqual(len(tasks("bagging")), 2)

    def test_shared_generator_is_reported(self):
        generator, draw = numpy.random.RandomState(0), delayed(numpy.random.RandomState.rand)
        with self.assertWarnsRegex(RuntimeWarning, "the same random generator"):
            Parallel()(draw(generator) for _ in range(3))
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            Parallel()(draw(numpy.random.RandomState(seed)) for seed in range(3))
            cross_val_score(RandomForestClassifier(2, random_state=generator), *load_iris(return_X_y=True), cv=2)

    def test_unreachable_socket_is_reported(self):
        """The sockets do not listen, so that calls cannot reach them although they run on this machine."""
        with tempfile.TemporaryDirectory() as folder:
            for family, address in (socket.AF_UNIX, folder + "/socket"), (socket.AF_INET, ("127.0.0.1", 0)):
                with socket.socket(family) as sock:
                    sock.bind(address)
                    with self.assertWarnsRegex(RuntimeWarning, "report could not connect to"):
                        Parallel()([delayed(report)(family, sock.getsockname())])
            with warnings.catch_warnings():
                warnings.simplefilter("error", RuntimeWarning)
                Parallel()([delayed(report)(socket.AF_UNIX, folder + "/none")])

    def test_nested_loops_stay_in_their_worker(self):
        self.assertEqual(Parallel()([delayed(nested)()]), [["ThreadingBackend", 1, 2]])

    def test_each_loop_sees_current_variables(self):
        global FACTOR
        with Parallel() as parallel:
            for FACTOR in 2, 3, 1:
                self.assertEqual(parallel(delayed(scaled)(x) for x in (1, 2)), [FACTOR, 2 * FACTOR])

    def test_loop_in_the_iterator_of_another(self):
        inner = (Parallel()([delayed(abs)(-x)])[0] for x in range(3))
        self.assertEqual(Parallel()(delayed(str)(x) for x in inner), ["0", "1", "2"])

    def test_settings_reach_all_batches(self):
        with sklearn.config_context(assume_finite=True), numpy.errstate(divide="raise"):
            self.assertEqual(set(Parallel()(delayed(settings)() for _ in range(20))), {(True, "raise")})
        self.assertEqual(set(Parallel()(delayed(settings)() for _ in range(4))), {(False, "warn")})

    def test_warnings(self):
        with self.assertWarnsRegex(Mine, "look out"):
            Parallel()([delayed(complain)()])
        data = load_iris(return_X_y=True)
        with self.assertWarns(ConvergenceWarning):
            cross_val_score(LogisticRegression(max_iter=1), *data, cv=2)
        with warnings.catch_warnings(), self.assertRaises(ConvergenceWarning):
            warnings.simplefilter("error", ConvergenceWarning)
            cross_val_score(LogisticRegression(max_iter=1), *data, cv=2, error_score="raise")
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("ignore", Mine)
            Parallel()([delayed(complain)()])
        self.assertEqual(caught, [])

    def test_lost_changes_are_reported(self):
        out = numpy.zeros(4)
        for call in lambda x: delayed(fill)(out, x), delayed(collect), delayed(lambda x: fill(out, x)):
            with self.assertWarnsRegex(RuntimeWarning, "changes are lost"):
                Parallel(prefer="threads")(map(call, range(4)))
        Parallel(require="sharedmem")(delayed(fill)(out, x) for x in range(4))
        self.assertEqual(out.tolist(), [0, 1, 2, 3])
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            Parallel()(delayed(time.sleep)(0) for _ in range(4))

    def test_lost_seed_is_reported(self):
        with warnings.catch_warnings():
            warnings.simplefilter("error", RuntimeWarning)
            self.assertEqual(len(set(Parallel()(delayed(draw)() for _ in range(8)))), 8)
            numpy.random.seed(1)
            self.assertEqual(Parallel()(map(delayed(draw), range(4))), list(map(draw, range(4))))
        with self.assertWarnsRegex(RuntimeWarning, "draw drew from the global generator"):
            Parallel()([delayed(draw)()])

    def test_writable_memmap_is_refused(self):
        with tempfile.NamedTemporaryFile() as file:
            out = numpy.memmap(file.name, "float64", "w+", shape=4)
            out[:] = 2
            for call in (
                delayed(fill)(out, 1), delayed(len)({"deep": [out[1:]]}), delayed(fill)(numpy.asarray(out)[1:], 1),
                delayed(lambda: fill(out, 1))(),
            ):
                self.assertRaisesRegex(Exception, "writable memmap " + file.name, Parallel(), [call])
            for mode in "rc":
                self.assertEqual(Parallel()([delayed(sum)(numpy.memmap(file.name, "float64", mode))]), [8])

    def test_shared_array_travels_once(self):
        data = numpy.arange(200_000.0)
        with pytasks.joblib_backend(tags=["shared"]):
            self.assertEqual(Parallel(batch_size=2)(delayed(numpy.take)(data, x) for x in range(12)), list(range(12)))
        sent = tasks("shared")
        self.assertEqual({task["type"].rpartition(".")[2] for task in sent}, {"take"})
        files = [file for task in sent for file in task["args"]["data"]["files"]]
        self.assertEqual((len(sent), len(files), len(set(map(repr, files)))), (6, 6, 1))

    def test_short_calls_share_tasks(self):
        with pytasks.joblib_backend(tags=["short"]):
            self.assertEqual(Parallel()(delayed(abs)(-x) for x in range(5000)), list(range(5000)))
        self.assertLess(len(tasks("short")), 500)

    def test_error_of_the_iterator(self):
        self.assertRaises(ZeroDivisionError, Parallel(), (delayed(abs)(1 / (x - 30)) for x in range(40)))

    def test_crash(self):
        self.assertRaises(TerminatedWorkerError, Parallel(), [delayed(os._exit)(1)])

    def test_error_stops_the_other_calls(self):
        with pytasks.joblib_backend(tags=["aborted"]):
            self.assertRaises(TypeError, Parallel(), (delayed(time.sleep)(x) for x in ["a", *[600] * 20]))
        while {task["status"] for task in tasks("aborted")} != {"FAILURE", "REVOKED"}:
            time.sleep(0.05)


if __name__ == "__main__":
    faulthandler.dump_traceback_later(240, exit=True)
    unittest.main()
