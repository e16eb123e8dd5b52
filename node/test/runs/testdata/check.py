"""The tests of runs. Each starts a program, as a user would."""

import os
import signal
import subprocess
import sys
import textwrap
import time
import unittest
from urllib.parse import quote

from disks import Disks  # noqa: F401
from edits import Edits, EditsWithLibraries, RandomEdits  # noqa: F401
from support import WORK, Case, api, until


def total(calls, factor=3):
    return str(factor * sum(range(calls)))


def program(body, top=""):
    return "import os, sys, time, pytasks\n%s\nif __name__ == '__main__':\n%s" % (
        textwrap.dedent(top), textwrap.indent(textwrap.dedent(body), "    "),
    )


class Counts(Case):
    def test_calls_count_and_not_chunks(self):
        self.assertEqual(self.output("executor", 3000), total(3000))
        self.assertEqual(self.errors, "")
        run = self.assertCounts("SUCCESS", total=3000, done=3000)
        self.assertLess(api("GET", "/tasks/count?run=" + run["name"])["total"], 1000)

    def test_unsent_calls_wait(self):
        witness = self.witness()
        witness.limit = 0
        running = self.start("imap", 200)
        until(lambda: (calls := api("GET", self.path())["calls"]).get("total") == 200 and calls["running"])
        calls = api("GET", self.path())["calls"]
        self.assertEqual(calls["running"] + calls["waiting"], 200)
        witness.go_on.set()
        self.assertEqual(running.communicate()[0].strip(), total(200))

    def test_failure_names_its_call(self):
        for way in "pool_map", "imap":
            self.assertIn("bad input", self.start(way, 8, BAD=6).communicate()[1])
            self.assertEqual(self.runs()[0]["calls"]["failed"], 1)
            task, = api("GET", "/task?status=FAILURE&run=" + self.runs()[0]["name"])["items"]
            self.assertEqual(api("GET", "/task/" + task["id"])["error"]["exception"]["call"], "compute(6)")
        self.assertCounts("FAILURE", total=8, done=6, failed=1, cancelled=1)  # imap's chunk ends with the failure

    def test_block_joins_calls_and_their_tasks(self):
        self.write(program(top="""
            @pytasks.task
            def leaf(n: int) -> int:
                return n
            @pytasks.task
            def branch(n: int) -> int:
                return sum(leaf.map(range(n)))
            """, body="""
            with pytasks.run():
                branch.remote(3)
                list(branch.map([1, 2]))
            leaf.remote(1)
            """))
        self.output()
        self.assertEqual(len(self.runs()), 1)
        self.assertEqual(self.assertCounts("SUCCESS", total=3, done=3)["subtasks"]["done"], 6)

    def test_phases(self):
        (self.folder / (self.name + "_slow.py")).write_text("import time\ntime.sleep(0.4)\n")
        self.write(program(top="""
            @pytasks.task
            def work() -> list:
                began = time.monotonic()
                import %s_slow
                imported = time.monotonic()
                time.sleep(0.5)
                return [imported - began, time.monotonic() - imported]
            """ % self.name, body="future = work.submit()\nprint(*future.result(), future.id)"))
        imported, computed, id = self.output().split()
        phases = api("GET", "/task/" + id)["usage"]["phases"]
        self.assertGreaterEqual(phases["importing"], 0.4)
        self.assertGreaterEqual(phases["computing"], float(computed) * 0.95)
        self.assertLess(phases["computing"], float(computed) + float(imported))

    def test_measuring_does_not_make_workers_check_their_limits(self):
        self.write(program("print(has_resource.remote())", """
            @pytasks.task
            def has_resource() -> bool:
                return "resource" in sys.modules
            """))
        self.assertEqual(self.output(), "False")


class Cancel(Case):
    def check(self, way):
        witness = self.witness()
        witness.limit = 8
        running = self.start(way, 400)
        until(lambda: witness.count > 8 and self.runs())
        name = self.runs()[0]["name"]
        api("POST", "/runs/%s/cancel" % name)
        self.assertEqual(running.communicate(timeout=30)[1].strip(), "stopped: The run %s was cancelled." % name)
        self.assertLess(witness.count, 30)
        run = until(lambda: [run for run in self.runs() if run["name"] == name and run["status"] == "CANCELLED"])[0]
        self.assertEqual(run["calls"]["done"] + run["calls"]["cancelled"], run["calls"]["total"])
        return witness

    def test_pool(self):
        self.check("pool_map")

    def test_map_and_retry(self):
        self.check("task_map").go_on.set()
        api("POST", self.path("/retry"))
        self.assertCounts("SUCCESS", total=400, done=400)


class Resumed(Case):
    def stop_and_resume(self, way, calls, how=signal.SIGKILL, before=lambda: None):
        """Stops a program at half of its calls, while some run. Returns the standard error of the first start."""
        witness, name = self.witness(), "%s <b>ü?#%%" % self.name
        witness.limit = calls // 2
        first = self.start(way, calls, name)
        until(lambda: witness.count > witness.limit or first.poll() is not None, 120)
        first.send_signal(how)
        errors = first.communicate()[1]
        before()
        second = self.start(way, calls, name)
        until(lambda: second.poll() is not None or api("GET", "/runs/" + quote(name))["calls"].get("reused"))
        witness.go_on.set()
        out, self.errors = second.communicate(timeout=120)
        self.assertEqual(out.strip(), total(calls), self.errors)
        self.witnessed = witness.runs
        return errors

    def check(self, way, calls, how=signal.SIGKILL):
        errors = self.stop_and_resume(way, calls, how)
        self.assertEqual(self.witnessed, dict.fromkeys(range(calls), 1))
        reused = self.runs()[0]["calls"]["reused"]
        self.assertGreaterEqual(reused, calls // 2)
        self.assertEqual(self.assertCounts("SUCCESS", total=calls, done=calls, reused=reused)["starts"], 2)
        return errors


class Resume(Resumed):
    def test_killed(self):
        self.check("executor", 1000)

    def test_interrupted(self):
        self.assertIn("Start the program again", self.check("task_map", 40, signal.SIGINT))

    def test_started_twice_at_once(self):
        witness = self.witness()
        witness.limit = 4
        first = self.start("submit", 40, self.name)
        until(lambda: witness.count > 4)
        second = self.start("submit", 40, self.name)
        until(lambda: self.runs()[0]["starts"] == 2)
        witness.go_on.set()
        (out, errors), (other_out, other_errors) = first.communicate(), second.communicate()
        self.assertEqual([out.strip(), other_out.strip()], [total(40)] * 2)
        self.assertIn("another process has started the run", errors)
        self.assertRegex(other_errors, r"\Apytasks: the run \w+ reused \d+ results.*\n\Z")

    def test_only_equal_calls_are_reused(self):
        witness = self.witness()
        self.assertEqual(self.output("executor", -5, self.name), "105")
        self.assertEqual(self.output("executor", -8, self.name), "168")
        self.assertEqual(witness.count, 8, "each of several equal calls needs a result of its own")
        self.assertEqual(self.output("executor", -8, self.name, FACTOR=4), "224")
        self.write(WORK.replace("n * FACTOR  # the formula", "n + FACTOR"))
        self.assertEqual(self.output("executor", -8, self.name), "80")
        self.assertIn("reused 0 results, but not 8 more, because the global FACTOR and the function", self.errors)

    def test_chunk_is_reused_as_a_whole(self):
        self.write(program(top="""
            import functools, multiprocessing, random
            def draw(generator, n):
                return n, generator.randrange(1000)
            """, body="""
            items = [(n,) for n in range(int(sys.argv[1]), 8)]
            with multiprocessing.Pool(2) if sys.argv[2] == "local" else pytasks.Pool(run=sys.argv[2]) as pool:
                print(pool.starmap(functools.partial(draw, random.Random(1)), items, 4))
            """))
        for first in 1, 0:
            self.assertEqual(self.output(first, self.name), self.output(first, "local"))

    def test_children_get_their_own_results(self):
        self.write(program(top="""
            import multiprocessing
            @pytasks.task
            def draw() -> str:
                return os.urandom(8).hex()
            def show():
                print(draw.remote(), flush=True)
            """, body="""
            with pytasks.run(sys.argv[1]):
                for _ in range(2):
                    child = multiprocessing.get_context("fork").Process(target=show)
                    child.start()
                    child.join()
            """))
        first = self.output(self.name).split()
        self.assertEqual(len(set(first)), 2)
        self.assertEqual(self.output(self.name).split(), first)


class Waiting(Case):
    def waiting(self, body, tasks=40):
        """Starts a program whose calls do not end, and waits until the cluster has so many tasks."""
        self.seen, top = self.witness(), WORK.partition("if __name__")[0]
        self.seen.limit = 0
        self.write(program(body, top + "import itertools\nRUN = %r" % self.name))
        running = self.start()
        until(lambda: self.tasks() >= tasks or running.poll() is not None and self.fail(running.communicate()))
        return running

    def tasks(self, query=""):
        return api("GET", "/tasks/count?run=" + self.name + query)["total"]

    def goes_on(self, body, workers=None):
        running = self.waiting(body)
        running.kill()
        running.wait()
        if workers:
            until(lambda: self.seen.count >= workers)
            self.assertEqual(self.tasks("&status=STARTED"), workers)
        self.seen.go_on.set()
        until(lambda: self.tasks("&status=SUCCESS") == 40)
        self.assertEqual(self.seen.runs, dict.fromkeys(range(40), 1))


class Ahead(Waiting):
    def test_one_worker_goes_on_in_order(self):
        self.goes_on("print(sum(pytasks.Pool(1, run=RUN).imap(compute, (n for n in range(40)))))", 1)
        self.assertEqual(list(self.seen.runs), list(range(40)))
        self.assertNotIn("fetched", api("GET", self.path()))
        self.assertEqual((self.output(), self.seen.count), (total(40), 40))
        self.assertTrue(api("GET", self.path())["fetched"])


class Gone(Waiting):
    def test_a_program_that_has_not_seen_its_calls_end_has_not_succeeded(self) -> None:
        maps, paths = "for _ in range(2): pool.map(compute, range(2))", []
        for options, loop, how in [
            ("", maps, signal.SIGKILL), ("run=RUN", maps, signal.SIGKILL), ("run=RUN", maps, signal.SIGINT),
            ("", "list(pool.imap(compute, (n for n in range(3) if n < 2 or time.sleep(100))))", signal.SIGKILL),
        ]:
            self.setUp()
            running = self.waiting("""
                from pytasks._runs.run import Run
                Run.report = lambda run, report=Run.report: (report(run), print(flush=True))
                with pytasks.Pool(%s) as pool:
                    %s
                """ % (options, loop), 0)
            until(lambda: self.seen.count)
            running.stdout.readline()
            running.send_signal(how)
            running.wait(60)
            self.seen.go_on.set()
            paths.append(self.path())
        for path in paths:
            until(lambda: api("GET", path)["status"] != "RUNNING")
        self.assertEqual([api("GET", path)["status"] for path in paths], ["STOPPED"] * len(paths))

    def test_a_long_wait_for_the_next_item_is_no_stop(self) -> None:
        items = "(n for n in range(2) if not n or time.sleep(100))"
        running = self.waiting("list(pytasks.Pool(run=RUN).imap(compute, %s))" % items, 1)
        self.seen.go_on.set()
        until(lambda: self.tasks("&status=SUCCESS") == 1)
        time.sleep(35)  # more than the cluster's patience
        self.assertEqual((api("GET", self.path())["status"], running.poll()), ("RUNNING", None))


class EachWayAhead(Waiting):
    def test_map(self):
        self.goes_on("pool_map(range(40), processes=2, run=RUN)", 2)

    def test_submit_with_folder(self):
        self.goes_on("submit(range(40), max_workers=2, run=RUN, folder='.')", 2)

    def test_executor(self):
        self.goes_on("executor(range(40), run=RUN)")

    def test_task_with_folder(self):
        self.goes_on("task_map(range(40), run=RUN, folder='.')")

    def test_joblib(self):
        self.goes_on("print(sum(with_joblib(range(40), n_jobs=2, run=RUN)))", 2)
        self.assertEqual((self.output(), self.seen.count), (total(40), 40))

    def test_limit_includes_earlier_starts(self):
        self.waiting("pool_map(range(int(os.environ.get('FIRST', 5)), 45), processes=2, run=RUN)").kill()
        second = self.start(FIRST=0)
        until(lambda: self.tasks() == 45 and self.seen.count >= 2)
        self.assertEqual(self.tasks("&status=STARTED"), 2)
        self.seen.go_on.set()
        self.assertEqual(second.wait(60), 0)

    def test_ctrl_c_says_if_calls_are_unsent(self):
        for items, is_cut in ("range(40)", False), ("itertools.count()", True), ("range(9000)", True):
            self.setUp()
            running = self.waiting("with pytasks.Pool(2, run=RUN) as pool: list(pool.imap(compute, %s))" % items)
            running.send_signal(signal.SIGINT)
            self.assertEqual("others were not sent" in running.communicate()[1], is_cut)
            self.assertEqual(self.tasks("&status=REVOKED"), 0)
            api("POST", self.path("/cancel"))

    def test_leaving_the_loop(self):
        for how, revoked in (signal.SIGTERM, 38), (signal.SIGINT, 0):
            self.setUp()
            running = self.waiting("""
                import signal
                signal.signal(signal.SIGTERM, lambda *_: sys.exit())
                with pytasks.Executor(2, run=RUN) as pool:
                    list(pool.map(compute, range(40)))
                """)
            until(lambda: self.seen.count == 2)
            running.send_signal(how)
            until(lambda: self.tasks("&status=REVOKED") == revoked)
            self.seen.go_on.set()
            running.wait(60)
            until(lambda: self.tasks("&status=SUCCESS") == 40 - revoked)

    def test_error_in_the_items_of_joblib(self):
        running = self.waiting("with_joblib((n + 0 // (100 - n) for n in range(200)), n_jobs=2, run=RUN)", 1)
        self.assertIn("ZeroDivisionError", running.communicate(timeout=60)[1])

    def test_terminate(self):
        running = self.waiting("""
            import signal
            signal.signal(signal.SIGTERM, lambda *_: sys.exit())
            pool_map(range(1200), processes=2, run=RUN)
            """, 1200)
        running.terminate()
        running.wait(60)
        self.assertEqual(self.tasks("&status=REVOKED"), 1200)


class Display(Case):
    def test_terminal(self):
        witness = self.witness()
        self.write(WORK.replace("    if PORT:", "    if n == 19:\n        print('almost done')"))
        witness.limit = 0
        screen = self.on_terminal("submit", 20)
        screen.wait_for(r"^%s-\w{8} \[#{19}\.\] 19/20, 1 running" % self.name)
        screen.wait_for("^almost done$")
        witness.go_on.set()
        link, printed, last, result = screen.finish()
        self.assertIn("/#runs/" + self.runs()[0]["name"], link)
        self.assertRegex(last, r"\[#{20}\] 20/20 in ")
        self.assertEqual((printed, result), ("almost done", total(20)))

    def test_output_and_tqdm_are_left_alone(self):
        self.write(program(top="import tqdm", body="""
            with pytasks.Executor(1) as pool:
                print(len(list(tqdm.tqdm(pool.map(time.sleep, [0.5] * 3), total=3))))
            """))
        screen = self.on_terminal(piped=True)
        bar, = screen.finish()
        self.assertRegex(bar, r"^100%.* 3/3 ")
        self.assertEqual(screen.program.stdout.read(), "3\n")

    def test_threads_lose_no_output(self):
        self.write(program(top="""
            import concurrent.futures
            def say(n):
                time.sleep(0.03)
                sys.stdout.write("line %d\\n" % n)
            def work():
                with concurrent.futures.ThreadPoolExecutor(3) as threads:
                    list(threads.map(say, range(300)))
            """, body="pytasks.Executor().submit(work).result()"))
        lines = [line for line in self.on_terminal().finish() if line.startswith("line ")]
        self.assertCountEqual(lines, ["line %d" % n for n in range(300)])

    def test_says_why_nothing_moves(self):
        self.write(program("list(pytasks.Executor(gpu=64).map(abs, [1]))"))
        self.on_terminal().wait_for("waits: .*GPU")
        api("POST", self.path("/cancel"))


# The rest runs only at night.


class EachWay(Resumed, Cancel):
    test_pool = test_map_and_retry = None

    def test_resume(self):
        for way, calls, how in [
            ("executor", 10_000, signal.SIGKILL), ("task_map", 10_000, signal.SIGKILL), ("submit", 60, signal.SIGINT),
            ("pool_map", 200, signal.SIGINT), ("starmap", 60, signal.SIGKILL), ("imap", 200, signal.SIGINT),
            ("block", 60, signal.SIGINT), ("with_joblib", 60, signal.SIGKILL), ("with_joblib", 60, signal.SIGINT),
        ]:
            with self.subTest(way=way, how=how):
                self.setUp()
                Resumed.check(self, way, calls, how)

    def test_cancel(self):
        for way in "executor", "submit", "imap", "block", "with_joblib":
            with self.subTest(way=way):
                self.setUp()
                Cancel.check(self, way)

    def test_ctrl_c_in_the_body_of_a_loop(self):
        self.write(program(top="@pytasks.task\ndef rest(n: int):\n    time.sleep(n)", body="""
            for _ in rest.options(run=sys.argv[1]).map([0, 2, 2]):
                raise KeyboardInterrupt
            """))
        self.assertIn("Start the program again", self.start(self.name).communicate()[1])
        until(lambda: api("GET", self.path())["status"] != "RUNNING")
        self.assertCounts("STOPPED", total=3, done=3)

    def test_output_of_reused_calls(self):
        top = "import os\ndef say(n):\n    os.write(1, b'%d ' % n) if n % 3 else print(n)"
        self.write(program(top=top, body="""
            with pytasks.Executor(1, run=sys.argv[1]) as pool:
                list(pool.map(say, range(int(sys.argv[2]), int(sys.argv[3]))))
            """))
        for start, end in (0, 40), (0, 20), (25, 30):
            self.assertEqual(self.output(self.name, start, end).split(), [str(n) for n in range(start, end)])

    def test_failed_call_runs_again(self):
        witness = self.witness()
        for _ in range(2):
            self.assertIn("bad input", self.start("pool_map", 500, self.name, BAD=400).communicate()[1])
        self.assertEqual(witness.runs, {**dict.fromkeys(range(500), 1), 400: 2})
        self.assertCounts("FAILURE", total=500, done=499, reused=499, failed=1)
        witness.runs.clear()
        for _ in range(2):
            self.start("starmap", 20, self.name, BAD=7).communicate()
        self.assertEqual(witness.runs, {n: 1 + (5 <= n < 10) for n in range(20)}, "a chunk runs again as a whole")


class Failover(Resumed):
    def test_leader_dies_with_the_program(self):
        self.stop_and_resume("executor", 2000, before=lambda: os.kill(int(os.environ["LEADER"]), signal.SIGKILL))
        self.assertEqual(set(self.witnessed), set(range(2000)))
        self.assertCounts("SUCCESS", total=2000, done=2000, reused=self.runs()[0]["calls"]["reused"])


class Libraries(Case):
    def test_grid_search(self):
        self.write(program("""
            from sklearn import datasets, model_selection, svm
            search = model_selection.GridSearchCV(svm.SVC(), {"C": [1, 2, 3, 4]}, cv=3)
            with pytasks.joblib_backend():
                search.fit(*datasets.load_iris(return_X_y=True))
            """))
        screen = self.on_terminal()
        screen.wait_for(r" \d+/12")
        self.assertRegex(screen.finish()[-1], r" 12/12 in ")
        self.assertCounts("SUCCESS", total=12, done=12)

    def test_notebook(self):
        import nbclient
        import nbformat

        cell = "import time, pytasks\nwith pytasks.Executor(1) as p:\n    print(len(list(p.map(time.sleep, [1] * 3))))"
        notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(cell)])
        nbclient.NotebookClient(notebook, resources={"metadata": {"path": str(self.folder)}}).execute()
        shown, printed = notebook.cells[0].outputs
        self.assertRegex(shown.data["text/plain"], r"^notebook-\w{8} 3/3 in .*/#runs/notebook-")
        self.assertIn('<progress max="3" value="3">', shown.data["text/html"])
        self.assertEqual(printed.text, "3\n")

    def test_chord(self):
        app = self.folder / self.name
        app.mkdir()
        (app / "shop.py").write_text(textwrap.dedent("""
            import time, celery, pytasks.celery
            app = celery.Celery("main", broker="pytasks://", backend="pytasks://")
            @app.task(name="%(name)s.slow")
            def slow(n):
                time.sleep(n)
                return n
            @app.task(name="%(name)s.add")
            def add(numbers):
                return sum(numbers)
            """ % {"name": self.name}))
        self.write(program("""
            sys.path.insert(0, __file__[:-3])
            import celery, shop
            print(celery.chord(shop.slow.s(float(sys.argv[1])) for _ in range(12))(shop.add.s()).get())
            """))
        addr = os.environ["PYTASKS_ADDR"].split(",")[0]
        install = [os.environ["PROGRAM"], "pack", "install", "--addr", addr, str(app), "--celery", "shop:app"]
        subprocess.run(install, check=True)
        screen = self.on_terminal(1.5)
        screen.wait_for(r"^group-\w+ \[.*\] \d+/13")
        last, result = screen.finish()[-2:]
        self.assertRegex(last, " 13/13 in ")
        self.assertEqual(result, "18.0")
        self.assertCounts("SUCCESS", total=13, done=13)

        waiting = self.start(100)
        until(lambda: len(self.runs()) == 2 and self.runs()[0]["calls"].get("total") == 13)
        api("POST", self.path("/cancel"))
        self.assertRegex(waiting.communicate(timeout=60)[1].splitlines()[-1], "TaskRevokedError")


class Bottlenecks(Case):
    """The calls sleep, so that the causes do not depend on the speed of the machine."""

    def check(self, cause, body, top=""):
        self.write(program("with pytasks.Executor() as pool:\n    " + body, top))
        self.output()
        found = api("GET", self.path("/timeline?width=0"))["bottleneck"]
        self.assertEqual(found["cause"], cause, found["text"])
        print(found["text"], file=sys.stderr)

    def test_import(self):
        (self.folder / "heavy.py").write_text("import time\ntime.sleep(4)\ndef rest(n):\n    time.sleep(0.1)\n")
        self.check("importing", "list(pool.map(heavy.rest, range(24)))", "import heavy")

    def test_values(self):
        self.check("transfer", "list(pool.map(bytearray, (os.urandom(30 << 20) for _ in range(16))))")

    def test_straggler(self):
        self.check("straggler", "list(pool.map(time.sleep, [0.3] * 20 + [12] + [0.3] * 3))")

    def test_cpus(self):
        self.check("cpus", "list(pool.map(time.sleep, [1] * 80))")

    def test_chain(self):
        top = "import functools\ndef rest(_):\n    time.sleep(1)\n"
        self.check("inputs", "functools.reduce(lambda last, _: pool.submit(rest, last), range(12), 0).result()", top)


if __name__ == "__main__":
    unittest.main()
