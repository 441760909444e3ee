"""Gives each attempt its own span, and its own scope in Sentry if the application has imported it."""

import json
import sys
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, cast

lazy from opentelemetry.trace import Span

from ..gen.external_worker_service_pb2 import TaskToRun
from ..tracing import activated, end_span, export_spans, fail_span, start_attempt_span

#: How long a process that is about to exit waits for its spans and errors to be sent.
FLUSH_SECONDS = 5.0


class AttemptScope:
    """The handler runs in it, and the worker enters it again to report a timeout or a crash."""

    def __init__(self, assigned: TaskToRun) -> None:
        self.assigned = assigned
        #: The result of `user` in the pool process that runs the handler.
        self.user_of_process = ""
        self.has_logged_error = False
        self._has_started = False
        self._span: Span | None = None
        self._sentry_scope: Any = None

    @contextmanager
    def entered(self, started_at_ms: int = 0) -> Iterator[None]:
        """The span ends with the first block that exits.

        :param started_at_ms: the start of the span, if the handler has run in another process
        """
        if not self._has_started:
            self._has_started = True
            self._span = start_attempt_span(self.assigned, started_at_ms)
        try:
            with self._isolated(), activated(self._span):
                yield
        finally:
            end_span(self._span)

    def fail(self, error_type: str, error: BaseException | str) -> None:
        """Ends the span, so only the first failure counts."""
        fail_span(self._span, error_type, error)
        end_span(self._span)

    @property
    def user(self) -> str:
        """The user that the application has given to Sentry, as JSON. It is empty if there is none."""
        # Sentry has a setter, but no getter.
        if user := getattr(self._sentry_scope, "_user", None):
            with suppress(Exception):
                return json.dumps(user, default=str)
        return ""

    def _isolated(self) -> AbstractContextManager[object]:
        if (sentry := _sentry()) is None:
            return nullcontext()
        if self._sentry_scope is None:
            self._sentry_scope = sentry.Scope.get_isolation_scope().fork()
            self._sentry_scope.clear_breadcrumbs()
            # Every error of the process would otherwise have the same trace ID.
            self._sentry_scope.set_new_propagation_context()
            if ids := "-".join(self.assigned.traceparent.split("-")[1:3]):
                self._sentry_scope.generate_propagation_context({"sentry-trace": ids})
        if self.user_of_process:
            self._sentry_scope.set_user(json.loads(self.user_of_process))
        return cast(AbstractContextManager[object], sentry.use_isolation_scope(self._sentry_scope))


def flush_errors() -> None:
    """Blocks until Sentry has sent its events, for at most its `shutdown_timeout`."""
    if sentry := _sentry():
        with suppress(Exception):
            sentry.Scope.get_client().flush()


def flush_before_exit() -> None:
    """For a process that exits without running its `atexit` handlers."""
    exporting = threading.Thread(target=export_spans, name="taskmesh-spans", daemon=True)
    exporting.start()
    flush_errors()
    exporting.join(FLUSH_SECONDS)


def _sentry() -> Any:
    """Sentry's module of scopes, from version 2 on."""
    module = sys.modules.get("sentry_sdk.scope")
    return module if hasattr(module, "use_isolation_scope") else None
