"""Tests the tensors of PyTorch as exact values and in pickles. exact_test.go runs it with and without NumPy."""

import contextlib
import io
import json
import os
import pickle
import random
import sys
import unittest
import unittest.mock
import warnings

if os.environ.get("WITHOUT_NUMPY"):
    sys.modules["numpy"] = None

import torch  # noqa: E402
from exact_fuzz import fuzz  # noqa: E402
from exact_values import ROUNDS, SEED, trip  # noqa: E402
from travel import WAYS, digests, parcel_of, pickled, sizes  # noqa: E402

from pytasks._base import notices  # noqa: E402
from pytasks._base.json_text import JSONError  # noqa: E402
from pytasks._program import options, pickling, views  # noqa: E402
from pytasks._values import plain as conversions  # noqa: E402
from pytasks._values.exact import DecodeError, decode, encode, plain  # noqa: E402


class Image(torch.Tensor):
    pass


def samples(rows):
    grid = torch.arange(rows * 6.0).reshape(rows, 6)
    for name in "bool uint8 int16 int64 uint32 float16 bfloat16 float64 complex64 float8_e4m3fn".split():
        yield (grid % 100).to(getattr(torch, name))
    yield from (grid.T, grid[1:], grid[:, 2], grid[::2, 1:4].T, grid[:0], grid[1, 1], grid[0].expand(3, 6))
    yield from (grid[:, :1].expand(rows, 9), grid.flatten().unfold(0, 3, 1))
    yield from ((grid * 1j).conj(), (grid * 1j).conj().imag)
    yield grid.reshape(1, 2, rows, 3).contiguous(memory_format=torch.channels_last)
    yield from (torch.nn.Parameter(grid), torch.nn.Parameter(grid.long(), False), grid.clone().requires_grad_())
    yield from (torch.tensor(float("inf")), torch.nn.Buffer(grid))
    with torch.inference_mode():
        made = grid + 1
    yield made


def picture(tensor):
    items = tensor.tolist() if tensor.dtype != torch.float8_e4m3fn else tensor.float().tolist()
    return type(tensor), tensor.dtype, tensor.shape, tensor.requires_grad, vars(tensor), items


@contextlib.contextmanager
def told():
    notices._told.clear()
    with contextlib.redirect_stderr(io.StringIO()) as text:
        yield text


class TensorsTest(unittest.TestCase):
    def test_same_type_and_value(self):
        for way in (*WAYS, lambda sent: pickle.loads(pickle_in_band(sent))):
            for sent in (*samples(4), *samples(12_000)):
                got = way(sent)
                self.assertTrue(picture(got) == picture(sent), (way, sent))
                self.assertIsNone(got._base)
            for sent in torch.bfloat16, torch.device("cuda:1"), torch.Size([2, 3]):
                self.assertEqual(repr(way(sent)), repr(sent))

    def test_strides_stay(self):
        image = torch.rand(2, 3, 4, 5).contiguous(memory_format=torch.channels_last)
        for way in WAYS:
            for sent in image, torch.rand(3, 4).T, torch.rand(3).expand(2, 3):
                self.assertEqual(way(sent).stride(), sent.stride())

    def test_a_copy_can_be_changed(self):
        for way in WAYS:
            for count in 3, 100_000:
                sent = torch.zeros(count)
                self.assertEqual((way(sent).add_(1).sum(), sent.sum()), (count, 0))
            self.assertEqual(way(torch.zeros(3)).resize_(9).shape, (9,))

    def test_a_view_sends_only_its_own_bytes(self):
        data = torch.rand(2000, 1000)
        for part in data[100:125], data[:, :12], data[:25].expand(50, 25, 1000), torch.nn.Parameter(data[:25]):
            self.assertLess(max(sizes(part)), 102_000)
        got = pickling.dump([data[:25].as_subclass(Image)])
        self.assertEqual([len(buffer) for buffer in got.buffers], [100_000])
        self.assertIs(type(pickled(data[:25].as_subclass(Image))), Image)

    def test_equal_values_have_equal_keys(self):
        for rows in 3, 9000:
            data = torch.rand(rows + 1, 4)
            self.assertEqual(digests(data[1:]), digests(data[1:].clone()))
            self.assertTrue(all(a != b for a, b in zip(digests(data[1:]), digests(data[:-1]))))
        models = [torch.manual_seed(1) and torch.nn.Linear(3, 2) for _ in range(2)]
        self.assertEqual(*(parcel_of(model) for model in models))

    def test_training_continues(self):
        def new():
            model = torch.nn.Sequential(torch.nn.Linear(3, 3), torch.nn.BatchNorm1d(3), torch.nn.Linear(3, 3))
            model[2].weight = model[0].weight
            return model, torch.optim.Adam(model.parameters())

        def step(model, optimizer):
            optimizer.zero_grad()
            model(data).square().sum().backward()
            optimizer.step()
            return model(data).tolist()

        data = torch.rand(5, 3)
        for way in WAYS:
            first, second = new(), new()
            step(*first)
            states = way([part.state_dict() for part in first])
            self.assertEqual(states[0]._metadata, first[0].state_dict()._metadata)
            self.assertEqual(states[0]["0.weight"].data_ptr(), states[0]["2.weight"].data_ptr())
            self.assertTrue(torch.equal(way(first[0][0].bias).grad, first[0][0].bias.grad))
            for part, state in zip(second, states):
                part.load_state_dict(state)
            self.assertEqual(step(*second), step(*first))

    def test_gradients_are_not_swallowed(self):
        loss = trip(torch.ones(2, requires_grad=True).sum())
        self.assertEqual((loss.item(), loss.requires_grad, loss.is_leaf), (2, True, False))
        with self.assertRaisesRegex(RuntimeError, "comes from another process"):
            (loss * 2).backward()

    def test_other_tensors_are_pickled_and_the_advice_works(self):
        dense = torch.eye(3)
        hooked = dense.clone().requires_grad_()
        hooked.register_hook(print)
        for sent, advice, follow in [
            (dense.to_sparse(), "to_dense", torch.Tensor.to_dense),
            (dense.to_sparse_csr(), "to_dense", torch.Tensor.to_dense),
            (torch.quantize_per_tensor(dense, 0.5, 0, torch.qint8), "dequantize", torch.Tensor.dequantize),
            (torch.nested.nested_tensor(list(dense)), "unbind", lambda x: x.unbind()),
            (dense.as_subclass(Image), "as_subclass", lambda x: x.as_subclass(torch.Tensor)),
            (hooked, "detach", torch.Tensor.detach),
            (dense.to("meta"), "shape and dtype", lambda x: (x.shape, x.dtype)),
            (torch.nn.Linear(1, 1), "state_dict", lambda x: x.state_dict()),
        ]:
            with self.assertRaisesRegex(JSONError, advice):
                encode(sent)
            for value in follow(pickled(sent)), trip(follow(sent)):
                self.assertEqual(repr(value), repr(follow(sent)))
        self.assertIsInstance(pickled(torch.nn.LazyLinear(2)).weight, torch.nn.UninitializedParameter)

    def test_a_device_that_is_missing(self):
        sent = torch.ones(2)
        with unittest.mock.patch.object(torch.Tensor, "is_cpu", False):
            with unittest.mock.patch.object(torch.Tensor, "device", torch.device("cuda:7")):
                tree, parcel = encode(sent), parcel_of(sent)
        for read in lambda: decode(tree), lambda: pickling.load(parcel, False)[0]:
            with told() as text:
                self.assertEqual(read().tolist(), [1, 1])
            self.assertIn("a tensor from cuda:7 arrives on", text.getvalue())

    def test_a_write_to_shared_memory_is_noticed(self):
        got = pickled(torch.zeros(3).share_memory_(), is_worker=True)
        with told() as text:
            for _ in range(2):
                pickling.check_shared_tensors()
            self.assertEqual(text.getvalue(), "")
            got.data[1] = 1
            pickling.check_shared_tensors()
        self.assertIn("the change is lost", text.getvalue())

    def test_views_of_variables_stay_connected(self):
        state = torch.zeros(4, 4)
        group, = views.overlapping([state[0], state[:, 1], torch.zeros(2)])
        reduced = pickling.reduce_views(group)[1]
        parcel = pickling.dump(group, inspect=lambda obj: reduced.get(id(obj))).parcel(b"".join)
        places = [(trip(part), 4 * part.storage_offset(), views.layout_of(part).strides) for part in group]
        for row, column in pickling.load(parcel, True), views.joined(64, places):
            row += 1
            self.assertEqual(column.tolist(), [1, 0, 0, 0])

    def test_settings(self):
        def seen():
            return (torch.ones(1, 1) @ torch.ones(1, 1, requires_grad=True)).__repr__(), list(options.read_torch(torch))

        usual = seen()
        with torch.no_grad(), torch.autocast("cpu", torch.bfloat16):
            values, wanted = options.Options("", False).read(), seen()
        before = options.apply(json.loads(json.dumps(values)))
        self.assertEqual(seen(), wanted)
        options.apply(before)
        self.assertEqual(seen(), usual)

    def test_what_other_callers_see(self):
        for sent in torch.eye(2), torch.tensor(3), torch.ones(2, dtype=torch.bfloat16), torch.tensor([float("nan")]):
            self.assertEqual(plain(encode(sent)), json.loads(conversions.encode(sent)))
        if sys.modules["numpy"]:
            sent = torch.rand(100, 200).T
            file = plain(encode(sent))["file"]
            self.assertEqual(sys.modules["numpy"].load(io.BytesIO(file._buffer())).tolist(), sent.tolist())

    def test_earlier_releases_get_no_tensors(self):
        with self.assertRaisesRegex(JSONError, "upgrade all nodes"):
            encode({"a": torch.ones(1)}, is_current=lambda: False)

    def test_damaged_values(self):
        values = list(samples(4))
        fuzz(self, random.Random(SEED), lambda rng: rng.choice(values), ROUNDS)
        for change in {"dtype": "qint32"}, {"dtype": "load"}, {"shape": [9]}, {"state": {"add": 1}}, {"order": [4]}:
            with self.assertRaises(DecodeError):
                decode({**encode(torch.ones(2)), **change})


def pickle_in_band(value):
    """Returns a pickle for a reader that has none of our code, as earlier releases lack it."""
    file = io.BytesIO()
    pickling.reductions.Pickler(file, 5).dump(value)
    assert b"pytasks" not in file.getvalue()
    return file.getvalue()


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    unittest.main(warnings="ignore")
