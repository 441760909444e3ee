// Derives the state of a workflow's calls from its facts. The mesh and the test harness both use it. It never reads a
// value, so a caller can pass references instead.
import { CallKind, CallStatus, type Fact, FactType, Reversal } from "../../gen/mesh/v1/workflow.js";

/** The name of the error of a stopped task. */
export const STOPPED_ERROR = "TaskStoppedError";
/** Distinguishes an undo from its step wherever only a name is given. */
export const UNDO_PREFIX = "undo:";

const UNADDRESSABLE_KINDS = [
  CallKind.UNDO,
  CallKind.PATCH,
  CallKind.NOW,
  CallKind.TIMER,
  CallKind.ITEM,
];

/** A stored fact. */
export interface Entry {
  readonly fact: Fact;
  readonly value: string;
  /** Of the attempt that wrote it. For a fact of the mesh, the index of its log entry. */
  readonly fence: number;
  readonly attempt: number;
  readonly atMs: number;
}

export interface CallState {
  readonly kind: CallKind;
  readonly name: string;
  /** Its first fact, which has its scope. */
  readonly first: Entry;
  /** The number of its first fact in the journal. Infinity for an invocation that was discarded and has not restarted. */
  position: number;
  status: CallStatus;
  reversal: Reversal;
  /** Its latest STARTED fact. */
  start?: Entry | undefined;
  /** The fact of its outcome, and the number of that fact. */
  end?: Entry | undefined;
  order: number;
  /** Counts from 1, and rises each time that its effect was reversed. */
  generation: number;
  readonly salt: string;
  key: string;
  digest: string;
  /** INVOKE: the ID of the child of its first generation, once that has started. */
  firstChildId: string;
  failedTries: number;
  wakeAtMs?: number | undefined;
  /** A try has started, and has not ended. */
  isTrying: boolean;
  /** A try that has no result may have taken effect. */
  isUncertain: boolean;
  /** Its effect was reversed, or an operator has confirmed that it has none. It gets a new key when it runs again. */
  isUndone: boolean;
  /** When a retry last discarded its outcome. The child of an invocation continues if it had failed by then. */
  reopenedAtMs?: number | undefined;
  /** It declares nothing, and an operator has chosen to keep its effect. It then counts as final. */
  isKept: boolean;
  isResolved: boolean;
  isSeen: boolean;
  isFatal: boolean;
}

const NO_OUTCOME = {
  status: CallStatus.UNSPECIFIED,
  start: undefined,
  end: undefined,
  order: 0,
  failedTries: 0,
  wakeAtMs: undefined,
  isTrying: false,
  isKept: false,
  isResolved: false,
  isSeen: false,
  isFatal: false,
} as const;

export class Journal {
  /** The salt of the keys of calls that have no fact yet. */
  salt: string;
  isRollingBack = false;
  /** The STOPPED fact, until a retry follows it. */
  stop: Entry | undefined;
  /** The fence of the last retry that followed a rollback or discarded calls, or 0. */
  restartFence = 0;
  /** By type or ID: the fence up to which an operator has accepted the children as they are. */
  readonly acceptedChildren = new Map<string, number>();
  /** Every failed try and every finished undo, even if a retry has discarded its call. */
  readonly history: Entry[] = [];
  readonly #calls = new Map<string, CallState>();
  /** By child ID: its invocation, and the number of the fact that last started it. */
  readonly #invocations = new Map<string, { readonly call: CallState; readonly at: number }>();
  /** The number of the last ROLLBACK_STARTED fact. */
  #rollbackAt = 0;
  #hasRolledBack = false;
  #length = 0;

  /** @param entries in any order */
  constructor(entries: readonly Entry[] = [], salt = "") {
    this.salt = salt;
    const ordered = entries.toSorted(
      (a, b) => a.fence - b.fence || a.fact.sequence - b.fact.sequence,
    );
    for (const entry of ordered) this.append(entry);
  }

  /** In the order of their first facts. */
  get calls(): CallState[] {
    return [...this.#calls.values()];
  }

  find(kind: CallKind, name: string): CallState | undefined {
    return this.#calls.get(idOf(kind, name));
  }

  /** The call that has invoked a child, in any generation. */
  invocationOf(childId: string): CallState | undefined {
    return this.#invocations.get(childId)?.call;
  }

  /** Whether a rollback has started since the child was last invoked. Only the handler may then start it again. */
  isRolledBack(childId: string): boolean {
    return (this.#invocations.get(childId)?.at ?? Infinity) < this.#rollbackAt;
  }

  /** The position from which a retry from this step discards calls. A step begins with the steps nested in it. */
  positionOf(name: string): number | undefined {
    return this.calls.find(
      (call) =>
        isAddressable(call) && (call.name === name || call.first.fact.scope.startsWith(`${name}/`)),
    )?.position;
  }

  append(entry: Entry): void {
    this.#length += 1;
    const { type, name } = entry.fact;
    if (type === FactType.STOPPED) this.stop = entry;
    else if (type === FactType.ROLLBACK_STARTED) this.#startRollback();
    else if (type === FactType.ROLLBACK_FINISHED) this.#finishRollback();
    else if (type === FactType.RETRIED) this.#retry(entry, name);
    else if (type === FactType.RESOLVED_DONE || type === FactType.RESOLVED_NOT_DONE)
      this.#resolve(entry, type === FactType.RESOLVED_DONE);
    else this.#update(entry);
  }

  #update(entry: Entry): void {
    const { fact, atMs } = entry;
    const call = this.#callOf(entry);
    if (fact.type === FactType.SEEN) call.isSeen = true;
    else if (fact.type === FactType.FATAL) call.isFatal = true;
    else if (fact.type === FactType.DECLARED) call.reversal = fact.reversal;
    else {
      call.reversal = fact.reversal;
      call.key = fact.key || call.key;
      call.digest = fact.digest || call.digest;
      if (fact.type === FactType.STARTED || fact.type === FactType.TRY_FAILED)
        call.wakeAtMs = fact.delayMs === undefined ? fact.wakeAtMs : atMs + fact.delayMs;
      this.#recordChild(call, fact);
      if (fact.type === FactType.STARTED) this.#start(call, entry);
      else this.#endTry(call, entry);
    }
  }

  #start(call: CallState, entry: Entry): void {
    // The outcome of a child covers all of its runs, whereas a step's interrupted try stays unknown.
    call.isUncertain = call.kind === CallKind.STEP && (call.isUncertain || call.isTrying);
    Object.assign(call, { status: CallStatus.OPEN, start: entry, end: undefined, order: 0 });
    Object.assign(call, { isTrying: true, isSeen: false, isFatal: false });
    if (call.position === Infinity) this.#moveToEnd(call);
  }

  /** Old records can have the outcome of a child without its start, which must then have preceded any open rollback. */
  #recordChild(call: CallState, { type, childId }: Fact): void {
    if (childId === "" || (type !== FactType.STARTED && this.#invocations.has(childId))) return;
    call.firstChildId ||= childId;
    this.#invocations.set(childId, { call, at: this.isRollingBack ? 0 : this.#length });
  }

  #moveToEnd(call: CallState): void {
    const id = idOf(call.kind, call.name);
    call.position = this.#length;
    this.#calls.delete(id);
    this.#calls.set(id, call);
  }

  #endTry(call: CallState, entry: Entry): void {
    const { type, isUncertain, isDefinite } = entry.fact;
    const hasFailed = type === FactType.TRY_FAILED || type === FactType.FAILED;
    call.isTrying = false;
    call.isUncertain = hasFailed && !isDefinite && (call.isUncertain || isUncertain);
    if (hasFailed || call.kind === CallKind.UNDO) this.history.push(entry);
    if (hasFailed) call.failedTries += 1;
    if (type === FactType.TRY_FAILED) call.status = CallStatus.OPEN;
    else if (type === FactType.FAILED) this.#end(call, CallStatus.FAILED, entry);
    else if (type === FactType.TIMED_OUT) this.#end(call, CallStatus.TIMED_OUT, entry);
    else this.#end(call, CallStatus.COMPLETED, entry);
  }

  #end(call: CallState, status: CallStatus, end: Entry): void {
    Object.assign(call, { status, end, order: this.#length });
    if (call.kind !== CallKind.UNDO || status !== CallStatus.COMPLETED) return;
    const undone = this.find(CallKind.STEP, call.name) ?? this.find(CallKind.INVOKE, call.name);
    if (undone !== undefined) undone.isUndone = true;
  }

  #startRollback(): void {
    this.isRollingBack = true;
    this.#rollbackAt = this.#length;
    this.stop = undefined;
  }

  #finishRollback(): void {
    this.isRollingBack = false;
    this.#hasRolledBack = true;
  }

  #retry({ fence, atMs }: Entry, fromStep: string): void {
    this.stop = undefined;
    for (const call of this.#calls.values()) if (isBetweenTries(call)) resetTries(call);
    if (this.isRollingBack) {
      for (const call of this.#calls.values()) if (blocksRollback(call)) reopen(call, atMs);
      return;
    }
    if (this.#hasRolledBack || fromStep !== "") this.restartFence = fence;
    this.#hasRolledBack = false;
    if (fromStep !== "") this.#discard(fromStep, fence, atMs);
    for (const [id, call] of this.#calls) {
      if (call.kind === CallKind.UNDO) this.#calls.delete(id);
      else if (call.isUndone) renew(call);
      else if (isFailure(call) && !call.isSeen) reopen(call, atMs);
      call.isFatal = false;
    }
  }

  /** An invocation keeps its child. The steps that enclose the named one run again, or nothing would reach it. */
  #discard(fromStep: string, fence: number, atMs: number): void {
    const from = this.positionOf(fromStep) ?? Infinity;
    this.salt = `retried:${fence}`;
    for (const [id, call] of this.#calls) {
      if (call.position < from) {
        if (call.kind === CallKind.STEP && fromStep.startsWith(`${keyNameOf(call)}/`))
          reopen(call, atMs);
      } else if (call.kind === CallKind.INVOKE) {
        reopen(call, atMs);
        call.position = Infinity;
      } else this.#calls.delete(id);
    }
  }

  #resolve(entry: Entry, isDone: boolean): void {
    const { kind, name } = entry.fact;
    this.stop = undefined;
    if (kind === CallKind.SUBMIT) {
      this.acceptedChildren.set(name, entry.fence);
      return;
    }
    const call = this.#callOf(entry);
    if (call.firstChildId !== "") this.acceptedChildren.set(call.firstChildId, entry.fence);
    if (isDone && entry.value === "" && this.#onlyKeepsChild(call)) {
      call.isResolved = true;
      return;
    }
    call.isUncertain = call.isTrying = false;
    if (isDone) this.#confirm(call, entry);
    else if (kind === CallKind.UNDO) reopen(call, entry.atMs);
    else if (call.status === CallStatus.FAILED) call.isUndone = true;
    else if (!this.isRollingBack) renew(call);
    else {
      call.isUndone = true;
      if (call.status === CallStatus.OPEN) call.status = CallStatus.UNSPECIFIED;
    }
    call.isResolved = true;
  }

  /** Whether the task can have stopped at this call only because the data of its child has changed. */
  #onlyKeepsChild({ firstChildId, status, isSeen }: CallState): boolean {
    const isPassable = status === CallStatus.UNSPECIFIED || isSeen;
    return firstChildId !== "" && !this.isRollingBack && isPassable;
  }

  /** To confirm a step that declared nothing is to keep its effect, and so everything before it. */
  #confirm(call: CallState, entry: Entry): void {
    const hasResult = call.status === CallStatus.COMPLETED;
    call.isKept ||= hasResult && this.isRollingBack && call.reversal === Reversal.UNSPECIFIED;
    if (call.kind === CallKind.UNDO) this.history.push(entry);
    if (hasResult) {
      if (entry.value !== "") call.end = entry;
      return;
    }
    call.isUndone = false;
    this.#end(call, CallStatus.COMPLETED, entry);
  }

  #callOf(first: Entry): CallState {
    const { kind, name, reversal } = first.fact;
    const call = this.find(kind, name) ?? {
      ...NO_OUTCOME,
      kind,
      name,
      first,
      position: this.#length,
      reversal,
      generation: 1,
      salt: this.salt,
      key: "",
      digest: "",
      firstChildId: "",
      isUncertain: false,
      isUndone: false,
    };
    this.#calls.set(idOf(kind, name), call);
    return call;
  }
}

/** A fact with the default value in every other field. */
export function factOf(fields: Partial<Fact> & Pick<Fact, "type">): Fact {
  return {
    sequence: 0,
    kind: CallKind.UNSPECIFIED,
    name: "",
    scope: "",
    isNested: false,
    isInserted: false,
    reversal: Reversal.UNSPECIFIED,
    key: "",
    digest: "",
    durationMs: 0,
    event: "",
    slot: "",
    childId: "",
    descendants: false,
    isUncertain: false,
    isDefinite: false,
    hasFailures: false,
    ...fields,
  };
}

export function idOf(kind: CallKind, name: string): string {
  return `${kind} ${name}`;
}

/** Changing this would repeat the effects of unfinished steps. */
export function keyNameOf({ name, generation }: Pick<CallState, "name" | "generation">): string {
  return generation === 1 ? name : `${name}~${generation}`;
}

/** The name by which an operator refers to a call. */
export function stepNameOf({ kind, name }: Pick<CallState, "kind" | "name">): string {
  return kind === CallKind.UNDO ? UNDO_PREFIX + name : name;
}

/** Whether operators see the call, and can retry from it. */
export function isAddressable({ kind }: Pick<CallState, "kind">): boolean {
  return !UNADDRESSABLE_KINDS.includes(kind);
}

export function isFailure({ status, end }: CallState): boolean {
  return status === CallStatus.FAILED || end?.fact.hasFailures === true;
}

/** Whether the next try of a failed call could let a stopped rollback continue. */
export function blocksRollback(call: CallState): boolean {
  if (call.status !== CallStatus.FAILED || call.isUndone || call.isSeen) return false;
  if (call.kind === CallKind.UNDO || call.first.fact.isNested) return true;
  return call.kind === CallKind.STEP && (call.isUncertain || call.reversal === Reversal.FINAL);
}

function isBetweenTries({ status, failedTries }: CallState): boolean {
  return status === CallStatus.OPEN && failedTries > 0;
}

function resetTries(call: CallState): void {
  Object.assign(call, { failedTries: 0, wakeAtMs: undefined });
}

/** The call runs again with the same key. If it may have taken effect, a rollback must still finish it. */
function reopen(call: CallState, reopenedAtMs: number): void {
  const { start, isUncertain, kind } = call;
  const mustFinish = kind === CallKind.STEP && (isUncertain || call.reversal === Reversal.FINAL);
  Object.assign(call, NO_OUTCOME, { reopenedAtMs });
  if (mustFinish) Object.assign(call, { status: CallStatus.OPEN, start });
}

/** The call runs again with a new key. */
function renew(call: CallState): void {
  Object.assign(call, NO_OUTCOME, { key: "", digest: "", generation: call.generation + 1 });
  Object.assign(call, { isUndone: false, isUncertain: false, reopenedAtMs: undefined });
}
