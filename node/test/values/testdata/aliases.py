"""A pydantic model with aliases is sent in a form that the same model accepts."""

import json
import unittest
import warnings

import models
from models import ANN, CASES, READS_NAMES, Team, User, validate
from support import Case, rest

from pytasks import task, workflow

Size = getattr(models, "Size", dict)


@task
def is_case(n: int, data):
    return validate(type(CASES[n]), data) == CASES[n]


@task
def case(n: int):
    return CASES[n]


@task
def cases():
    yield from CASES


@task
def crowd(size: int):
    return {"users": [CASES[0]] * size, "limit": float("inf")}


@task(exact=True)
def echo(value):
    return value


@task
def typed(user: User = None, team: Team = None):
    return repr(user or team)


@task
def sized(size: Size):
    return size


class Aliases(Case):
    def setUp(self):
        super().setUp()
        warnings.filterwarnings("ignore", "pytasks: .* converted to JSON")

    def test_arguments_and_results(self):
        for n, (model, item) in enumerate(zip(CASES, cases.stream())):
            with self.subTest(type(model).__name__):
                self.assertTrue(is_case.remote(n, model))
                self.assertEqual(validate(type(model), case.remote(n)), model)
                self.assertEqual(validate(type(model), item), model)
                self.same(echo.remote(model), model)

    def test_large_results(self):
        for size in 2, 30_000, 60_000:  # the node takes 2 MiB
            self.assertTrue(crowd.remote(size) == {"users": [ANN] * size, "limit": float("inf")}, size)

    def test_between_steps(self):
        with workflow("aliases"):
            made = case.submit(0)
            checked, shown = is_case.submit(0, made), typed.submit(made)
        self.assertEqual((made.result(), checked.result(), shown.result()), (ANN, True, repr(CASES[0])))

    def test_rest_callers_get_names_and_can_send_them_back(self):
        for future in case.submit(0), echo.submit(CASES[0]):
            future.result()
            self.assertEqual(rest("/task/" + future.id)["result"], {"user_name": "ann", "born": "2000-01-02"})
        for name, model in ("user", CASES[0]), ("team", CASES[5]):
            dump = model.model_dump_json if hasattr(model, "model_dump") else model.json
            for by_alias in (False, True) if READS_NAMES else (True,):
                self.assertEqual(typed.remote(**{name: json.loads(dump(by_alias=by_alias))}), repr(model))

    @unittest.skipUnless(models.IS_NEW, "pydantic 1 has no aliases in dataclasses")
    def test_dataclass(self):
        self.assertEqual([sized.remote(size) for size in (Size(cm=3), {"cm": 3})], [{"cm": 3}] * 2)
        future = sized.submit({"cm": 3})
        future.result()
        self.assertEqual(rest("/task/" + future.id)["result"], {"in_cm": 3})


if __name__ == "__main__":
    unittest.main()
