// What a worker needs of a journal to replay it.
import {
  type Call,
  CallKind,
  CallStatus,
  type ReceivedEvent,
  Reversal,
  type SyncWorkflowResponse,
} from "../../gen/mesh/v1/workflow.js";
import { type CallState, isAddressable, type Journal, keyNameOf, UNDO_PREFIX } from "./journal.js";
import { childIdOf } from "./known-children.js";
import { planRollback } from "./rollback-plan.js";

export type ReplayState = Pick<
  SyncWorkflowResponse,
  "calls" | "events" | "keySalt" | "knownEvents" | "rollback"
>;

/**
 * The caller adds `ready`, which depends on the children.
 * @param events all that the task has received
 */
export function replayStateOf(
  journal: Journal,
  events: readonly ReceivedEvent[],
  taskId: string,
): ReplayState {
  const states = journal.calls;
  const valueBySlot = new Map(events.map(({ slot, value }) => [slot, value]));
  const consumed = new Set(states.map(({ end }) => end?.fact.slot));
  const positions = new Set(new Map(states.filter(isPassed).map(withScope)).values());
  const calls = states
    .filter(({ kind }) => kind !== CallKind.UNDO)
    .map((state) => ({
      ...callOf(state),
      value: valueBySlot.get(state.end?.fact.slot ?? "") ?? state.end?.value ?? "",
      isPosition: positions.has(state),
    }));
  const rollback = journal.isRollingBack ? planRollback(journal, taskId) : undefined;
  const undos = (rollback?.undos ?? []).flatMap(({ kind, name }) => {
    const step = journal.find(kind, name);
    return step === undefined ? [] : [undoOf(step, journal.find(CallKind.UNDO, name))];
  });
  return {
    calls: [...calls, ...undos],
    events: events.filter(({ slot }) => !consumed.has(slot)),
    keySalt: journal.salt,
    knownEvents: events.length,
    rollback,
  };
}

/** Whether the call shows how far its scope has come. An operator can take a call out by resolving it as not done. */
function isPassed(call: CallState): boolean {
  const isTakenOut = call.status === CallStatus.FAILED && call.isUndone;
  return (
    isAddressable(call) &&
    call.status !== CallStatus.UNSPECIFIED &&
    !call.first.fact.isInserted &&
    !isTakenOut
  );
}

function withScope(state: CallState): [string, CallState] {
  return [state.first.fact.scope, state];
}

function callOf(state: CallState): Call {
  const { kind, name, status, order, reversal, key, digest, failedTries, wakeAtMs } = state;
  const { scope, isInserted } = state.first.fact;
  return {
    kind,
    name,
    scope,
    status,
    value: "",
    order,
    isPosition: false,
    isInserted,
    reversal,
    key,
    keyName: keyNameOf(state),
    keySalt: state.salt,
    digest,
    failedTries,
    wakeAtMs,
    childId: childIdOf(state),
    isResolved: state.isResolved,
    isSeen: state.isSeen,
    isUncertain: state.isUncertain || (state.isTrying && kind === CallKind.STEP),
    hasFailures: state.end?.fact.hasFailures === true,
  };
}

/** An undo's key follows from that of its step, whether or not it has been tried. */
function undoOf(step: CallState, tried: CallState | undefined): Call {
  return {
    ...callOf(step),
    kind: CallKind.UNDO,
    status: tried?.status ?? CallStatus.UNSPECIFIED,
    order: 0,
    reversal: Reversal.UNSPECIFIED,
    key: tried?.key ?? "",
    keyName: UNDO_PREFIX + keyNameOf(step),
    failedTries: tried?.failedTries ?? 0,
    wakeAtMs: tried?.wakeAtMs,
  };
}
