"""An application's connection to a mesh. Each process creates its own on first use."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial
from operator import attrgetter
from typing import Any, cast

from ..errors import TaskmeshError, TimedOutError, invalid
from ..gen.steps_pb2 import SendEventRequest, StepWrite
from ..gen.stream_service_pb2 import ReadStreamsRequest, StreamPage, StreamPosition
from ..gen.task_pb2 import Task
from ..gen.task_service_pb2 import GetTaskRequest, SubmitTaskRequest, SubmitTaskResponse
from ..validation import (
    DEFAULT_DATA_LIMIT_BYTES,
    MIN_DATA_LIMIT_BYTES,
    validate,
)
from .background import BackgroundLoop, create_loop
from .channel import Channels
from .clocks import LogClock, monotonic
from .delivery import Delivery, current_delivery
from .forks import PerProcess
from .mesh import Mesh
from .node import Method
from .outage_clock import OutageClock
from .pacer import Pacer
from .stream_reads import StreamReads
from .transfer_clock import TransferClock
from .writer import name_writer, until_admitted, until_available, waits_out_outages
from .writes import Writes

DATA_LIMIT_TTL_SECONDS = 10.0
STREAM_POLL_SECONDS = 10.0


class Connection:
    """:param is_default_timeout: if so, it pauses for large transfers, Redis outages and earlier calls"""

    #: Whether tasks stay in this process, as in the eager and capture modes.
    is_local = False

    def __init__(
        self,
        seeds: Sequence[str],
        channels: Channels,
        timeout: float,
        *,
        is_default_timeout: bool = False,
    ) -> None:
        self._channels, self._is_default_timeout = channels, is_default_timeout
        self.outage = OutageClock(is_fixed=not is_default_timeout)
        self._transfers = PerProcess(TransferClock)
        self._mesh = PerProcess(lambda: Mesh(seeds, channels, self._transfers.get(), self.outage))
        self._background = PerProcess(create_loop)
        self._has_reached_mesh = False
        self.timeout = timeout
        #: The window for starting retries. The last try needs time to report its failure.
        self.retry_for = timeout - min(2.0, timeout / 2)
        self._pacer = PerProcess(Pacer)
        self._writes = PerProcess(self._create_writes)
        self._stream_reads = PerProcess(lambda: StreamReads(self._read_streams))
        self.seeds = frozenset(seeds)
        self._data_limit_bytes = DEFAULT_DATA_LIMIT_BYTES
        self._data_limit_expires_at = 0.0

    @property
    def mesh(self) -> Mesh:
        """Use it only in the background loop."""
        return self._mesh.get()

    @property
    def background(self) -> BackgroundLoop:
        return self._background.get()

    def log_clock(self) -> LogClock:
        """Blocks for the first reading. Without a leader, the result follows the local clock."""
        if self.is_local:
            return LogClock()

        async def read() -> LogClock:
            return await self.mesh.read_log_clock()

        return self.background.run(read())

    def close(self) -> None:
        """The next call connects again."""

        def release() -> None:
            self._writes.pop()
            self._stream_reads.pop()
            if mesh := self._mesh.pop():
                mesh.close()

        if background := self._background.pop():
            background.close(release)

    async def submit(self, task: SubmitTaskRequest) -> SubmitTaskResponse:
        if not task.parent:
            name_writer(task)
        return await self._writes.get().submit(task)

    async def submit_atomic(self, tasks: Sequence[SubmitTaskRequest]) -> list[SubmitTaskResponse]:
        name_writer(tasks[0])
        send = partial(self._writes.get().submit_atomic, tasks)
        return await self.mesh.in_turn(lambda node: node.tasks.SubmitTasks, send)

    def validate(self, task: SubmitTaskRequest) -> None:
        """Raises the error with which the mesh would reject the task's fields."""
        validate(task)
        if (size_bytes := len(task.data.encode())) > MIN_DATA_LIMIT_BYTES:
            self._check_data_size(size_bytes)

    def _check_data_size(self, size_bytes: int) -> None:
        """Applies the mesh's limit or, if no node responds, the last known one or the default."""
        if size_bytes > self._data_limit_bytes or monotonic() >= self._data_limit_expires_at:
            with suppress(TaskmeshError):
                self._data_limit_bytes = self.run(self._read_data_limit())
            self._data_limit_expires_at = monotonic() + DATA_LIMIT_TTL_SECONDS
        if size_bytes > self._data_limit_bytes:
            rule = f"must have at most {self._data_limit_bytes} bytes as JSON, not {size_bytes}"
            raise invalid("data", f"{rule}: pass a reference, or raise limits.bodyBytes")

    async def _read_data_limit(self) -> int:
        return (await self.mesh.read_cluster(retry_for=0)).max_data_bytes

    def after_submitting(self, ids: Iterable[str]) -> None:
        """Called on the submitter's thread, where the eager mode runs the new tasks."""

    async def aafter_submitting(self, ids: Iterable[str]) -> None:
        pass

    async def run_invoked(self, id: str, is_async: bool) -> None:
        """A local mode runs a task that a test invokes. It yields only if it is async."""

    async def get_task(self, id: str, wait: float, min_index: int, linearizable: bool) -> Task:
        """:param wait: seconds for which the node may wait for the task to finish"""
        request = partial(GetTaskRequest, id=id, min_index=min_index, linearizable=linearizable)
        get_task: Method = attrgetter("tasks.GetTask")
        call = partial(self._long_poll, get_task, request, wait)
        in_turn = partial(self.mesh.in_turn, get_task, call)
        return cast(Task, (await until_available(call if wait else in_turn)).task)

    async def read_stream(self, position: StreamPosition, is_idle: bool) -> StreamPage:
        """Waits some seconds for an item. :param is_idle: whether its last page was empty"""
        return await self._stream_reads.get().read(position, is_idle)

    async def _read_streams(self, positions: Sequence[StreamPosition]) -> Sequence[StreamPage]:
        request = partial(ReadStreamsRequest, streams=positions)
        response = await self._long_poll(
            lambda node: node.streams.ReadStreams, request, STREAM_POLL_SECONDS
        )
        return cast(Sequence[StreamPage], response.pages)

    async def _long_poll(self, method: Method, request: Callable[..., Any], wait: float) -> Any:
        mesh = self.mesh
        return await mesh.call(
            method,
            lambda _: request(wait_ms=round(min(wait, mesh.max_wait_seconds) * 1000)),
            retry_for=self.retry_for,
            first_try_seconds=wait + 2,
        )

    async def record_step(self, step: StepWrite) -> None:
        await self._writes.get().record_step(step)

    async def send_event(self, request: SendEventRequest) -> bool:
        """Returns whether the event is new."""
        response = await self._call(lambda node: node.tasks.SendEvent, request, is_write=True)
        return bool(response.created)

    async def reach_mesh(self) -> None:
        """Raises if no mesh of a supported version responds. After a success, it does nothing."""
        if not self._has_reached_mesh:
            await until_available(partial(self.mesh.read_cluster, self.retry_for))
            self._has_reached_mesh = True

    async def read(self, method: Method, request: Any) -> Any:
        return await until_available(partial(self._call, method, request))

    async def _call(self, method: Method, request: Any, is_write: bool = False) -> Any:
        call = partial(
            self.mesh.call, method, lambda _: request, retry_for=self.retry_for, is_write=is_write
        )
        return await self.mesh.in_turn(method, call)

    async def change(self, method: Method, request: Any) -> Any:
        """Applies a request with an `operation` field once, even if it is resent."""
        return await self.mesh.change(method, request, retry_for=self.retry_for)

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Blocks until the work finishes, or raises TimedOutError."""
        return self.background.run(self.timed(work))

    async def arun[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Like `run`. Cancelling the caller cancels the work."""
        return await self.background.arun(self.timed(work))

    async def write[T](
        self,
        send: Callable[[], Coroutine[Any, Any, T]],
        *,
        is_child: bool = False,
        is_resend: bool = False,
    ) -> T:
        """Like `timed`, for a call that adds data. That of a task outlasts a full Redis."""
        return await until_admitted(
            lambda is_repeat: self.timed(send(), is_resend or is_repeat), is_child
        )

    async def timed[T](self, work: Coroutine[Any, Any, T], is_resend: bool = False) -> T:
        """Applies the timeout. Run it as a separate task in the background loop."""
        run = partial(self._with_timeout, work, is_resend)
        # Work that is cancelled before its turn never starts.
        with closing(work):
            return await (self._pacer.get().run(run) if self._is_default_timeout else run())

    async def _with_timeout[T](self, work: Coroutine[Any, Any, T], is_resend: bool) -> T:
        delivery = Delivery(is_resend=is_resend)
        current_delivery.set(delivery)
        seconds = None if waits_out_outages() else self.timeout

        def now() -> float:
            return self.outage.now() - delivery.waited_seconds()

        with self.explaining_timeout():
            return await with_timeout(seconds, work, clock=self._clock, now=now, delivery=delivery)

    @contextmanager
    def explaining_timeout(self) -> Iterator[None]:
        """If no node has ever responded, the program may be calling the wrong address."""
        try:
            yield
        except TimedOutError as error:
            if not self._channels.handshakes.has_succeeded:
                self._channels.add_hint(error)
            raise

    @property
    def _clock(self) -> TransferClock | None:
        return self._transfers.get() if self._is_default_timeout else None

    def _create_writes(self) -> Writes:
        now = self.mesh.now if self._is_default_timeout else monotonic
        return Writes(self.mesh, self.retry_for, now)


async def with_timeout[T](
    seconds: float | None,
    work: Coroutine[Any, Any, T],
    timeout_detail: str = "the operation may or may not have been applied",
    clock: TransferClock | None = None,
    now: Callable[[], float] = monotonic,
    delivery: Delivery | None = None,
) -> T:
    try:
        if clock is not None and seconds is not None:
            return await clock.wait_for(work, seconds, now)
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        if delivery is not None:
            delivery.has_timed_out = True
            if delivery.is_withdrawn:
                timeout_detail = "this request was not accepted and changed nothing"
        raise TimedOutError(f"no response within {seconds} s: {timeout_detail}") from None
