"""Joins the application's OpenTelemetry traces. It does nothing until the application imports it."""

import functools
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any

lazy from opentelemetry import trace
lazy from opentelemetry.trace import NoOpTracer, Span, SpanKind, StatusCode, Tracer, TracerProvider
lazy from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

lazy from .gen.external_worker_service_pb2 import TaskToRun

#: A sampled trace, whose ID passes a sampler of any ratio above zero.
PROBE = {"traceparent": "00-00000001000000010000000000000000-0000000000000001-01"}


def is_tracing() -> bool:
    return sys.modules.get("opentelemetry.trace") is not None


def active_trace_context() -> tuple[str, str]:
    """The W3C traceparent and tracestate of the active span. Both are empty if there is none."""
    if not is_tracing():
        return "", ""
    # A provider that records nothing has made no sampling decision for the mesh to follow.
    is_sampled = trace.get_current_span().get_span_context().trace_flags.sampled
    if not is_sampled and sdk_provider() is not None and not records_spans():
        return "", ""
    headers: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(headers)
    return headers.get("traceparent", ""), headers.get("tracestate", "")


def start_attempt_span(assigned: TaskToRun, started_at_ms: int = 0) -> Span | None:
    """Its parent is the task's submission, and never the active span."""
    if not is_tracing():
        return None
    headers = {"traceparent": assigned.traceparent, "tracestate": assigned.tracestate}
    # The names match src/platform/tracing/tracing.ts.
    attributes: dict[str, str | int] = {
        "messaging.system": "taskmesh",
        "messaging.system.name": "taskmesh",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": assigned.queue,
        "messaging.message.id": assigned.task_id,
        "taskmesh.task.type": assigned.type,
        "taskmesh.attempt": assigned.attempt,
    }
    # Here and below, a broken sampler or span processor must not change a task's outcome.
    with suppress(Exception):
        return _tracer_of(trace.get_tracer_provider()).start_span(
            f"process {assigned.queue}",
            TraceContextTextMapPropagator().extract(headers),
            SpanKind.CONSUMER,
            attributes,
            start_time=started_at_ms * 1_000_000 or None,
        )
    return None


@contextmanager
def step_span(name: str) -> Iterator[None]:
    span = None
    if is_tracing():
        with suppress(Exception):
            span = _tracer_of(trace.get_tracer_provider()).start_span(f"step {name}")
    try:
        with activated(span):
            yield
    except Exception as error:
        fail_span(span, type(error).__name__, error)
        raise
    finally:
        end_span(span)


def activated(span: Span | None) -> AbstractContextManager[object]:
    if span is None:
        return nullcontext()
    return trace.use_span(span, record_exception=False, set_status_on_exception=False)


def fail_span(span: Span | None, error_type: str, error: BaseException | str) -> None:
    if span is None or not span.is_recording():
        return
    span.set_attribute("error.type", error_type)
    with suppress(Exception):
        span.set_status(StatusCode.ERROR, str(error))
        if isinstance(error, BaseException):
            span.record_exception(error)


def end_span(span: Span | None) -> None:
    if span is not None and span.is_recording():
        with suppress(Exception):
            span.end()


def sdk_provider() -> Any:
    """The application's tracer provider, or None if it only has the API, which records nothing."""
    if not is_tracing():
        return None
    provider = trace.get_tracer_provider()
    return provider if hasattr(provider, "force_flush") else None


def records_spans() -> bool:
    """False if every span is dropped. The mesh's spans then continue the trace."""
    provider = sdk_provider()
    return provider is not None and _probe(provider)


def export_spans() -> None:
    """Blocks until the finished spans are exported, which can take as long as the exporter's retries."""
    if provider := sdk_provider():
        with suppress(Exception):
            provider.force_flush()


@functools.lru_cache(maxsize=1)
def _probe(provider: TracerProvider) -> bool:
    """The span never ends, so it is not exported."""
    with suppress(Exception):
        parent = TraceContextTextMapPropagator().extract(PROBE)
        tracer = provider.get_tracer("taskmesh")
        return tracer.start_span("process", parent, SpanKind.CONSUMER).is_recording()
    return False


@functools.lru_cache(maxsize=1)
def _tracer_of(provider: TracerProvider) -> Tracer:
    return provider.get_tracer("taskmesh") if _probe(provider) else NoOpTracer()
