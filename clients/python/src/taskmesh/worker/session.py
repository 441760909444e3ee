"""The worker's side of docs/reference/worker-protocol.md: its hello, its lease and its pace.

Used only in the background loop.
"""

import asyncio
import logging
import math
import secrets
import time
from collections.abc import Callable
from concurrent.futures import Future

from ..client.base import Client
from ..gen.external_worker_service_pb2 import (
    ExternalWorkerHello,
    HeldAttempt,
    WorkerWelcome,
    WorkResponse,
)
from ..gen.worker_service_pb2 import LeaseGrant, PermitRequest, WorkerKeepalive
from ..transport.background import Mailbox
from ..transport.dial import seeds_of
from .assignments import Assignments, Execution
from .attempt import LEASE_EXPIRED
from .lease import Lease
from .node_stream import NodeStream
from .prefetch import Permit
from .presence import Presence

logger = logging.getLogger("taskmesh")

#: How long the mesh may take to confirm the last reports, in seconds.
FINAL_REPORTS_TIMEOUT_SECONDS = 3.0
#: How long the first tasks wait for a presence stream, without which a crash would go unnoticed.
FIRST_WITNESS_SECONDS = 1.0
#: How often an awake worker calls `Session.tick`.
CHECK_SECONDS = 0.25
#: A worker whose tasks arrive within this time of each other keeps its permit fresh for as long.
STEADY_AFTER_SECONDS = 1.0
#: A task that arrives alone needs only one permit. That is usual in a large fleet.
STEADY_AFTER_LONE_SECONDS = 0.1
#: The mesh counts hand-backs with exactly this reason, so a task that always stalls becomes dead.
STALLED = "the node stood still for longer than its lease"
#: The server matches this exact text.
DISCONNECTED = "all connections to the mesh were closed"


class Session:
    """
    :param registration: the template of every hello message
    :param has_own_spans: whether the handlers' attempts are traced in this process
    """

    def __init__(
        self,
        client: Client,
        registration: ExternalWorkerHello,
        execution: Execution,
        fast_takeover: bool,
        has_own_spans: Callable[[], bool],
    ) -> None:
        self._loop, self._channels = client.connection.background.loop, client.channels
        self._registration, self._has_own_spans = registration, has_own_spans
        self.on_lease_renewed: Callable[[], object] = lambda: None
        self.lease = Lease()
        self.stream = NodeStream(
            seeds_of(client.nodes),
            client.channels,
            self.lease,
            self._hello,
            self._receive,
            self._send_keepalive,
            lambda address: self.assignments.on_stream_reset(address),
        )
        self.assignments: Assignments = Assignments(
            client.connection, self.stream, self.lease, registration, execution, self.mark_active
        )
        self._seen_index = 0
        #: The latest keepalive whose grant reported no assigned tasks.
        self._unassigned_sequence = 0
        self._mesh_id = ""
        self._welcome: WorkerWelcome | None = None
        #: Resolved once the leader knows the worker and its task types.
        self.registered: Future[None] = Future()
        self._expiry: asyncio.TimerHandle | None = None
        self._checked_at = time.monotonic()
        self._fast_takeover = fast_takeover
        self._presence: Presence | None = None
        #: Until when it keeps its permit fresh, after a task or a change of status.
        self._active_until = -math.inf
        self._assigned_at = -math.inf
        #: The leader has slowed its keepalives, so it has no permit.
        self.is_resting = False
        #: Clear while it rests and has no tasks. It then needs no witnesses and no periodic checks.
        self.awake = asyncio.Event()
        self.awake.set()

    def start(self) -> asyncio.Task[None]:
        """The result runs until it is cancelled, or fails if the mesh rejects the worker."""
        self.assignments.mailbox = Mailbox(self._loop)
        # Not in the constructor, after which the process may have been copied.
        self._registration.session = secrets.token_hex(8)
        return asyncio.create_task(self.stream.run())

    def stop(self) -> None:
        if self._expiry is not None:
            self._expiry.cancel()
        if self._presence is not None:
            self._presence.stop()

    def tick(self) -> None:
        if self.is_resting:
            # At the full pace, they travel with the keepalives.
            self.assignments.reporter.send_progress_and_logs()
        now = time.monotonic()
        self._check_lease()
        self._checked_at = now

    def send_status(self) -> None:
        # `draining` also stops prefetching here. For the mesh, `paused` overrides it.
        self._registration.draining = self.assignments.is_stopping or self.assignments.is_paused
        self._registration.paused = self.assignments.is_paused and not self.assignments.is_stopping
        self.stream.hello_changed()
        self.mark_active()

    def mark_active(self, seconds: float = STEADY_AFTER_SECONDS) -> None:
        self._active_until = max(self._active_until, time.monotonic() + seconds)
        if self.is_resting:
            self._follow_pace(None)
            self._send_keepalive()

    async def confirm_last_reports(self) -> None:
        deadline = time.monotonic() + FINAL_REPORTS_TIMEOUT_SECONDS
        await self.assignments.wait_until(
            lambda: not self.assignments.attempts, FINAL_REPORTS_TIMEOUT_SECONDS
        )
        if self.stream.is_open or self.stream.is_reconnecting:
            # An assignment that is still in flight would stay here until the lease expired.
            sequence = self._send_keepalive()
            await self.assignments.wait_until(
                lambda: not self.assignments.attempts and self._unassigned_sequence >= sequence,
                deadline - time.monotonic(),
            )

    def _is_steady(self) -> bool:
        """Whether it needs no fresh permit, and waits for nothing from the mesh."""
        if self.assignments.is_stopping or self._registration.stuck:
            return False
        if time.monotonic() < self._active_until:
            return False
        return all(one.is_running and one.has_started for one in self.assignments.attempts.values())

    def _follow_pace(self, grant: LeaseGrant | None) -> None:
        """:param grant: one with `idle_ms`, or None for the full pace"""
        self.is_resting = grant is not None
        if grant is None:
            self.stream.speed_up()
        else:
            self.stream.slow_down(grant)
        if self.is_resting and not self.assignments.attempts:
            self.awake.clear()
            if self._presence is not None:
                self._presence.sleep()
        elif not self.awake.is_set():
            self._checked_at = time.monotonic()
            self.awake.set()
            if self._presence is not None and not self.assignments.is_stopping:
                self.assignments.awaits_witness |= self._presence.wake()

    def _hello(self, attachment: int) -> ExternalWorkerHello:
        hello = ExternalWorkerHello()
        hello.CopyFrom(self._registration)
        hello.attachment = attachment
        hello.seen_index = self._seen_index
        hello.mesh_id = self._mesh_id
        hello.has_own_spans = self._has_own_spans()
        hello.held.extend(
            HeldAttempt(task_id=id, fence=attempt.assigned.fence)
            for id, attempt in self.assignments.attempts.items()
        )
        return hello

    def _receive(self, message: WorkResponse) -> None:
        self._check_lease()
        match message.WhichOneof("kind"):
            case "welcome":
                self._on_welcome(message.welcome)
            case "lease":
                self._on_lease_grant(message.lease)
            case "assignments":
                is_lone = time.monotonic() - self._assigned_at > STEADY_AFTER_SECONDS
                self._assigned_at = time.monotonic()
                self.mark_active(STEADY_AFTER_LONE_SECONDS if is_lone else STEADY_AFTER_SECONDS)
                for task in message.assignments.tasks:
                    self._seen_index = max(self._seen_index, task.fence)
                    self.assignments.add(task)
                self.assignments.start_waiting()
            case "endings":
                self._seen_index = max(self._seen_index, message.endings.index)
                self.assignments.remove(message.endings)

    def _on_welcome(self, welcome: WorkerWelcome) -> None:
        if welcome.mesh_id != self._mesh_id:
            self._mesh_id, self._seen_index = welcome.mesh_id, 0
            self.assignments.permit = Permit()
        self._welcome = welcome
        if welcome.long_lease_ms:
            self._registration.long_lease_ms = welcome.long_lease_ms
        if welcome.fast_takeover and self._fast_takeover and self._presence is None:
            self.assignments.awaits_witness = True
            self._loop.call_later(FIRST_WITNESS_SECONDS, self._stop_awaiting_witness)
            self._presence = Presence(
                welcome.worker_id,
                self._channels,
                lambda: self.stream.nodes,
                self._stop_awaiting_witness,
                self._check_lease,
                lambda: self.lease.slowest_response_seconds,
            )
        self._send_keepalive()
        self.assignments.reporter.window.clear()
        self.assignments.reporter.resend_reports()

    def _stop_awaiting_witness(self) -> None:
        self.assignments.awaits_witness = False
        self.assignments.start_waiting()

    def _on_lease_grant(self, grant: LeaseGrant) -> None:
        was_held = self.lease.is_held
        # Apply the recall before the permit is renewed, and even if the grant is a duplicate.
        if (confirm_at := self.assignments.recall(grant)) is not None:
            self._loop.call_later(max(0, confirm_at - time.monotonic()), self._send_keepalive)
        sent_at = self.lease.grant(grant.sequence, grant.lease_ms / 1000)
        if sent_at is None:
            return
        # A task may have arrived since the keepalive was sent.
        self._follow_pace(grant if grant.idle_ms and self._is_steady() else None)
        if not grant.has_tasks:
            self._unassigned_sequence = grant.sequence
            self.assignments.changed.set()
        self.assignments.permit.renew(sent_at, time.monotonic(), grant.permit.permit_ms / 1000)
        if self.is_resting:
            # The next task waits for a fresh permit, and for witnesses.
            self.assignments.permit.starts_until = -math.inf
        remaining = self.lease.expires_at - time.monotonic()
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = asyncio.get_running_loop().call_later(remaining, self._check_lease)
        self.on_lease_renewed()
        if self._welcome is not None:
            # The first grant shows that the leader has registered the worker too.
            logger.info(
                "%s takes tasks through node %s", self._welcome.worker_id, self._welcome.node_id
            )
            self._welcome = None
            if not self.registered.done():
                self.registered.set_result(None)
        if not was_held:
            self.assignments.stale_up_to_index = max(
                self.assignments.stale_up_to_index, grant.index
            )
            self.assignments.reporter.resend_reports()
        self.assignments.start_waiting()

    def _check_lease(self) -> None:
        """Stops handlers once the lease is lost. Each is reported when it returns, because handing
        it back now would discard work that the mesh may still accept."""
        is_uncovered = self._presence and self._presence.cover.must_abort(time.monotonic())
        if is_uncovered:
            self.lease.revoke()
        if self.lease.is_held:
            return
        running = [
            one
            for one in self.assignments.attempts.values()
            if one.is_running and not one.is_stopped
        ]
        if not running:
            return
        if is_uncovered:
            reason = DISCONNECTED
            logger.warning("%s: stopping %d tasks", reason, len(running))
        else:
            was_stalled = time.monotonic() - self._checked_at > 2 * CHECK_SECONDS
            reason = STALLED if was_stalled else LEASE_EXPIRED
            logger.warning(
                "the lease expired: stopping %d tasks; "
                "if a task holds the GIL for this long, use --pool process or a longer --lease",
                len(running),
            )
        for attempt in running:
            attempt.abort_reason = reason
            attempt.stop()

    def _send_keepalive(self) -> int:
        """Returns its sequence number."""
        now = time.monotonic()
        running = self.assignments.recalled_key_holders(now)
        keepalive = WorkerKeepalive(
            sequence=self.lease.begin_renewal(),
            recalled_index=self.assignments.permit.recalled_index(now),
            permit=PermitRequest(
                permit_ms=round(self.assignments.permit.needed_seconds * 1000),
                running_task_ids=running,
            ),
            # An ordered key waits for the keepalive that no longer lists its task.
            steady=not running and self._is_steady(),
        )
        self.stream.send(keepalive=keepalive)
        self.assignments.reporter.send_progress_and_logs()
        return keepalive.sequence
