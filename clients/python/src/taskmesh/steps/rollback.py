"""Rules 6 and 7: follows the mesh's plan for a rollback, once the replay has unwound the handler."""

import asyncio
from typing import NoReturn

from ..gen import workflow_pb2 as pb
from ..gen.steps_pb2 import Suspension
from .calls import Replay
from .child_waits import MAX_AWAITED_CHILDREN, Invocation
from .journal import apply_fact
from .mode import Mode, block_on
from .names import UNDO_PREFIX, quoted, resolve_command
from .step import StepCall, UndoCall

Listed = dict[tuple[int, str], pb.Call]


async def roll_back(replay: Replay, error: BaseException | None, mode: Mode) -> NoReturn:
    """:param error: what the replay has raised"""
    run, journal = replay.run, replay.journal
    while True:
        await journal.flush(mode)
        listed = await run.call(journal.sync(), mode)
        state, plan = journal.state, journal.state.rollback
        if state.HasField("stop") or plan.HasField("stop"):
            journal.obey(state.stop if state.HasField("stop") else plan.stop)
        if plan.unfinished:
            await _finish_started(replay, listed, error, mode)
        elif await _undo_all(replay, listed, error, mode):
            done = Suspension(rolled_back=True, is_final=plan.is_final, snooze_ms=0)
            done.known_events = state.known_events
            run.suspend(done)


async def _finish_started(
    replay: Replay, listed: Listed, error: BaseException | None, mode: Mode
) -> None:
    journal, children = replay.journal, []
    for name in journal.state.rollback.unfinished:
        record = listed[name.kind, name.name]
        if name.kind == pb.CALL_KIND_STEP:
            call = _reached(replay, name, name.kind, error)
            assert isinstance(call, StepCall)
            await _execute(call, record, mode)
        elif record.HasField("ready"):
            fact = pb.Fact(type=record.ready.type, kind=name.kind, name=name.name)
            fact.scope, fact.reversal = record.scope, record.reversal
            fact.is_inserted, fact.is_uncertain = record.is_inserted, record.ready.is_uncertain
            apply_fact(journal.calls[name.kind, name.name], fact, record.ready.value)
            journal.append(fact, record.ready.value)
        else:
            children.append(record.child_id)
    if replay.waiting or children:
        await journal.flush(mode)
        replay.suspend(children[:MAX_AWAITED_CHILDREN])


async def _undo_all(
    replay: Replay, listed: Listed, error: BaseException | None, mode: Mode
) -> bool:
    """Returns False after a failed undo, for which the mesh words the stop."""
    journal = replay.journal
    for name in journal.state.rollback.undos:
        undone = _reached(replay, name, pb.CALL_KIND_UNDO, error)
        record = journal.calls[pb.CALL_KIND_UNDO, name.name] = listed[pb.CALL_KIND_UNDO, name.name]
        await _execute(UndoCall(undone, mode), record, mode)
        await journal.flush(mode)
        if replay.waiting:
            replay.suspend()
        if record.status != pb.CALL_STATUS_COMPLETED:
            return False
    return True


async def _execute(call: StepCall, record: pb.Call, mode: Mode) -> None:
    """Leaves the call waiting if its next try is not due, or if the worker is shutting down."""
    call.resume_in_rollback()
    is_early = record.HasField("wake_at_ms") and record.wake_at_ms > call.journal.now_ms()
    if is_early or call.run.is_draining():
        call.wait(max(0, record.wake_at_ms - call.journal.now_ms()))
    elif call.mode is mode:
        await call.execute()
    elif mode is Mode.ASYNC:
        await asyncio.to_thread(block_on, call.execute())
    else:
        asyncio.run(call.execute())


def _reached(
    replay: Replay, name: pb.CallName, kind: pb.CallKind, error: BaseException | None
) -> StepCall | Invocation:
    """:param kind: of the call at which the task stops if the replay has not reached this one"""
    call = replay.reached.get((name.kind, name.name))
    if isinstance(call, StepCall | Invocation):
        if kind != pb.CALL_KIND_UNDO or callable(call.step.undo):
            return call
    elif isinstance(error, Exception) and not replay.failures_in(error):
        replay.run.fail(error)  # The next attempt may get further.
    step = UNDO_PREFIX + name.name if kind == pb.CALL_KIND_UNDO else name.name
    resolve = resolve_command(replay.run.assigned.task_id, step)
    remedy = f"check it, and run {resolve} with --done and its --value, or with --not-done"
    if kind == pb.CALL_KIND_UNDO:
        remedy = f"make sure that its effect is reversed, and run {resolve} --done"
    subject = f"{'the undo of ' if kind == pb.CALL_KIND_UNDO else ''}step {quoted(name.name)}"
    replay.journal.stop(
        f"the rollback needs {subject}, but the replay has not reached it: restore that code, or "
        f"guard any added step with ctx.patched, and retry the task. Or {remedy}",
        pb.Fact(kind=kind, name=name.name, scope=replay.journal.calls[name.kind, name.name].scope),
    )
