"""Connects tasks to Sentry's SDK, versions 1 to 3. Only programs that have imported the SDK load this file."""

from __future__ import annotations

import contextlib
import sys
from typing import Any, Iterator

from .._base.errors import is_failure
from .._base.runtime import has_running_loop

FLUSH_SECONDS = 2
OPERATION = "queue.task.pytasks"


def sdk() -> Any:
    return sys.modules.get("sentry_sdk")


def has_scopes() -> bool:
    """Version 1 has a Hub instead."""
    return hasattr(sdk(), "isolation_scope")


def client() -> Any:
    """Returns the SDK's client, or None before sentry_sdk.init."""
    if has_scopes():
        found = sdk().get_client()
        return found if found.is_active() else None
    return sdk().Hub.current.client if hasattr(sdk(), "Hub") else None


def traceparent() -> str:
    """Returns the W3C form of the SDK's current trace, or ""."""
    active = client()
    if active is None:
        return ""
    span = sdk().get_current_span() if has_scopes() else sdk().Hub.current.scope.span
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
    """A hook that gives a call its own scope and span, and reports its exception."""
    if client() is None:
        try:
            yield
        except BaseException as err:
            if client() is not None and is_failure(err):  # the task has called sentry_sdk.init
                with own_scope(call) as scope:
                    report(scope, err)
            raise
        return
    with own_scope(call) as scope, start_span(call) as span:
        try:
            yield
        except BaseException as err:
            set_status(span, "internal_error" if is_failure(err) else "aborted")
            if is_failure(err):
                report(scope, err)  # not raised here, where the span would count a Retry as an error, too
        else:
            set_status(span, "ok")


@contextlib.contextmanager
def own_scope(call: Any) -> Iterator[Any]:
    """Keeps the tags and breadcrumbs of a call from other calls."""
    with contextlib.ExitStack() as stack:
        if has_scopes():
            scope = stack.enter_context(sdk().isolation_scope())
        else:
            scope = stack.enter_context(sdk().Hub(sdk().Hub.current)).scope
        scope.clear_breadcrumbs()
        scope.set_tag("pytasks.task_id", call.id)
        scope.set_tag("pytasks.task", call.type)
        scope.set_context("pytasks", {
            "id": call.id, "type": call.type, "attempt": call.attempt, "node": call.node, "parent": call.parent,
        })
        yield scope


def start_span(call: Any) -> Any:
    """Returns the outermost span of a call. Before version 3, that is a transaction."""
    headers = {}
    if call.traceparent:
        trace_id, span_id, flags = call.traceparent.split("-")[1:4]
        headers["sentry-trace"] = "%s-%s-%d" % (trace_id, span_id, int(flags, 16) & 1)
    if not hasattr(sdk(), "start_transaction"):
        sdk().continue_trace(headers)
        return sdk().start_span(name=call.type, parent_span=None, attributes={
            "sentry.op": OPERATION, "sentry.segment.name.source": "task",
            "pytasks.task_id": call.id, "pytasks.task": call.type,
        })
    resume = getattr(sdk(), "continue_trace", None) or sdk().tracing.Transaction.continue_from_headers
    return sdk().start_transaction(resume(headers, op=OPERATION, name=call.type, source="task"))


def set_status(span: Any, status: str) -> None:
    if hasattr(sdk(), "start_transaction"):
        span.set_status(status)
    elif status == "internal_error":  # version 3 has only "ok" and "error"
        span.status = "error"


def report(scope: Any, err: BaseException) -> None:
    def mark_unhandled(event: Any, hint: Any) -> Any:
        if hint.get("exc_info", (None, None))[1] is err:
            for value in event.get("exception", {}).get("values", ()):
                mechanism: dict[str, Any] = {**(value.get("mechanism") or {}), "handled": False}
                value["mechanism"] = mechanism
                if mechanism.get("type") != "chained":
                    mechanism["type"] = "pytasks"
        return event

    scope.add_event_processor(mark_unhandled)
    sdk().capture_exception(err)
    if not has_running_loop():  # other calls may need the loop
        flush()  # the node may kill the process as soon as it has the error


def flush() -> None:
    if client() is not None:
        client().flush(timeout=FLUSH_SECONDS)
