"""The tests that folders_linux_test.go runs."""

import contextlib
import errno
import os
import pathlib
import random
import shutil
import signal
import sqlite3
import subprocess
import unittest

from support import DATA_DIRS, PATIENCE, SEEDS, Case, ask, shelf_files, spoiled_files

# Maps the first byte of a file as a C library does. The module mmap would keep a descriptor.
MAPPED = """
            import ctypes, mmap

            def mapped(path, mode):
                call, rights = ctypes.CDLL(None).mmap, mmap.PROT_READ | mmap.PROT_WRITE * ("+" in mode)
                call.argtypes, call.restype = [ctypes.c_long] * 6, ctypes.c_void_p
                with open(path, mode) as file:
                    return ctypes.c_char.from_address(call(0, 1, rights, mmap.MAP_SHARED, file.fileno(), 0))
"""


SIGNALS = """
import ctypes, os, signal, threading

def use_files(name, errors):
    for _ in range(100):
        for call in os.mkdir, os.stat, os.rmdir, os.mknod, os.lstat, os.unlink:
            try:
                call(name)
            except OSError as error:
                errors.append(error.errno)

def under_signals():
    "Returns the errors of threads and a fork, the blocked signals, and the waits that a signal has ended."
    errors, began = [], threading.Event()
    threads = [threading.Thread(target=lambda name=name: began.wait() and use_files(name, errors)) for name in "ab"]
    threads[0].start()
    signal.signal(signal.SIGALRM, lambda *_: None)
    threads[1].start()
    fork = os.fork()
    signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
    if fork == 0:
        use_files("fork", errors)
        os._exit(bool(errors))
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])  # so the other threads get it
    began.set()
    for thread in threads:
        thread.join()
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
    use_files("main", errors)
    libc, (empty, _) = ctypes.CDLL(None), os.pipe()  # Python itself would wait again
    os.mkfifo("pipe")
    waits = {"read": libc.read(empty, ctypes.create_string_buffer(1), 1), "open": libc.open(b"pipe", os.O_WRONLY)}
    signal.setitimer(signal.ITIMER_REAL, 0)
    os.unlink("pipe")
    failed = ["fork"] if os.waitpid(fork, 0)[1] else []
    return (errors, failed, signal.pthread_sigmask(signal.SIG_BLOCK, []), *(name for name in waits if waits[name] < 0))
"""

DEBUGGER = """
import ctypes, os, signal
TRACEME, SEIZE = 0, 0x4206
ptrace = ctypes.CDLL(None).ptrace
signal.signal(signal.SIGUSR1, print)

def fork(work):
    return os.fork() or os._exit(work())

child = fork(lambda: os.kill(os.getpid(), signal.SIGSTOP) or 7)
if os.WIFSTOPPED(os.waitpid(child, os.WUNTRACED)[1]):
    os.kill(child, signal.SIGCONT)
    print("stopped", os.WEXITSTATUS(os.waitpid(child, 0)[1]))
print("traces itself", os.waitpid(fork(lambda: ptrace(TRACEME, 0, None, None)), 0)[1])
child = fork(signal.pause)
print("is attached to", ptrace(SEIZE, child, None, None))
os.kill(child, signal.SIGKILL)
"""


class Random(Case):
    def test_same_as_a_local_pool(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                want = self.local(seed)
                self.assertSame(self.output("program.py", "cluster", seed) + self.outcome(), want)
                self.assertRegex(self.errors, r"\A(pytasks: sending .*\n)*\Z")
                self.assertEqual(spoiled_files(), [])

    def test_the_machine_is_what_its_name_says(self):
        self.write({"input": "text"})
        got = self.story("""
            def look():
                return "/folders/" in os.getcwd(), os.stat("input").st_nlink == 1
        """, "print(*pool.submit(look).result())")
        self.assertEqual(got, ["%s %s" % ("translated" in os.environ["MACHINE"], "blind" in os.environ["MACHINE"])])


class Attempts(Case):
    def test_only_the_last_attempt_brings_files(self):
        self.write({"log": "start\n", "input": "text"})
        got = self.story("""
            @pytasks.task(max_attempts=3)
            def flaky(how):
                attempt, found = meet(how), read("input") + " " + str(len(list(Path().glob(how + "-*"))))
                append("log", "%s %d\\n" % (how, attempt))
                write("%s-%d" % (how, attempt), found)
                if attempt < 3:
                    os.remove("input")
                    os._exit(1) if how == "crash" else 1 / 0
                if how == "fail":
                    raise KeyError(how)
        """, """
            for how in "raise", "crash", "fail":
                print(type(flaky.options(folder=".", retry={"initial": "1ms"}).submit(how).exception()).__name__)
        """)
        self.assertEqual(got, ["NoneType", "NoneType", "KeyError"])
        self.assertEqual(self.files(), {
            "log": "start\nraise 3\ncrash 3\nfail 3\n", "input": "text",
            "raise-3": "text 0", "crash-3": "text 0", "fail-3": "text 0",
        })

    def test_a_call_that_crashes_or_times_out_leaves_nothing(self):
        self.write({"input": "text"})
        got = self.story("""
            @pytasks.task(max_attempts=1)
            def spoil(how):
                if how == "look":
                    return read("input"), os.path.exists("half")
                write("half", "half")
                append("input", " and more")
                os.kill(os.getpid(), signal.SIGKILL) if how == "crash" else signal.pause()
        """, """
            for how, options in ("crash", {}), ("hang", {"timeout": 1}):
                print(spoil.options(folder=".", **options).submit(how).exception() is not None)
                print(*spoil.options(folder=".").submit("look").result())
        """)
        self.assertEqual(got, ["True", "text False"] * 2)
        self.assertEqual(self.files(), {"input": "text"})


class Oddities(Case):
    def test_files_that_workers_keep_open(self):
        """The results arrive while further calls are sent, so each worker has many versions."""
        self.write({".pytasksignore": "ignored.log\n"})
        self.story("""
            import logging

            log = logging.getLogger("story")
            log.addHandler(logging.FileHandler("sent.log"))
            log.addHandler(logging.FileHandler("ignored.log"))

            def note(n):
                log.warning("%d", n)
                if not hasattr(sys, "own"):
                    sys.own = open("own-" + os.urandom(4).hex(), "w")
                print(n, file=sys.own, flush=True)
        """, """
            futures = []
            for n in range(40):
                futures.append(pool.submit(note, n))
                futures[max(0, n - 5)].result()
                if n % 7 == 0:
                    log.warning("%d", 100 + n)
        """)
        files = self.files()
        files["own"] = "".join(files.pop(name) for name in list(files) if name.startswith("own-"))
        del files[".pytasksignore"]
        self.assertEqual({name: sorted(map(int, text.split())) for name, text in files.items()}, {
            "own": [*range(40)], **dict.fromkeys(("sent.log", "ignored.log"), [*range(40), *range(100, 140, 7)]),
        }, self.errors)

    def test_readers_that_workers_keep_open(self):
        """A worker stays as long as it reads the current file."""
        self.write({"opened": "0", "mapped": "0", "other": "0"})
        got = self.story(MAPPED + """
            def look():
                if not hasattr(sys, "readers"):
                    sys.readers = os.open("opened", os.O_RDONLY), mapped("mapped", "rb")
                return (os.pread(sys.readers[0], 1, 0) + sys.readers[1].value).decode(), os.getpid()
        """, """
            before = pool.submit(look).result()[1]
            for name in "other", "opened", "mapped", "other":
                write(name, "1")
                text, worker = pool.submit(look).result()
                print(text, name != "other" or worker == before)
                before = worker
        """)
        self.assertEqual((got, self.errors), (["00 True", "10 True", "11 True", "11 True"], ""))

    def test_memory_that_a_worker_keeps_mapped(self):
        self.write({"mapped": "0"})
        got = self.story(MAPPED + """
            def store(value):
                if not hasattr(sys, "byte"):
                    sys.byte = mapped("mapped", "r+b")
                sys.byte.value = value
        """, """
            for value in b"1", b"2", b"3":
                pool.submit(store, value).result()
                print(read("mapped"))
        """)
        self.assertEqual((got, spoiled_files()), (["1", "2", "3"], []))

    def test_memory_that_the_program_keeps_mapped(self):
        """Only the first write to a page changes the time of its file."""
        for self.disk in None, "/dev/shm":
            self.setUp()
            self.write({"small": "0", "large": "0" * (5 << 20)})
            got = self.story(MAPPED, """
                small, large = mapped("small", "r+b"), mapped("large", "r+b")
                for value in b"1", b"2", b"3":
                    small.value = large.value = value
                    print(pool.submit(subprocess.getoutput, "head -qc1 small large").result())
            """)
            self.assertEqual(got, ["11", "22", "33"], self.disk)

    def test_a_reader_that_misses_a_write_of_its_call(self):
        names = "appended", "by-child", "rewritten", "updated", "advised"
        self.write(dict.fromkeys(names, "a"))
        got = self.story("""
            def work():
                with open("rewritten") as file:
                    write("rewritten", file.read() + "b")
                with open("updated") as file:
                    text = file.read()
                    with open("updated", "r+") as again:
                        again.write(text + "b")
                readers = open("appended"), open("by-child"), open("advised", "r+")
                append("appended", "b")
                append("advised", "b")
                subprocess.run("printf ab > by-child", shell=True)
                return [file.name for file in readers if file.read() != "ab"]
        """, "print(*pool.submit(work).result(), sep=', ')")
        missed = "" if "blind" in os.environ["MACHINE"] else "appended, by-child"
        self.assertEqual((got, self.files()), ([missed], dict.fromkeys(names, "ab")))
        self.assertRegex(self.errors, r"\A%s\Z" % (missed and "pytasks: a call has written %s while .*\n" % missed))

    def test_signals_interrupt_only_what_they_do_at_home(self):
        self.write({"jobs.sh": "for n in $(seq 300); do true & [ -f jobs.sh ] || echo missing; done 2>&1"})
        self.write({"signals.py": SIGNALS})
        got = self.story("""
            def in_worker():
                import signals
                return signals.under_signals()
        """, """
            with pytasks.Executor(1, folder=".", run=os.urandom(8).hex()) as named:
                print(repr(named.submit(subprocess.getoutput, "sh jobs.sh").result()))
                for each in pool, named:
                    child = ["python3", "-c", "import signals; print(*signals.under_signals())"]
                    print(each.submit(subprocess.check_output, child, text=True).result(), end="")
                    print(*each.submit(in_worker).result())
        """)
        self.assertEqual(got, ["''"] + ["[] [] set() read open"] * 4)

    def test_a_process_with_a_handler_can_be_stopped_and_debugged(self):
        self.write({"debug.py": DEBUGGER})
        got = self.story("", """
            print(pool.submit(subprocess.check_output, ["python3", "debug.py"], text=True).result(), end="")
        """)
        self.assertEqual(got, ["stopped 7", "traces itself 0", "is attached to 0"])

    def test_an_open_that_fails_empties_nothing(self):
        self.write({"kept": "text"})
        got = self.story("", """
            print(type(pool.submit(open, "kept/", "w").exception()).__name__, pool.submit(read, "kept").result())
        """)
        self.assertEqual((got, self.files()), (["IsADirectoryError text"], {"kept": "text"}))

    def test_writes_through_unusual_paths(self):
        for path in "/proc/self/cwd/file", "./" * 2040 + "file":
            self.write({"file": "old"})
            self.story("", "pool.submit(write, sys.argv[1], 'new').result()", path)
            self.assertEqual((self.files(), spoiled_files()), ({"file": "new"}, []), path[:20])

    def test_what_a_call_locks(self):
        got = self.story("""
            def lock():
                os.makedirs("locked/closed")
                write("locked/closed/file", "call")
                for path, mode in ("locked/closed/file", 0), ("locked/closed", 0), ("locked", 0o500):
                    os.chmod(path, mode)
        """, """
            with pytasks.Executor(1, folder=".") as single:
                single.submit(lock).result()
                write("locked/new", "program")
                print(*single.map(read, ["locked/new", "locked/closed/file"]))
        """)
        self.assertEqual(got, ["program call"])

    def test_folders_that_trade_names(self):
        self.write({"a/file": "a", "b/file": "b"})
        for name in "ab":
            os.utime(self.folder / name / "file", (1, 1))
        self.story("", "pool.submit(os.system, 'mv a c; mv b a; mv c b').result()")
        self.assertEqual(self.files(), {"a/file": "b", "b/file": "a"})

    def test_a_call_sees_the_work_of_its_inputs(self):
        got = self.story("""
            def first():
                append("log", "call\\n")
                os.symlink("log", "link")

            def second(_):
                return read("link").split()
        """, """
            pool.submit(int).result()
            write("log", "program\\n")
            os.utime("log", (time.time() + 0.01,) * 2)  # too new for the index to trust
            print(*pool.submit(second, pool.submit(first)).result())
        """)
        self.assertEqual(got, ["program call"])


class Safety(Case):
    def test_one_run_does_not_see_the_writes_of_another(self):
        self.write({name: "text" for name in ("written", "appended", "mapped", "cut", "linked", "mode", "time")})
        self.story("""
            import mmap

            def spoil():
                subprocess.run("echo x 1<> written; echo x >> appended; ln linked other; echo x > other", shell=True)
                with open("mapped", "r+b") as file:
                    mmap.mmap(file.fileno(), 0)[0] = 0
                os.truncate("cut", 1)
                os.chmod("mode", 0o700)
                os.utime("time", (1, 1))
                os._exit(1)
        """, "assert pool.submit(spoil).exception()")
        got = self.story("", "print(*pool.map(read, sorted(set(os.listdir()) - {'story.py'})))")
        self.assertEqual((got, spoiled_files()), ([" ".join(["text"] * 7)], []))

    def test_conflicts_keep_both_versions(self):
        self.write({name: "old" for name in ("edited", "deleted", "removed", "log", "gone/old")})
        self.witness.actions["edit"] = lambda: (
            self.write({"edited": "user", "deleted": "user", "new": "user", "gone/new": "user", "kind/file": "user"}),
            (self.folder / "removed").unlink(), (self.folder / "log").unlink(), self.write({"log/file": "user"}),
        )
        got = self.story("""
            import shutil

            def change():
                for name in "edited", "new", "removed", "kind":
                    write(name, "call")
                append("log", "line")
                os.remove("deleted")
                shutil.rmtree("gone")
                meet("edit")
        """, """
            pool.submit(change).result()
            print(pool.submit(read, "log.conflict-1").result())
        """)
        self.assertEqual(got, ["line"])
        self.assertEqual(self.files(), {
            "edited": "user", "edited.conflict-1": "call", "new": "user", "new.conflict-1": "call", "deleted": "user",
            "removed": "call", "gone/new": "user", "kind/file": "user", "kind.conflict-1": "call",
            "log/file": "user", "log.conflict-1": "line",
        })
        for name in "edited", "new", "deleted", "gone", "kind":
            self.assertRegex(self.errors, r"pytasks: (a call has deleted )?%s\b" % name)

    def test_calls_that_write_one_name(self):
        self.together("written 0", "written 1")
        self.story("""
            def race(n):
                write("same", "same")
                write("other", str(n))
                write("kind", "file") if n else os.makedirs("kind/inside")
                meet("written %d" % n)
        """, """
            futures = [pool.submit(race, n) for n in range(2)]
            [future.result() for future in futures]
            assert sorted(pool.submit(os.listdir).result()) == sorted(os.listdir())
        """)
        files = self.files()
        self.assertEqual(files.pop("same"), "same")
        self.assertEqual({files.pop("other"), files.pop("other.conflict-1")}, {"0", "1"})
        self.assertEqual((list(files.values()), len(list(self.folder.glob("kind*/inside")))), (["file"], 1))

    def test_calls_that_count_in_one_file(self):
        self.write({"at-once": "0", "in-turn": "0", "constant": "0"})
        self.together("at-once 0", "at-once 1")
        self.story("""
            def count(name, n):
                write(name, str(int(read(name)) + 1))
                write("constant", "0")
                meet("%s %d" % (name, n))
        """, """
            with pytasks.Executor(1, folder=".") as single:
                list(single.map(count, ["in-turn"] * 3, range(3)))
            [pool.submit(count, "at-once", n) for n in range(2)]
        """)
        self.assertEqual(self.files(), {"at-once": "1", "in-turn": "3", "constant": "0"})
        self.assertRegex(self.errors, r"\Apytasks: at-once has got the same change twice.*\n\Z")

    def test_a_database_that_the_program_has_open(self):
        """The last connection deletes the log, and that of a call seems to be the last. The program never closes its
        own, so it has its rows only in the log."""
        for mode, keeps in ("ro", False), ("ro", True), ("rw", False):
            self.setUp()
            got = self.story("""
                import sqlite3

                def count(mode, keeps):
                    db = vars(sys).get("db") or sqlite3.connect("file:db?mode=" + mode, uri=True)
                    rows = len(db.execute("select * from t").fetchall())
                    setattr(sys, "db", db) if keeps else db.close()
                    return rows
            """, """
                own = sqlite3.connect("db", isolation_level=None)
                own.executescript("pragma journal_mode = wal; create table t (n)")
                for n in range(3):
                    own.execute("insert into t values (1)")
                    print(pool.submit(count, %r, %r).result(), flush=True)
                os._exit(0)
            """ % (mode, keeps))
            with contextlib.closing(sqlite3.connect(self.folder / "db")) as db:
                self.assertEqual((got, len(db.execute("select * from t").fetchall())), (["1", "2", "3"], 3), mode)
            self.assertRegex(self.errors, r"\A\Z" if mode == "ro" else r"is open in a program.*\?mode=ro")

    def test_a_journal_stays_away_from_a_newer_database(self):
        def insert(text):
            with contextlib.closing(sqlite3.connect(self.folder / "db")) as db:
                db.executescript("pragma journal_mode = wal; create table if not exists t (who); " + text)

        insert("")
        self.witness.actions["edit"] = lambda: insert("insert into t values ('user')")
        self.story("""
            import sqlite3

            def work():
                sys.db = sqlite3.connect("db", isolation_level=None)
                sys.db.execute("insert into t values ('call')")
                meet("edit")
        """, "pool.submit(work).result()")
        for name, who in ("db", "user"), ("db.conflict-1", "call"):
            with contextlib.closing(sqlite3.connect(self.folder / name)) as db:
                self.assertEqual(db.execute("select * from t").fetchall(), [(who,)])

    def test_the_program_keeps_its_locks(self):
        got = self.story("import fcntl", """
            def is_locked(name):
                take = "import fcntl; fcntl.lockf(open(%r, 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)" % name
                return subprocess.run([sys.executable, "-c", take], capture_output=True).returncode == 1

            with open("small", "a") as small, open("large", "a") as large:
                large.truncate(5 << 20)
                for file in small, large:
                    fcntl.lockf(file, fcntl.LOCK_EX)
                    pool.submit(append, file.name, "line").result()
                    pool.submit(os.remove, file.name).result()
                    print(is_locked(file.name), os.path.getsize(file.name) % 1024)
            list(pool.map(os.remove, ["small", "large"]))
        """)
        self.assertEqual((got, self.files()), (["True 4"] * 2, {}))

    def test_a_file_with_other_names(self):
        self.write({"file": "old"})
        os.link(self.folder / "file", self.top / "outside")
        self.story("", "pool.submit(write, 'file', 'new').result()")
        self.assertEqual((self.files(), (self.top / "outside").read_text()), ({"file": "new"}, "old"))
        self.assertRegex(self.errors, r"\Apytasks: a call has written file, whose hard links .*\n\Z")

    def test_nothing_is_written_through_a_link(self):
        outside = self.top / "outside"
        self.write({"../outside/" + name: "outside" for name in ("written", "appended", "deleted")})
        self.write({folder + name: "outside" for name in ("written", "appended", "deleted") for folder in ("", "sub/")})

        def make_links():
            shutil.rmtree(self.folder / "sub")
            for name in "sub", "made":
                (self.folder / name).symlink_to(outside)
            for name in "written", "appended", "deleted":
                (self.folder / name).unlink()
                (self.folder / name).symlink_to(outside / name)

        self.witness.actions["link"] = make_links
        self.story("""
            def change(outside):
                for folder in "", "sub/":
                    write(folder + "written", "call")
                    append(folder + "appended", "call")
                    os.remove(folder + "deleted")
                os.makedirs("made/deep")
                os.chmod("sub", 0o700)
                os.symlink(outside, "own")
                meet("link")
        """, "pool.submit(change, sys.argv[1]).result()", outside)
        got = {path.name: path.read_text() for path in outside.iterdir()}
        self.assertEqual(got, dict.fromkeys(("written", "appended", "deleted"), "outside"))
        self.assertEqual(outside.stat().st_mode, self.folder.stat().st_mode)
        self.assertEqual((self.folder / "sub.conflict-1/written").read_text(), "call")


class KilledProgram(Case):
    def test_random_moments(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                choices, run = random.Random(seed), "run-" + os.urandom(4).hex()
                want, finished = self.local(seed, run), {}
                for is_first in True, False:
                    program = self.start("program.py", "cluster", seed, run, DIE_AT=choices.randrange(500))
                    self.witness.actions = {some_call(want, choices.random()): program.kill}  # whichever comes first
                    out, errors = program.communicate(timeout=PATIENCE)
                    self.assertIn(program.returncode, [-signal.SIGKILL] + [0] * (not is_first), errors)
                    self.assertNotRegex(errors, "are kept|but it stays|has changed|nothing was")
                    for name in (line.split()[0] for line in out.splitlines()):
                        finished.setdefault(name, self.witness.runs[name])
                self.witness.actions = {}
                got = self.output("program.py", "cluster", seed, run) if program.returncode else out.splitlines()
                self.assertSame(got + self.outcome(), want)
                self.assertEqual({name: self.witness.runs[name] for name in finished}, finished)
                self.assertEqual(list(self.cache.rglob(".pytasks-*")), [])

    def test_a_log_that_has_just_been_created(self):
        functions = """
            def note():
                append("log", "%d\\n" % meet("note"))

            def look(event, args):
                if event in ("open", "os.remove") and os.path.exists("log") and "dies" in sys.argv:
                    os._exit(0)
        """
        main = """
            sys.addaudithook(look)
            with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                named.submit(note).result()
        """
        run = "run-" + os.urandom(4).hex()
        self.story(functions, main, run, "dies")
        self.assertEqual(self.files(), {"log": "1\n"})
        self.story(functions, main, run)
        self.assertEqual(self.files(), {"log": "1\n"}, self.errors)

    def test_a_renamed_file_outlasts_its_old_name(self):
        self.write({"table": "old"})
        self.story("""
            def renew():
                os.rename("table", "table.old")
                write("table", "new")

            def look(event, args):
                if event == "os.rename" and "/.pytasks-" in args[0]:
                    assert "old" in [path.read_text() for path in Path().glob("table*")], "a kill would lose it"
        """, """
            sys.addaudithook(look)
            pool.submit(renew).result()
        """)
        self.assertEqual(self.files(), {"table": "new", "table.old": "old"})

    def test_a_reused_call_leaves_a_newer_file(self):
        """Its changes name blocks that the folder no longer has. They come from the cluster if the file is gone."""
        self.write({"large": "0" * (4 << 20) + "0"})
        run = "run-" + os.urandom(4).hex()

        def start(*offsets):
            self.story("""
                def mark(offset):
                    with open("large", "r+") as file:
                        file.seek(offset)
                        file.write(str(meet("call")))
            """, """
                with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                    [named.submit(mark, int(offset)).result() for offset in sys.argv[2:]]
            """, run, *offsets, PYTASKS_REUSE="any")
            return self.files()["large"][::4 << 20]

        self.assertEqual([start(4 << 20, 0), start(4 << 20)], ["21", "21"])
        self.assertIn("large keeps what later calls have written", self.errors)
        (self.folder / "large").unlink()
        self.assertEqual(start(4 << 20), "01")

    def test_a_second_version_is_kept_once(self):
        run = "run-" + os.urandom(4).hex()
        self.together("a", "b")
        for _ in range(2):
            self.story("""
                def race(text):
                    write("name", text)
                    meet(text)
            """, """
                with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                    [future.result() for future in [named.submit(race, text) for text in "ab"]]
            """, run)
        self.assertEqual(sorted(self.files()), ["name", "name.conflict-1"])
        self.assertEqual(sorted(self.files().values()), ["a", "b"])

    def test_results_that_arrive_at_other_times(self):
        """The first start has no result when it makes the second call, and the second start has one."""
        functions, main = """
            def note(n):
                append("log", "%d\\n" % meet("call %d" % n))
        """, """
            with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                first = named.submit(note, 0)
                if meet("start") > 1:
                    first.result()
                second = named.submit(note, 1)
        """
        run = "run-" + os.urandom(4).hex()
        self.together("call 0", "call 1")
        for _ in range(2):
            self.story(functions, main, run)
        self.assertEqual(self.files(), {"log": "1\n1\n"})

    def test_a_log_that_the_program_shares(self):
        self.write({".pytasksignore": "log\n"})
        run = "run-" + os.urandom(4).hex()
        for _ in range(2):
            self.story("", """
                with pytasks.Executor(folder=".", run=sys.argv[1]) as named:
                    for n in range(2):
                        append("log", "program\\n")
                        named.submit(append, "log", "call %d\\n" % n).result()
            """, run)
        self.assertEqual(self.files()["log"], "program\ncall 0\nprogram\ncall 1\nprogram\nprogram\n")


class RestartedNode(Case):
    def test_it_keeps_the_folder_and_mends_it(self):
        contents = {"file%d" % n: os.urandom(20).hex() for n in range(8)}
        self.write(contents)
        want = list(contents.values())

        def read_all():
            return self.story("", "print(*pool.map(read, ['file%d' % n for n in range(8)]), sep='\\n')")

        self.assertEqual(read_all(), want)
        before = {path: os.stat(path).st_ino for path in shelf_files()}
        ask("kill 0")
        files = {pathlib.Path(path).read_bytes(): pathlib.Path(path) for path in before}
        cut, changed, longer, lost = (files[text.encode()] for text in want[:4])
        os.truncate(cut, 10)
        changed.write_text(want[1][::-1])
        longer.write_text(want[2] + "more")
        lost.unlink()
        os.truncate(next(path for content, path in files.items() if b"file4" in content), 5)  # a page
        ask("start")
        self.assertEqual(read_all(), want)
        kept = [str(files[text.encode()]) for text in want[5:]]
        self.assertEqual([os.stat(path).st_ino for path in kept], [before[path] for path in kept])

    def test_in_the_middle_of_a_stage(self):
        for seed in SEEDS[:3]:
            with self.subTest(seed=seed):
                want = self.local(seed)
                self.witness.actions[some_call(want, seed)] = lambda: (ask("kill 0"), ask("start"))
                self.assertSame(self.output("program.py", "cluster", seed) + self.outcome(), want)


def some_call(lines, seed):
    names = {line.split()[0] for line in lines if " do_" in line}
    return random.Random(seed).choice(sorted(name for name in names if "program" not in name))


class KilledNodes(Case):
    def setUp(self):
        super().setUp()
        self.addCleanup(ask, "start")

    def test_in_the_middle_of_a_stage(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                ask("start")
                want = self.local(seed)
                self.witness.actions[some_call(want, seed)] = lambda: ask("kill %d" % (seed % 3))
                self.assertSame(self.output("program.py", "cluster", seed) + self.outcome(), want)

    def test_the_node_with_the_only_copy(self):
        """Each voter fetches the folders of all tasks once a minute. If one happens to do that, nothing is lost."""
        self.assertIn("ValueLost", (self.kill_the_first_node() for _ in range(4)))

    def kill_the_first_node(self):
        """The program talks to the first node, and no other one runs its call until that is killed. Returns the errors
        of the failed tasks."""
        def label(node, place):
            subprocess.check_output([os.environ["PROGRAM"], "node", "label", node, "place=" + place])

        ask("start")
        label("n3", "elsewhere"), label("n1", "here")
        self.write({"input": os.urandom(16).hex(), "log": ""})
        self.witness.actions["work"] = lambda: (ask("kill 0"), label("n3", "here"))
        got, *errors = self.story("""
            def work():
                append("log", "line\\n")
                meet("work")
                return read("input")
        """, """
            with pytasks.Executor(folder=".", where={"place": "here"}) as placed:
                print(placed.submit(work).result())
            failed = pytasks.cluster._queue.nodes.request("GET", "/task?status=FAILURE")["items"]
            print(*{task["error"]["type"] for task in failed})
        """)
        self.assertEqual((got, self.files()["log"]), (self.files()["input"], "line\n"))
        return " ".join(errors)


FILLS = """
    def fill(disk, leave):
        info = os.statvfs(disk)
        with open(disk + "/ballast", "wb") as file:
            os.posix_fallocate(file.fileno(), 0, info.f_bavail * info.f_frsize - leave)

    def make(size):
        os.rename("input", "moved")
        append("log", "x" * size)
        Path("output").write_bytes(os.urandom(size).hex()[:size].encode())

    def attempt(call):
        try:
            call().result()
        except Exception as err:
            return print(repr(str(err)))
        print("done")
"""


class FullDisks(Case):
    disk = os.environ.get("SMALL_DISK")

    def tearDown(self):
        for disk in self.disk, DATA_DIRS[0]:
            pathlib.Path(disk, "ballast").unlink(missing_ok=True)

    def assertMade(self, size):
        self.assertEqual({name: len(text) for name, text in self.files().items()}, {
            "moved": 4, "log": 5 + size, "output": size,
        })

    def test_of_the_caller(self):
        for leave in 0, 5 << 19:  # no room for the files, and none for the longer log
            with self.subTest(leave=leave):
                self.setUp()
                self.write({"input": "text", "log": "start"})
                got = self.story(FILLS, """
                    pool.submit(int).result()
                    fill(sys.argv[1], int(sys.argv[2]))
                    attempt(lambda: pool.submit(make, 1 << 20))
                    print(read("input"), read("log"), *sorted(os.listdir()))
                    os.remove(sys.argv[1] + "/ballast")
                    attempt(lambda: pool.submit(make, 1 << 20))
                """, self.disk, leave)
                self.assertRegex(got[0], "%s.*cannot be written to %s" % (os.strerror(errno.ENOSPC), self.folder))
                self.assertEqual(got[1:], ["text start input log story.py", "done"])
                self.assertMade(1 << 20)
                self.doCleanups()

    def test_of_the_node_when_the_folder_arrives(self):
        self.write({"input": "text", "log": "start"})
        got = self.story(FILLS, """
            pool.submit(int).result()
            fill(sys.argv[1], 17 << 20)
            write("large", "")
            os.truncate("large", 60 << 20)  # more than the node can free
            attempt(lambda: pool.submit(make, 10))
            os.remove(sys.argv[1] + "/ballast")
            attempt(lambda: pool.submit(make, 10))
            os.remove("large")
        """, DATA_DIRS[0])
        self.assertRegex(got[0], "disk")
        self.assertEqual(got[1:], ["done"])
        self.assertMade(10)

    def test_of_the_node_when_a_call_writes(self):
        self.write({"input": "text", "log": "start"})
        got = self.story(FILLS, """
            pool.submit(int).result()
            fill(sys.argv[1], 24 << 20)
            attempt(lambda: pool.submit(make, 10 << 20))
            print(read("input"), read("log")[:9], *sorted(os.listdir()))
            os.remove(sys.argv[1] + "/ballast")
            attempt(lambda: pool.submit(make, 10))
        """, DATA_DIRS[0])
        self.assertRegex(got[0], "cannot return the files.*disk")
        self.assertEqual(got[1:], ["text start input log story.py", "done"])
        self.assertMade(10)


if __name__ == "__main__":
    unittest.main()
