"""PyTorch's tensors, settings and seeds in calls. Each program imports it several times, so there are few of them."""

import re
import unittest

from tools import ProgramTest

HEAD = """
import pytasks, torch
from checks import error_of, same, same_call
from pytasks import task
from torch import nn
"""


def told(warnings):
    return sorted(re.findall(r"(?:pytasks|RuntimeWarning): (.*)", warnings))


class Values(ProgramTest):
    def test_every_way_to_call(self):
        self.write({"job.py": HEAD + """
@task(exact=True)
def echo(value): return value
@task
def typed(x: torch.Tensor, more: list[torch.FloatTensor] = []): return [str(one.dtype) for one in (x, *more)]
@task
def plain(): return torch.ones(3000, 2, dtype=torch.float16)
@task
def keeps(x: torch.Tensor): assert x.dtype is torch.float16
@task
def scale(x: torch.Tensor): x.data[0] *= 2
@task
def reads(x: torch.Tensor): return x.double().sum().item()
@task(cache=True, exact=True)
def stamp(x): return __import__("os").urandom(8)
@task(exact=True, max_attempts=2)
def train(fails):
    torch.manual_seed(0)
    model, run = nn.Sequential(nn.Linear(3, 300), nn.Dropout(), nn.Linear(300, 30)), pytasks.current()
    optimizer, first = torch.optim.Adam(model.parameters()), 0
    if run.saved:
        model.load_state_dict(run.saved["model"])
        optimizer.load_state_dict(run.saved["optimizer"])
        torch.set_rng_state(run.saved["random"])
        first = run.saved["epoch"]
    for epoch in range(first, 4):
        optimizer.zero_grad()
        loss = model(torch.rand(8, 3)).square().mean()
        loss.backward()
        optimizer.step()
        run.save(dict(model=model.state_dict(), optimizer=optimizer.state_dict(), epoch=epoch + 1, loss=loss,
                      random=torch.get_rng_state()))
        if fails and epoch == 1:
            raise OSError("once")
    return first, loss.item()
def double(x, by=2): return x * by
def fill(x): x += 1
if __name__ == "__main__":
    data = torch.rand(400, 100).bfloat16()
    assert torch.equal(echo.remote(echo.submit(data.T)), data.T)
    print(typed.remote(data, [torch.tensor(1), data]), typed.remote([[1, None]]))
    with pytasks.workflow("tensors") as flow:
        keeps.submit(plain.submit())
    assert flow.wait() == "SUCCESS"
    assert plain.remote() == plain().tolist() and same(reads, data) and same(reads, torch.tensor(2.5))
    scale.remote(data)
    assert stamp.remote(data[1:]) == stamp.remote(data[1:].clone()) != stamp.remote(data[:-1])
    resumed, whole = train.remote(True), train.remote(False)
    print(resumed[0], whole[0], resumed[1] == whole[1])
    with pytasks.Executor(1) as pool:
        assert torch.equal(torch.stack(list(pool.map(double, data, [data[0]] * 400))), data * data[0])
        assert torch.equal(pool.submit(double, pool.submit(double, data)).result(), data * 4)
        pool.submit(fill, torch.zeros(2).share_memory_()).result()
"""})
        output, warnings = self.python("job.py")
        self.assertEqual(output.split("\n"), [
            "['torch.bfloat16', 'torch.int64', 'torch.bfloat16'] ['torch.float32']", "2 0 True",
        ])
        expected = ["a call has changed a tensor that a local pool would share", "scale", "plain has a Tensor"]
        self.assertEqual([[word for word in expected if word in text] for text in told(warnings)],
                         [[word] for word in expected], warnings)

    def test_a_changed_argument(self):
        self.write({"job.py": HEAD + """
def fill(x): x += 1
def scale(x): return {"scaled": x.mul_(2)[:1]}
if __name__ == "__main__":
    with pytasks.Executor(1) as pool:
        pool.submit(scale, torch.zeros(4)).result()
        print("pytasks: before fill", file=__import__("sys").stderr)
        list(pool.map(fill, torch.zeros(4).split(2)))
"""})
        before, after = self.python("job.py")[1].split("before fill")
        self.assertEqual([text.count("a local pool would share") for text in (before, after)], [0, 1])

    def test_a_trained_model(self):
        self.write({"job.py": HEAD + """
def predict(model): return model(torch.ones(1)).item()
def train(model):
    model(torch.ones(1)).backward()
    torch.optim.SGD(model.parameters(), 0.1).step()
def weights(model): return train(model) or model.state_dict()
def trained(model): return train(model) or model
if __name__ == "__main__":
    with pytasks.Executor(1) as pool:
        model = nn.Sequential(*[nn.Linear(1, 1) for _ in range(60)])
        for harmless in predict, weights, trained:
            pool.submit(harmless, model).result()
        print("pytasks: before train", file=__import__("sys").stderr)
        pool.submit(train, model).result()
"""})
        before, after = self.python("job.py")[1].split("before train")
        self.assertEqual([text.count("a local pool would share") for text in (before, after)], [0, 1])

    def test_a_named_run_resumes(self):
        self.write({"job.py": HEAD + """
def stamp(x, model): return __import__("os").urandom(4).hex()
if __name__ == "__main__":
    torch.manual_seed(1)
    with pytasks.run("tensors"), pytasks.Executor(1) as pool:
        print(*pool.map(stamp, torch.rand(4, 3000).split(2), [nn.Linear(2, 2)] * 2))
"""})
        self.assertEqual(self.quiet("job.py"), self.quiet("job.py"))


class State(ProgramTest):
    def test_settings_and_variables_arrive(self):
        self.write({"job.py": HEAD + """
class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(2, 2)
    def forward(self, x): return self.layer(x)
torch.manual_seed(3)
model, noise = Net(), torch.empty(2).normal_()
state = torch.zeros(4)
half = state[:2]
@task
def seen():
    y = model(noise)
    return [y.requires_grad, str(y.dtype), str(torch.ones(1).dtype), y.tolist()]
@task
def write(x):
    state[0] = x
    return half.tolist()
if __name__ == "__main__":
    with pytasks.Executor(1) as pool:
        def check():
            assert pool.submit(seen).result() == same(seen)
            print(*seen()[:3])
        with torch.inference_mode():
            check()
        check()
        with torch.autocast("cpu"):
            check()
        torch.set_default_dtype(torch.float64)
        check()
        state[1] = 5
        print(pool.submit(write, 7).result(), same(write, 8))
"""})
        self.assertEqual(self.quiet("-W", "ignore:write ran in another process", "job.py").split("\n"), [
            "False torch.float32 torch.float32", "True torch.float32 torch.float32",
            "True torch.bfloat16 torch.float32", "True torch.float32 torch.float64", "[7.0, 5.0] [8.0, 5.0]",
        ])

    def test_lost_seeds_and_random_weights(self):
        self.write({"job.py": HEAD + """
small, large, loaded = nn.Linear(2, 2), nn.Sequential(nn.Linear(600, 600)), nn.Linear(1, 1, bias=False)
loaded.load_state_dict({"weight": torch.ones(1, 1)})
own = torch.Generator()
@task
def weights(): return [small.bias.tolist(), loaded.weight.item()]
@task
def draws(): return torch.randn(1).item()
@task
def seeds(seed):
    torch.manual_seed(seed)
    return torch.randn(1).item()
@task
def private(): return torch.rand(1, generator=own).item()
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
placed, drawn = nn.LayerNorm(2).to(DEVICE), nn.Linear(1, 1).to(DEVICE)
@task
def on_device(): return placed(torch.ones(2, device=DEVICE)).tolist()
@task
def differs(): return drawn.bias.item()
def bias(): return large[0].bias.tolist()
if __name__ == "__main__":
    torch.manual_seed(7)
    same(weights), draws.remote(), same(seeds, 1), same(private), same_call(bias)
    same(on_device), same_call(on_device)
    same(differs), same_call(differs)
"""})
        warnings = told(self.python("job.py")[1])
        expected = ["draws draws from torch"]
        self.assertEqual([[word for word in expected if word in text] for text in warnings],
                         [[word] for word in expected], warnings)

    def test_workers_with_the_same_numbers(self):
        self.write({"job.py": HEAD + """
def hidden(): return nn.functional.dropout(torch.ones(9)).tolist()
if __name__ == "__main__":
    torch.manual_seed(7)
    with pytasks.Executor(1, initializer=torch.manual_seed, initargs=[1], max_tasks_per_child=1) as pool:
        print(pool.submit(hidden).result() == pool.submit(hidden).result())
"""})
        output, warnings = self.python("job.py")
        self.assertEqual(output, "True")
        self.assertIn("hidden draws from torch, but workers do not continue", warnings)
        self.assertIn("several workers have drawn the same random numbers from torch", warnings)


if __name__ == "__main__":
    unittest.main()
