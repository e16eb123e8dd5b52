"""Connects tasks to Sentry's SDK, versions 1 and 2. Only programs that have imported the SDK load this file."""

from __future__ import annotations

import contextlib
import sys
from typing import Any, Iterator

from .._base.errors import is_failure
from .._base.runtime import has_running_loop

FLUSH_SECONDS = 2


def sdk() -> Any:
    return sys.modules.get("sentry_sdk")


def is_version_2() -> bool:
    return hasattr(sdk(), "isolation_scope")


def client() -> Any:
    """Returns the SDK's client, or None before sentry_sdk.init."""
    if is_version_2():
        found = sdk().get_client()
        return found if found.is_active() else None
    return sdk().Hub.current.client if hasattr(sdk(), "Hub") else None


def traceparent() -> str:
    """Returns the W3C form of the SDK's current trace, or ""."""
    active = client()
    if active is None:
        return ""
    span = sdk().get_current_span() if is_version_2() else sdk().Hub.current.scope.span
    if span is not None:
        return "00-%s-%s-%s" % (span.trace_id, span.span_id, "01" if span.sampled else "00")
    # Without tracing, the SDK still has a trace for each request, which links its errors. With tracing, the worker
    # should decide about sampling, and a traceparent cannot leave that open.
    has_tracing = active.options.get("traces_sample_rate") is not None or active.options.get("traces_sampler")
    if has_tracing or not hasattr(sdk(), "get_traceparent"):
        return ""
    parts = (sdk().get_traceparent() or "").split("-")
    return "00-%s-%s-%s" % (parts[0], parts[1], "01" if parts[2:] == ["1"] else "00") if len(parts) > 1 else ""


def in_scope(call: Any) -> Iterator[None]:
    """A hook that gives a call its own scope and transaction, and reports its exception."""
    if client() is None:
        try:
            yield
        except BaseException as err:
            if client() is not None and is_failure(err):  # the task has called sentry_sdk.init
                with own_scope(call):
                    report(err)
            raise
        return
    with own_scope(call), sdk().start_transaction(transaction_of(call)) as transaction:
        try:
            yield
        except BaseException as err:
            transaction.set_status("internal_error" if is_failure(err) else "aborted")
            if is_failure(err):
                report(err)  # not raised here, where the transaction would count a Retry as an error, too
        else:
            transaction.set_status("ok")


@contextlib.contextmanager
def own_scope(call: Any) -> Iterator[None]:
    """Keeps the tags and breadcrumbs of a call from other calls."""
    with contextlib.ExitStack() as stack:
        if is_version_2():
            scope = stack.enter_context(sdk().isolation_scope())
        else:
            scope = stack.enter_context(sdk().Hub(sdk().Hub.current)).scope
        scope.clear_breadcrumbs()
        scope.set_tag("pytasks.task_id", call.id)
        scope.set_tag("pytasks.task", call.type)
        scope.set_context("pytasks", {
            "id": call.id, "type": call.type, "attempt": call.attempt, "node": call.node, "parent": call.parent,
        })
        yield


def transaction_of(call: Any) -> Any:
    headers = {}
    if call.traceparent:
        trace_id, span_id, flags = call.traceparent.split("-")[1:4]
        headers["sentry-trace"] = "%s-%s-%d" % (trace_id, span_id, int(flags, 16) & 1)
    details = {"op": "queue.task.pytasks", "name": call.type, "source": "task"}
    if hasattr(sdk(), "continue_trace"):
        return sdk().continue_trace(headers, **details)
    return sys.modules["sentry_sdk.tracing"].Transaction.continue_from_headers(headers, **details)


def report(err: BaseException) -> None:
    event, hint = sys.modules["sentry_sdk.utils"].event_from_exception(
        err, client_options=client().options, mechanism={"type": "pytasks", "handled": False}
    )
    sdk().capture_event(event, hint=hint)
    if not has_running_loop():  # other calls may need the loop
        flush()  # the node may kill the process as soon as it has the error


def flush() -> None:
    if client() is not None:
        client().flush(timeout=FLUSH_SECONDS)
