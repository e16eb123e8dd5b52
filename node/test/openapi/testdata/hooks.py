"""Adapts Schemathesis to a node that TestSchemathesis has seeded."""

import collections
import itertools
import os
import random
import re
from collections.abc import Mapping

import requests
import schemathesis

TASK_TYPE = "kinds.main.square"
WAIT = re.compile(r"(?<=[?&]wait=)\d{1,3}(\.\d+)?[sm]?(?=&|$)")

# The objects that exist, by the first word of the path.
SEEDED = collections.defaultdict(lambda: itertools.repeat("seeded"), {
    "task": itertools.cycle(["seeded", "failed", "waiting"]),
    "workflows": itertools.repeat(os.environ["WORKFLOW"]),
    "files": itertools.repeat(os.environ["FILE"]),
    "folders": itertools.repeat(os.environ["FILE"]),  # only the form is right
    "nodes": itertools.repeat("n1"),
    "packs": itertools.repeat("kinds"),
    "run": itertools.repeat(TASK_TYPE),
    "limits": itertools.repeat("test.main.fail"),
})
sent = collections.Counter()
chance = random.Random(0)


@schemathesis.check
def no_internal_error(ctx, response, case):
    """Unlike Schemathesis's own check, this one allows 503, which the API documents."""
    assert response.status_code < 500 or response.status_code == 503, "the status is %d" % response.status_code


@schemathesis.hook
def before_call(ctx, case, kwargs):
    """Lets every second request name objects that exist, and have few options, so that it may be valid."""
    if case.path == "/mailboxes/{name}" and isinstance(case.body, dict) and case.body.get("wait") is True:
        case.body = {**case.body, "wait": False}  # each would take 5 s
    sent[case.operation.label] += 1
    if sent[case.operation.label] % 2 == 0:
        return
    names = SEEDED[case.path.split("/")[1]]
    for name in list(case.path_parameters or {})[:2]:
        case.path_parameters[name] = next(names)
    if isinstance(case.query, Mapping):
        case.query = two_of(case.query)
    case.body = {"x": 2} if case.path == "/run/{type}" else with_real_tasks(case.body)


def two_of(options):
    return dict(chance.sample(list(options.items()), min(2, len(options))))


def with_real_tasks(value):
    """Returns a body whose tasks and steps have a type that exists."""
    if isinstance(value, list):
        return [with_real_tasks(item) for item in value]
    if not isinstance(value, dict):
        return value
    if "type" in value and ("args" in value or "name" in value):
        name = {"name": "step%d" % chance.randrange(100)} if "name" in value else {}
        return {**two_of(value), **name, "type": TASK_TYPE, "args": {"x": 2}}
    return {name: with_real_tasks(item) for name, item in value.items()}


@schemathesis.hook
def after_call(ctx, case, response):
    if response.request.method != case.operation.method.upper():  # it also tries methods that a path lacks
        return
    is_locked_out = response.status_code == 401 and b'"code":"token_' in response.content
    with open("statuses", "a") as file:
        print("locked" if is_locked_out else response.status_code, case.operation.label, file=file)


send = requests.adapters.HTTPAdapter.send


def send_without_waiting(self, request, **options):
    """Shortens a valid ?wait=, and does not read streams, which may never end."""
    request.url = WAIT.sub("0.01", request.url)
    response = send(self, request, **options)
    if "Content-Length" not in response.headers and response.headers.get("Content-Type") != "application/json":
        response.close()
        response._content, response._content_consumed = b"", True
    return response


requests.adapters.HTTPAdapter.send = send_without_waiting
