"""Carries a trace from a caller to its tasks. It uses OpenTelemetry and Sentry only if the program imports them."""

from __future__ import annotations

import re
import sys

from .._base import runtime
from .._base.errors import is_failure

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Iterator

TRACEPARENT = re.compile(r"(?!ff)[0-9a-f]{2}-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2}")


def current_traceparent() -> str:
    """Returns the W3C traceparent for a task that this code submits, or "". It is that of the active span of
    OpenTelemetry or Sentry, or else that of the running call."""
    found = of_opentelemetry() if "opentelemetry.trace" in sys.modules else ""
    if not found and "sentry_sdk" in sys.modules:
        from .sentry import traceparent

        found = traceparent()
    if found and TRACEPARENT.fullmatch(found):
        return found
    return getattr(runtime.runtime.current(), "traceparent", "") or ""


def of_opentelemetry() -> str:
    current_span = getattr(sys.modules["opentelemetry.trace"], "get_current_span", None)  # None during its import
    span = current_span().get_span_context() if current_span else None
    if span is None or not span.is_valid:
        return ""
    return "00-%032x-%016x-%02x" % (span.trace_id, span.span_id, span.trace_flags)


def parent_context(call: Any) -> Any:
    """Returns OpenTelemetry's context with the span that has submitted a call."""
    from opentelemetry import context, trace  # type: ignore[import]

    if not TRACEPARENT.match(call.traceparent or ""):
        return trace.set_span_in_context(trace.INVALID_SPAN, context.get_current())
    trace_id, span_id, flags = (int(part, 16) for part in call.traceparent.split("-")[1:4])
    parent = trace.SpanContext(trace_id, span_id, is_remote=True, trace_flags=trace.TraceFlags(flags))
    return trace.set_span_in_context(trace.NonRecordingSpan(parent), context.get_current())


def in_context(call: Any) -> Iterator[None]:
    """A hook that makes OpenTelemetry's spans in a call continue its trace."""
    from opentelemetry import context

    token = context.attach(parent_context(call))
    try:
        yield
    finally:
        context.detach(token)


def in_span(call: Any) -> Iterator[None]:
    """Is like in_context, but adds a span for the attempt."""
    from opentelemetry import trace

    attributes = {"messaging.system": "pytasks", "messaging.message.id": call.id, "pytasks.attempt": call.attempt}
    with trace.get_tracer("pytasks").start_as_current_span(
        call.type, parent_context(call), trace.SpanKind.CONSUMER, attributes,
        record_exception=False, set_status_on_exception=False,
    ) as span:
        try:
            yield
        except BaseException as err:
            if is_failure(err):
                span.record_exception(err)
                span.set_status(trace.Status(trace.StatusCode.ERROR, type(err).__name__))
            raise
