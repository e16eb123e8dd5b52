"""Drives the state of an engine with random programs and a random cluster. ENGINE_SEEDS sets how many."""

import collections
import itertools
import os
import random
import unittest
from concurrent.futures import CancelledError

from pytasks._engine import events
from pytasks._engine.calls import ENDED, HELD, OUTSIDE, SENT, WAITING, Call, Job, Task
from pytasks._engine.state import State
from pytasks._runs.earlier import Sent

SEEDS = int(os.environ.get("ENGINE_SEEDS", 240))


class Named(Job):
    """run has the places of the keys of earlier starts."""

    def place_of(self, call):
        return self.run.get(call.key)


class World:
    """A program, the thread of its engine, and a cluster. It checks each instruction, and the state after each step."""

    def __init__(self, seed, places=None, has_faults=True):
        self.random, self.has_faults, self.places = random.Random(seed), has_faults, places
        self.has_folder = seed % 3 == 0
        self.max_workers = self.random.choice([None, None, 1, 3])
        self.state, self.inbox = State(self.max_workers, b"%d" % seed), collections.deque()
        self.calls, self.outside, self.jobs = [], [], {}
        self.outcomes = {}  # by call
        self.cluster = {}  # the tasks without a Read so far, and whether they have finished
        self.carried = set()  # the calls in those
        self.cancelled, self.sent, self.seen = set(), [], collections.Counter()

    # ---- The program ----

    def job(self, name, chunksize=None, has_futures=True):
        job = self.jobs.setdefault(name, Named(self.places, chunksize))
        job.has_futures, job.goes_ahead = has_futures, self.places is not None
        job.has_lanes = self.places is None and not self.has_folder
        return job

    def call(self, number, inputs=()):
        call = Call(number, None, (), size=self.random.choice([64, 64, 5000]))
        call.inputs, call.key = inputs, "" if self.places is None else "key %d" % len(self.calls)
        self.calls.append(call)
        return call

    def submit(self, name, inputs=()):
        job, call = self.job(name), self.call(0, inputs)
        call.future, call.awaits_inputs = object(), bool(inputs) and self.has_folder
        if not inputs and not call.key and not self.inbox and not self.state.has_work() and self.random.random() < 0.5:
            task = Task(job, [call])
            task.is_quick = job.is_quick(call, 1)
            self.inbox.append(events.Adopted(task))
            self.send(task)
        else:
            self.inbox.append(events.Added(job, [call], self.has_faults and self.random.random() < 0.005))

    def act(self):
        draw, kind = self.random, self.random.random()
        futures = [call for call in self.calls if call.future] + self.outside
        if kind < 0.5:
            for _ in range(draw.choice([1, 1, 20])):
                self.submit(draw.choice("fg"))
        elif kind < 0.7 and futures:
            self.submit("h", draw.sample(futures[-6:], min(len(futures), draw.randint(1, 3))))
        elif kind < 0.78:
            job = self.job(len(self.jobs), draw.choice([None, None, 1, 4]), has_futures=False)
            job.count = draw.randint(1, 60)
            self.inbox.append(events.Added(job, [self.call(number) for number in range(job.count)]))
        elif kind < 0.82:
            self.outside.append(Call(0, None, None))
            self.outside[-1].stage = OUTSIDE
        elif kind < 0.85 and futures:
            self.inbox.append(events.Wanted(draw.choice(futures)))
        elif kind < 0.95 and self.calls:
            self.cancel(draw.choice(self.calls[-30:]))
        elif kind < 0.99 and self.jobs:
            job = draw.choice([None, *self.jobs.values()])
            self.inbox.append(events.Dropped(CancelledError(), job, withdraws=draw.random() < 0.5))
        elif draw.random() < 0.3:
            self.inbox.append(events.Aborted(OSError("aborted"), CancelledError()))

    def cancel(self, call):
        if call.future and call not in self.outcomes:
            if call not in self.carried:
                self.cancelled.add(call)
                self.inbox.append(events.Cancelled(call))
            for task in [task for task, is_finished in self.cluster.items() if call in task.calls and not is_finished]:
                if not task.delivered:
                    self.cancelled.add(call)
                    task.withdrawn.append(call)
                    self.finish(task, is_cancelled=True)

    # ---- The cluster ----

    def finish(self, task, is_cancelled=False):
        self.cluster[task] = True
        self.inbox.extend([events.Finished(task, is_cancelled)] * self.random.choice([1, 1, 1, 2]))

    def advance(self):
        draw, running = self.random, [task for task, is_finished in self.cluster.items() if not is_finished]
        open_inputs = [input for input in self.outside if input not in self.outcomes]
        if open_inputs and (not running or draw.random() < 0.2):
            input, has_ended = draw.choice(open_inputs), draw.random() < 0.6
            error = OSError("outside") if has_ended and draw.random() < 0.2 else None
            self.outcomes.update({input: error} if has_ended else {})
            self.inbox.append(events.InputChanged(input, Task(None, []), "outside", has_ended, error))
        elif running:
            task = draw.choice(running)  # results arrive in any order, also before those of their inputs
            if len(task.calls) > 1 and not task.earlier and not task.is_followed and self.has_faults and (
                draw.random() < 0.3
            ):
                task.is_followed, started = True, draw.randint(1, len(task.calls) + 1)
                self.inbox.append(events.Overran(task, [0] * draw.choice([0, started - 1]) * task.job.has_futures, {},
                                                 started))
            else:
                self.finish(task)

    def read(self, task):
        draw, count = self.random, len(task.calls)
        assert self.cluster.pop(task) is True
        kind = draw.random() if self.has_faults else 1
        if task.withdrawn:
            return [*map(events.Cancelled, task.withdrawn), events.Answered(task, [], {})]
        assert all(input in self.outcomes for call in task.calls for input in call.inputs), "it is read too early"
        if kind < 0.05:  # its nodes were lost too often, or the cluster has refused it
            return [events.Failed(task, OSError("lost"))]
        if kind < 0.1 and count > 1:
            return [events.Split(task, draw.choice([0, 200]))]
        if 0.3 <= kind < (0.6 if task.is_quick else 0.36):  # an open task may have ended before it got the calls
            self.seen["quick and lost"] += task.is_quick
            for call in task.calls:
                call.losses += 1
            return [events.Lost(task)]
        if kind < 0.3 and count:  # an attempt after a lost node may run fewer calls than the first
            count = draw.randint(0 if task.delivered or task.earlier else 1, count)
            if task.earlier and count < len(task.calls):
                self.places.pop(task.calls[count].key, None)
        errors = {index: ValueError() for index in range(count) if self.has_faults and draw.random() < 0.03}
        usage = None if task.earlier else (count * draw.choice([1e-5, 1e-5, 1e-3, 1]), 1, False)
        if self.places is not None and not task.earlier and not self.has_faults:
            sent = Sent(str(id(task)), "", "", "SUCCESS", task.keys()[-1])
            self.stored.update({key: (sent, position) for position, key in enumerate(task.keys())})
        return [events.Answered(task, [0] * count, errors, usage, count + task.delivered <= 1)]

    # ---- The engine's thread ----

    def send(self, task):
        assert task.calls and self.carried.isdisjoint(task.calls), "a call is in two tasks"
        assert not any(call in self.outcomes for call in task.calls), "a call is sent after its end"
        assert len(task.calls) == 1 or not any(call.inputs for call in task.calls), "a call with inputs shares a task"
        for input in task.calls[0].inputs:
            assert input in self.outcomes or input.task is not None, "an input has neither a task nor a value"
            assert input in self.outcomes or not task.calls[0].awaits_inputs, "it is sent before its input's files"
            assert input in self.outside or self.outcomes.get(input) is None, "an input has failed"
        assert len(task.calls) == 1 or task.earlier or not any(call.is_available for call in task.calls), "wrong input"
        assert not task.is_quick or not (task.calls[0].inputs or task.calls[0].losses), "it needs a task of its own"
        assert not task.is_quick or not any(call.is_available for call in task.calls), "a reader names an open task"
        if not task.job.has_futures:
            first = task.calls[0].number
            assert [call.number for call in task.calls] == list(range(first, first + len(task.calls)))
        self.carried.update(task.calls)
        self.cluster[task], task.withdrawn = False, [call for call in task.calls if call in self.cancelled]
        self.sent.append((task, list(task.calls)))
        if task.withdrawn:
            self.finish(task, is_cancelled=True)

    def end(self, call, error):
        assert call not in self.outcomes, "a call ends twice"
        self.outcomes[call] = error
        self.carried.discard(call)

    def carry_out(self, instruction):
        self.seen[type(instruction).__name__] += 1
        if isinstance(instruction, events.Send):
            self.send(instruction.task)
        elif isinstance(instruction, events.Read):
            return self.read(instruction.task)
        elif isinstance(instruction, events.TakeBack):
            self.carried.difference_update(instruction.calls)
        elif isinstance(instruction, events.Deliver):
            for index, call in enumerate(instruction.calls):
                assert call not in self.cancelled, "a cancelled call has run"
                assert all(self.outcomes[input] is None for input in call.inputs), "it ends before its inputs"
                self.end(call, instruction.errors.get(index))
        elif isinstance(instruction, events.Fail):
            for call in instruction.calls:
                self.end(call, instruction.error)
            self.cluster.pop(instruction.task, None)
        else:
            for task in instruction.tasks:
                if not instruction.only_unstarted:
                    self.cluster[task] = self.cluster.get(task, True)
                elif self.cluster.get(task) is False and not task.is_followed and self.random.random() < 0.5:
                    task.withdrawn += task.calls
                    self.finish(task, is_cancelled=True)
        return []

    def step(self):
        happened = [self.inbox.popleft() for _ in range(self.random.randint(1, len(self.inbox)))] if self.inbox else []
        if self.state.needs_capacity():
            happened.append(events.Resized(self.random.choice([1, 2, 2, 8])))
        if self.places is not None and self.random.random() < 0.1:
            happened.append(events.Lasted(30))
        while happened:
            self.seen.update(type(event).__name__ for event in happened)
            happened = [event for one in self.state.handle(*happened) for event in self.carry_out(one)]
        self.check()

    def check(self):
        state, window = self.state, self.state.window
        stages = collections.defaultdict(set)
        for call in self.calls:
            stages[call.stage if call.job else "posted"].add(call)
        assert stages[HELD] == set(state.held)
        assert stages[WAITING] == {call for call in state.line if call.stage == WAITING}
        assert all(call in call.job.waiting for call in stages[WAITING])
        assert stages[SENT] == {call for task in state.tasks for call in task.calls}
        assert stages[ENDED] == self.outcomes.keys() - set(self.outside)
        first = state.first()
        is_quick = first and not window.is_pinned and first.job.is_quick(first, window.slots)
        assert not (stages[WAITING] and window.has_room(is_quick)), "calls wait although there is room"
        for call in stages[HELD] | stages[WAITING] | stages[SENT]:
            assert call.unfinished == sum(input.stage != ENDED for input in call.inputs)
            assert call.stage != HELD or call.unfinished, "a call is held for nothing"
        assert window.users == collections.Counter(task.worker for task in state.tasks)
        if self.max_workers:
            assert max(window.users, default=0) <= (30 if self.seen["Lasted"] else self.max_workers)
            ready = [task.worker for task in state.tasks if not task.is_finished and not task.calls[0].unfinished
                     and not task.calls[0].error]
            assert len(ready) == len(set(ready)), "two calls may run on one worker"
        for task, calls in self.sent:  # after a report without values, only the first call has stayed
            assert not task.is_passable or len(calls) == 1 or task.is_followed and not task.delivered, "a wrong value"
            assert not (task.is_passable and task.is_quick), "an open task has the result of another call"
        assert state.broken is None or not state.has_work()

    def drain(self):
        for _ in range(100_000):
            if not self.inbox and not self.state.has_work():
                break
            self.advance()
            self.step()
        assert self.outcomes.keys() >= set(self.calls), "a call never ends"
        assert not self.state.window.users and not self.state.window.blocked


class RandomEvents(unittest.TestCase):
    def test_invariants(self):
        seen = collections.Counter()
        for seed in range(SEEDS):
            with self.subTest(seed=seed):
                earlier = [Sent(str(n), "", "", "SUCCESS", str(n)) for n in range(40)]
                places = {"key %d" % n: (earlier[n // 5], n % 5) for n in range(200) if n % 7}
                world = World(seed, None if seed % 4 else places)
                for _ in range(120):
                    world.random.choice([world.act, world.advance, world.advance, world.step, world.step])()
                world.drain()
                seen += world.seen
        self.assertGreater(seen.pop("quick and lost"), SEEDS // 10)
        self.assertEqual(set(seen), {kind.__name__ for kind in events.Event.__args__ + events.Instruction.__args__})

    def run_program(self, seed, places, program):
        """program has the name and the positions of the inputs of each call."""
        world = World(seed, places, has_faults=False)
        world.stored = {}
        for name, inputs in program:
            world.submit(name, [world.calls[position] for position in inputs])
            for _ in range(world.random.choice([0, 0, 0, 5])):
                world.random.choice([world.advance, world.step])()
        world.drain()
        return world

    def test_one_worker_keeps_the_order(self):
        for seed in [seed for seed in range(SEEDS // 4) if World(seed).max_workers == 1]:
            world = self.run_program(seed, None, [(name, []) for name in random.Random(seed).choices("fffg", k=60)])
            self.assertEqual([call for _, calls in world.sent for call in calls], world.calls, seed)

    def test_short_calls_that_wait_share_tasks(self):
        state, job = State(2, b""), Job(None, None)
        job.has_futures = True
        job.cost.add(1000, 0.001)
        sent = state.handle(*(events.Added(job, [Call(0, None, ())]) for _ in range(1000)))
        self.assertEqual([len(instruction.task.calls) for instruction in sent], [500, 500])

    def test_only_small_jobs_are_quick(self):
        for seconds, count, want in (0, 8, False), (0.002, 32, True), (0.002, 1000, False), (0.2, 1, False):
            state, job = State(None, b""), Job(None, None)
            job.has_lanes, job.count = True, count
            job.cost.add(100, 100 * seconds) if seconds else None
            sent = state.handle(events.Resized(4), events.Added(job, [Call(n, None, ()) for n in range(count)]))
            self.assertEqual({one.task.is_quick for one in sent}, {want}, (seconds, count))

    def test_a_large_cluster_gets_large_chunks_in_bursts(self):
        state, job = State(None, b""), Job(None, None)
        job.cost.add(1000, 100)
        calls = [Call(number, None, ()) for number in range(20_000)]
        tasks = [one.task for one in state.handle(events.Resized(256), events.Added(job, calls))]
        self.assertEqual((len(tasks), {len(task.calls) for task in tasks}), (512, {9}))
        answered = (state.handle(events.Answered(task, [0] * 9, {})) for task in tasks[:130])
        bursts = [sum(isinstance(one, events.Send) for one in instructions) for instructions in answered]
        self.assertEqual(list(filter(None, bursts)), [65, 65])

    def test_what_a_named_run_sends_ahead(self):
        for name, workers, seconds, size, is_pinned, want in [
            ("no result yet", 2, 0, 64, False, [1] * 98),
            ("long calls", 2, 60, 64, False, [1] * 98),
            ("short calls", 2, 0.02, 64, False, [5] * 98),
            ("large calls", 2, 0, 4 << 20, False, [1] * 14),
            ("chunks of one worker", 1, 0.01, 64, False, []),
            ("numbered workers", 2, 0, 64, True, []),
        ]:
            state, job = State(workers, b""), Job(None, None)
            job.goes_ahead = True
            if seconds:
                job.cost.add(100, 100 * seconds)
            calls = [Call(number, None, (), size=size) for number in range(1000)]
            state.handle(events.Resized(8), events.Added(job, calls, is_pinned))
            self.assertEqual([len(one.task.calls) for one in state.handle(events.Lasted(100))], want, name)

    def test_a_call_that_awaits_its_inputs_is_sent_after_their_end(self):
        for max_workers, awaits in itertools.product([None, 1, 3], [False, True]):
            state, job = State(max_workers, b""), Job(None, 1)
            job.has_futures = True
            first, second = Call(0, None, ()), Call(0, None, ())
            second.inputs, second.awaits_inputs = [first], awaits

            def sent_after(*happened):
                return [one.task for one in state.handle(*happened) if isinstance(one, events.Send)]

            task, *early = sent_after(events.Resized(4), events.Added(job, [first]), events.Added(job, [second]))
            self.assertEqual(sent_after(events.Finished(task, False)), [])
            late = sent_after(events.Answered(task, [0], {}, None, True))
            self.assertEqual((len(early), len(late)), (0, 1) if awaits else (1, 0), (max_workers, awaits))

    def test_a_named_run_finds_its_results_whatever_the_tasks_were(self):
        for seed in range(SEEDS // 4):
            draw = random.Random(seed)
            program = [(draw.choice("fg"), draw.sample(range(n), min(n, draw.choice([0, 0, 2])))) for n in range(60)]
            stored = self.run_program(seed, {}, program).stored
            again = self.run_program(seed + 1, dict(stored), program)
            self.assertEqual([task for task, _ in again.sent if not task.earlier], [], seed)

            # Another result of the first call makes all results stale that depend on it.
            del stored["key 0"]
            stale = {0}
            for position, (_, inputs) in enumerate(program):
                stale.update([position] if stale.intersection(inputs) else [])
            third = self.run_program(seed + 2, stored, program)
            computed = {third.calls.index(call) for task, calls in third.sent if not task.earlier for call in calls}
            self.assertEqual(computed, stale, seed)


if __name__ == "__main__":
    unittest.main()
