"""Starts a program twice. The second start must print what it prints locally, whether or not it gets the old worker."""

import os
import pathlib
import subprocess
import sys
import tempfile
import textwrap
import unittest
import urllib.request

HEAD = """
import functools, os, random, sys
from concurrent.futures import ProcessPoolExecutor
import pytasks
{library}

def read(name="weights.bin"):
    with open(name) as file:
        return file.read()
"""
POOL = """
def call(argument):
    return "%d,%s" % (os.getpid(), os.getenv("PYTASKS_TASK_ID")), work(argument)

if __name__ == "__main__":
    {main}
    kind = ProcessPoolExecutor if "LOCAL" in os.environ else functools.partial(pytasks.Executor, folder=".")
    with kind(1, {options}) as pool:
        print(*pool.submit(call, sys.argv[1]).result())
"""
TASK = """
@pytasks.task
def call(argument: str):
    return "%d,%s" % (os.getpid(), os.getenv("PYTASKS_TASK_ID")), str(work(argument))

if __name__ == "__main__":
    {main}
    print(*(call if "LOCAL" in os.environ else call.options(folder=".").remote)(sys.argv[1]))
"""
INITIALIZER = """
def load(name="weights.bin"):
    global model
    model = read(name)
"""
CACHED = """
@functools.lru_cache(maxsize=4)
def model(name="weights.bin"):
    return [read(name)]
"""


class Starts(unittest.TestCase):
    library = "import huggingface_hub"
    count = 0

    def check(self, *parts, stays, way=POOL, options="", main="pass", change=lambda folder: None, then=None,
              says=""):
        Starts.count += 1
        source = HEAD.format(library=self.library) + "".join(map(textwrap.dedent, parts))
        with tempfile.TemporaryDirectory() as scratch:
            folder = pathlib.Path(scratch)
            name = "program%d.py" % Starts.count
            (folder / name).write_text(source + way.format(options=options, main=main))
            self.fill(folder)

            def start(argument, **variables):
                done = subprocess.run([sys.executable, "-B", name, argument], cwd=folder, capture_output=True,
                                      text=True, env={**os.environ, **variables})
                self.assertEqual(done.returncode, 0, done.stderr)
                place, result = done.stdout.split(maxsplit=1)
                return place.split(","), result

            (first, _), _ = start("a")
            change(folder)
            (second, task), got = start("b")
            change(folder)
            self.assertEqual(got, start("b", LOCAL="1")[1])
            with urllib.request.urlopen("%s/task/%s/logs" % (os.environ["PYTASKS_ADDR"], task)) as response:
                log = response.read().decode()
            self.assertEqual(first == second, stays, "whether the second start has got the first one's worker: " + log)
            self.assertEqual("do not run again" in log, stays, log)
            self.assertIn(says, log)
            if then:
                then(folder)
                self.assertEqual(start("b")[1], start("b", LOCAL="1")[1])

    def fill(self, folder):
        for name in "weights.bin", "a.bin", "b.bin", "labels.txt", "data.txt":
            (folder / name).write_text("first " + name)


def rewrite(name):
    return lambda folder: (folder / name).write_text("other " + name)


class Stays(Starts):
    def test_initializer_with_new_data(self):
        self.check(INITIALIZER, """
            STOP = set("a set has another order in each start".split())
            def work(x): return model, x in STOP, read("data" + ".txt")
        """, options="initializer=load", change=rewrite("data.txt"), stays=True)

    def test_cache_of_a_task(self):
        self.check(CACHED, """
            @functools.cache
            def numbers(): return iter(range(9))
            def work(x): return model(x + ".bin"), next(numbers())
        """, way=TASK, stays=True)

    def test_changed_result_is_loaded_again(self):
        self.check(CACHED, "def work(x): model().append(x); return model()", stays=True)

    def test_global_of_a_function_without_parameters(self):
        self.check("""
            model = None
            def get():
                global model
                model = model or read()
                return model
            def work(x): return get(), x
        """, stays=True)

    def test_named_run_depends_on_what_an_earlier_start_has_read(self):
        self.check(CACHED, "def work(x): return model()", then=rewrite("weights.bin"), stays=True,
                   options="**{} if 'LOCAL' in os.environ else {'run': 'warm-' + sys.argv[1]}")

    def test_seed_of_a_call_does_not_last(self):
        self.check(CACHED, """
            def work(x):
                if x == "a":
                    random.seed(1)
                return model(), x == "b" and random.random() == random.Random(1).random()
        """, stays=True)

    def test_new_file_beside_a_library_that_lists_packages(self):
        self.check("""
            import importlib.metadata
            def load():
                return list(importlib.metadata.distributions(name="absent", path=[os.getcwd()])), read()
            def work(x): return x
        """, options="initializer=load", change=rewrite("result.txt"), stays=True)

    def test_helpers_of_multiprocessing(self):
        self.check(CACHED, """
            import multiprocessing
            def work(x):
                with multiprocessing.get_context("forkserver").Pool(1) as pool:
                    return model(), pool.map(abs, [-1])
        """, stays=True)

    def test_output_that_was_removed(self):
        self.check(INITIALIZER, """
            def work(x):
                had = os.path.exists("out.txt")
                open("out.txt", "a").write(x)
                return had
        """, options="initializer=load", change=lambda folder: (folder / "out.txt").unlink(), stays=True)

    def test_writes_that_nobody_misses(self):
        self.check(CACHED, """
            import pathlib, tempfile
            with tempfile.NamedTemporaryFile():
                pathlib.Path("~/.cache/compiled").expanduser().write_text("code")
            def work(x):
                pathlib.Path("progress.txt").write_text(x)
                return model()
        """, stays=True)

    def test_class_with_a_cached_property(self):
        self.check("""
            class Index:
                @functools.cached_property
                def model(self): return read()
            def load():
                global index
                index = Index()
                index.model
            def work(x): return index.model
        """, options="initializer=load", stays=True)

    def test_duration_that_is_printed(self):
        self.check(INITIALIZER, """
            import time
            def timed():
                began = time.time()
                load()
                took = time.time() - began
                print(took, file=sys.stderr)
            def work(x): return model, time.time() > 0
        """, options="initializer=timed", stays=True)

    def test_address_that_only_a_call_looks_up(self):
        self.check(CACHED, """
            import socket
            def work(x): return bool(socket.getaddrinfo("127.0.0.1", 0)), model()
        """, stays=True)

    def test_advice_for_large_variables(self):
        large = "TABLE = bytearray(17 << 20)\ndef work(x): return model(), len(TABLE)"
        self.check(CACHED, large, stays=False, says="load the model in an initializer")
        self.check(CACHED, large, options="initializer=model", stays=True)

    def test_advice_for_a_late_import(self):
        late = "def work(x): return __import__('hugging' + 'face_hub') and model()"
        self.library = ""
        self.check(CACHED, late, stays=False, says="import the model's library at the top")
        del self.library
        self.check(CACHED, late, stays=True)


class Goes(Starts):
    def test_no_model(self):
        self.check(INITIALIZER, "def work(x): return model", options="initializer=load, initargs=['labels.txt']",
                   stays=False)

    def test_new_weights(self):
        self.check(CACHED, "def work(x): return model()", change=rewrite("weights.bin"), stays=False)

    def test_other_file_of_the_initializer(self):
        self.check("""
            def load():
                global model
                model = read("labels" + ".txt"), read()
            def work(x): return model
        """, options="initializer=load", change=rewrite("labels.txt"), stays=False)

    def test_file_that_stays_open(self):
        self.check(CACHED, """
            def work(x): return model(), os.open("log.txt", os.O_WRONLY | os.O_CREAT) > 0
        """, stays=False, says="a file of your folder open")

    def test_clock_and_chance(self):
        for value in "time.time() + 5", "uuid.uuid4().hex", "random.sample(range(9), 9)":
            self.check("""
                import time, uuid
                def load():
                    global model, mark
                    made = %s
                    model, mark = read(), [made]
                def work(x): return model, len(mark)
            """ % value, options="initializer=load", stays=False, says="another one in each start")

    def test_setting_that_no_name_shows(self):
        self.check(CACHED, """
            import csv
            def work(x): return model(), csv.field_size_limit(100)
        """, stays=False, says="field_size_limit of csv")

    def test_file_that_loading_writes(self):
        load = """
            @functools.cache
            def load():
                with open("out" + ".txt", "w") as file:
                    file.write("loaded")
                return read()
            def work(x): return load(), os.path.exists("out" + ".txt")
        """
        for options in "initializer=load", "":
            self.check(load, options=options, change=lambda folder: (folder / "out.txt").unlink(), stays=False,
                       says="loading writes out.txt")

    def test_other_argument_of_the_initializer(self):
        self.check(INITIALIZER, "def work(x): return model",
                   options="initializer=load, initargs=[sys.argv[1] + '.bin']", stays=False)

    def test_other_variable(self):
        self.check("""
            NAME = "weights.bin"
            @functools.cache
            def model(): return read(NAME)
            def work(x): return model()
        """, way=TASK, main="NAME = sys.argv[1] + '.bin'", stays=False)

    def test_model_from_the_argument_of_a_call(self):
        self.check("""
            model = None
            def work(x):
                global model
                model = model or read(x + ".bin")
                return model
        """, stays=False)

    def test_state_in_an_object(self):
        self.check(CACHED, """
            class Stats:
                seen = []
            def work(x):
                Stats.seen.append(x)
                return model(), Stats.seen
        """, stays=False)

    def test_setting_of_a_library(self):
        self.check(CACHED, """
            import decimal
            def work(x):
                third = decimal.Decimal(1) / 3
                decimal.setcontext(decimal.Context(prec=3))
                return model(), third
        """, stays=False)

    def test_seed_of_the_initializer(self):
        self.check("""
            def load():
                random.seed(read())
            def work(x): return random.random()
        """, options="initializer=load", stays=False)


class NativeReads(Starts):
    library = "import huggingface_hub, polars"
    load = """
        @functools.cache
        def load(): return read(), polars.read_csv(%s).rows()
        def work(x): return load(), read("calls/" + "data.csv")
    """
    computed = load % "os.path.join('lab' + 'els', chr(97) + '.csv')"

    def fill(self, folder):
        super().fill(folder)
        for name in "labels/a.csv", "calls/data.csv":
            (folder / name).parent.mkdir()
            (folder / name).write_text("name\ncat\n")

    def write(self, name):
        return lambda folder: (folder / name).write_text("name\nother\n")

    def test_computed_path(self):
        for options in "initializer=load", "":
            self.check(self.computed, options=options, change=self.write("labels/a.csv"), stays=False, says="a.csv")

    def test_file_of_calls(self):
        self.check(self.computed, options="initializer=load", change=self.write("calls/data.csv"), stays=True)

    def test_new_file_for_a_pattern(self):
        self.check(self.load % "'labels/' + chr(42)", change=self.write("labels/b.csv"), stays=False)

    def test_loader_of_a_later_call(self):
        later = "pool.submit(abs, 1).result()\n        print("
        self.check(self.computed, way=POOL.replace("print(", later), change=self.write("labels/a.csv"), stays=False)


class Unsandboxed(Starts):
    library = NativeReads.library

    def test_native_read_outside_of_the_folder(self):
        with tempfile.TemporaryDirectory() as shared:
            labels = pathlib.Path(shared, "labels.csv")
            labels.write_text("name\ncat\n")
            self.check("""
                @functools.cache
                def load(): return read(), polars.read_csv(os.path.join(%r, "labels.csv")).rows()
                def work(x): return load()
            """ % shared, change=lambda folder: labels.write_text("name\nother\n"), stays=False, says="labels.csv")


class ONNX(Starts):
    library = "import numpy, onnxruntime"
    program = """
        @functools.cache
        def session(name): return onnxruntime.InferenceSession(name + ".onnx")
        def work(x):
            first = session("net").get_inputs()[0]
            return session("net").run(None, {first.name: numpy.ones(first.shape, "float32")})[0].sum()
    """

    def fill(self, folder, example="sigmoid.onnx"):
        from onnxruntime.datasets import get_example

        (folder / "net.onnx").write_bytes(pathlib.Path(get_example(example)).read_bytes())

    def test_stays(self):
        self.check(self.program, stays=True)

    def test_new_weights(self):
        self.check(self.program, change=lambda folder: self.fill(folder, "mul_1.onnx"), stays=False)


class Torch(Starts):
    library = "import torch"
    load = """
        def make():
            net = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Dropout(0.0))
            net.load_state_dict(torch.load("net.pt"))
            return net
        def load():
            global net
            net = make()
        cached = functools.cache(make)
    """

    def fill(self, folder):
        import torch

        torch.save({"0.weight": torch.eye(2), "0.bias": torch.ones(2)}, folder / "net.pt")

    def test_mode_is_restored(self):
        self.check(self.load, "def work(x): return net.training, net.eval()(torch.ones(2)).tolist()",
                   options="initializer=load", stays=True)

    def test_trained(self):
        self.check(self.load, "def work(x): net[0].weight.data[1, 0] += 1; return net(torch.ones(2)).tolist()",
                   options="initializer=load", stays=False)

    def test_random_head(self):
        program = """
            def begin():
                global net
                %s
                net = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 3))
                net.load_state_dict(torch.load("net.pt"), strict=False)
            def work(x): return net(torch.ones(2)).shape
        """
        self.check(program % "pass", options="initializer=begin", stays=False, says="call torch.manual_seed")
        self.check(program % "torch.manual_seed(1)", options="initializer=begin", stays=True)

    def test_model_that_the_caller_sends(self):
        self.check(self.load, """
            net = make()
            def work(x): return net(torch.ones(2)).shape
        """, main="net[0].bias.data += 1", stays=True)

    def test_switch_before_the_loader(self):
        self.check(self.load, """
            def work(x):
                if x == "a":
                    torch.use_deterministic_algorithms(True)
                return cached() and torch.are_deterministic_algorithms_enabled()
        """, stays=False)

    def test_loader_inside_of_no_grad(self):
        self.check(self.load, """
            def work(x):
                with torch.no_grad():
                    return cached()(torch.ones(2)).tolist()
        """, stays=True)

    def test_tokenizer(self):
        self.check(self.load, """
            from tokenizers import Tokenizer, models
            def begin():
                global tokenizer
                tokenizer = load() or Tokenizer(models.BPE())
            def work(x): return tokenizer.add_tokens([x]), tokenizer.get_vocab_size()
        """, options="initializer=begin", stays=False, says="do that while loading")

    def test_tokens_that_loading_adds(self):
        self.check(self.load, """
            from tokenizers import Tokenizer, models
            def begin():
                global tokenizer
                tokenizer = load() or Tokenizer(models.BPE())
                tokenizer.add_tokens(["a", "b"])
            def work(x): return tokenizer.token_to_id(x), tokenizer.get_vocab_size()
        """, options="initializer=begin", stays=True)

    def test_cached_model_with_a_hook(self):
        self.check(self.load, """
            def work(x):
                cached().register_forward_hook(lambda module, given, result: 2 * result)
                return cached()(torch.ones(2)).tolist()
        """, way=TASK, stays=True)


if __name__ == "__main__":
    unittest.main()
