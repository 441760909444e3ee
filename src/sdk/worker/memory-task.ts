// Stands in for the mesh in a unit test: the journal, events and children of one task. Its clock can skip ahead.
import { type Entry, factOf, Journal } from "../../contract/workflow/journal.js";
import { childRulesOf } from "../../contract/workflow/known-children.js";
import { replayStateOf } from "../../contract/workflow/replay-state.js";
import type { Suspension } from "../../gen/mesh/v1/steps.js";
import {
  type Call,
  CallKind,
  CallStatus,
  type Fact,
  FactType,
  type ReadyOutcome,
  type ReceivedEvent,
  Reversal,
  type SyncWorkflowResponse,
} from "../../gen/mesh/v1/workflow.js";
import type { ChildTask, TaskResult } from "../../worker/attempts/handler.js";
import type {
  ChildRequest,
  KnownChildList,
  RelatedRequest,
} from "../../worker/attempts/mesh-requests.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import type { WorkflowStore } from "../../worker/attempts/workflow/host.js";

type Outcomes = readonly Partial<TaskResult>[];

export interface Surroundings {
  /** By the name of the wait. */
  readonly events: Readonly<Record<string, unknown>>;
  readonly children: Outcomes;
  readonly descendants: Outcomes;
  readonly dependencies: Outcomes;
  onFact(entry: Entry): void;
  onChild(request: ChildRequest): void;
}

export class MemoryTask implements WorkflowStore {
  readonly journal = new Journal();
  /** Of the current run. */
  fence = 1;
  readonly #world: Surroundings;
  readonly #events: ReceivedEvent[] = [];
  readonly #children = new Map<string, ChildRequest & { readonly index: number }>();
  #nowMs = Date.now();
  #readAtMs = monotonicMs();

  constructor(
    readonly id: string,
    readonly signal: AbortSignal,
    world: Surroundings,
  ) {
    this.#world = world;
  }

  get hasUndos(): boolean {
    return this.journal.calls.some(({ reversal }) => reversal === Reversal.UNDO);
  }

  sync(): Promise<SyncWorkflowResponse> {
    this.skip(0);
    const state = replayStateOf(this.journal, this.#events, this.id);
    for (const call of state.calls)
      if (call.status === CallStatus.OPEN) call.ready = this.#readyOutcomeOf(call);
    const hasChildren = this.#children.size > 0;
    return Promise.resolve({ ...state, nextCursor: "", nowMs: this.#nowMs, hasChildren });
  }

  record(fact: Fact, value: string): Promise<void> {
    // Waits that start together get the same time.
    if (fact.kind === CallKind.STEP) this.skip(0);
    const entry: Entry = { fact, value, fence: this.fence, attempt: 1, atMs: this.#nowMs };
    this.journal.append(entry);
    if (fact.type === FactType.STARTED && fact.kind === CallKind.EVENT) this.#sendEvent(fact);
    this.#world.onFact(entry);
    return Promise.resolve();
  }

  /** Appends a fact that only the mesh writes. */
  decide(type: FactType, fields?: Partial<Fact>, value = ""): void {
    this.fence += 1;
    void this.record(factOf({ ...fields, type }), value);
    this.fence += 1;
  }

  knownChildren(): Promise<KnownChildList> {
    const children = Array.from(this.#children.values(), ({ id, type, origin, index }) => {
      const rules = childRulesOf(this.journal, { id, type, isKeyed: origin.isKeyed, index });
      return { id, type, origin, ...rules };
    });
    return Promise.resolve({ children, shared: {} });
  }

  submit(request: ChildRequest): Promise<ChildTask> {
    const { id } = request;
    if (!this.#children.has(id)) {
      this.#children.set(id, { ...request, index: this.fence });
      this.#world.onChild(request);
    }
    return Promise.resolve({ id });
  }

  related({ relation }: RelatedRequest): Promise<{ results: TaskResult[]; nextCursor: string }> {
    return Promise.resolve({ results: this.#resultsOf(relation), nextCursor: "" });
  }

  /** Moves the clock on by the time that has really passed, and then by `ms`. */
  skip(ms: number): void {
    const elapsedMs = Math.floor(monotonicMs() - this.#readAtMs);
    this.#readAtMs += elapsedMs;
    this.#nowMs += elapsedMs + Math.ceil(ms);
  }

  /**
   * Moves the clock to when the mesh would resume the task. Children finish immediately.
   * @throws Error if that is never
   */
  waitOut({ knownEvents = 0, events, children, childIds, snoozeMs }: Suspension): void {
    if (knownEvents < this.#events.length || children || childIds.length > 0) return;
    if (snoozeMs === undefined)
      throw new Error(
        `the handler would wait forever for event "${events[0]}"; add it to fakeContext({ events })`,
      );
    this.skip(snoozeMs);
  }

  /** An event arrives just before its wait starts. Inside `ctx.each`, it can be named with or without its scope. */
  #sendEvent({ name, scope, event }: Fact): void {
    const { events } = this.#world;
    const given = [name, name.slice(scope.length)].find((one) => Object.hasOwn(events, one));
    if (given === undefined) return;
    const value = JSON.stringify(events[given] ?? null);
    this.#events.push({
      slot: `${this.#events.length + 1}`,
      name: event,
      value,
      atMs: this.#nowMs - 1,
    });
  }

  #readyOutcomeOf({ kind, name, childId }: Call): ReadyOutcome | undefined {
    const ready = {
      type: FactType.COMPLETED,
      atMs: this.#nowMs,
      isUncertain: false,
      hasFailures: false,
    };
    if (kind === CallKind.INVOKE) {
      const child = this.#resultsOf("children")[[...this.#children.keys()].indexOf(childId)];
      if (child?.status === "completed")
        return { ...ready, value: JSON.stringify(child.result ?? null) };
      if (child === undefined && !this.journal.isRollingBack) return undefined;
      const failed = child ?? { id: childId, type: "", status: "gone", error: null };
      return { ...ready, type: FactType.FAILED, value: JSON.stringify(failed) };
    }
    if (kind !== CallKind.CHILDREN) return undefined;
    const descendants = this.journal.find(kind, name)?.start?.fact.descendants === true;
    const all = this.#resultsOf(descendants ? "descendants" : "children");
    const count = (status: string): number => all.filter((one) => one.status === status).length;
    const [completed, dead, cancelled] = ["completed", "dead", "cancelled"].map(count);
    const failures = all.filter(({ status }) => status === "dead" || status === "cancelled");
    const failed = Object.fromEntries(failures.map(({ id, status }) => [id, status]));
    const value = JSON.stringify({ total: all.length, completed, dead, cancelled, failed });
    return { ...ready, value, hasFailures: completed !== all.length };
  }

  #resultsOf(relation: RelatedRequest["relation"]): TaskResult[] {
    const { children, descendants, dependencies } = this.#world;
    if (relation === "dependencies") return resultsOf("dependency", dependencies);
    const direct = resultsOf("child", children, [...this.#children.values()]);
    return relation === "children" ? direct : [...direct, ...resultsOf("descendant", descendants)];
  }
}

function resultsOf(
  idPrefix: string,
  outcomes: Outcomes,
  submitted: ChildRequest[] = [],
): TaskResult[] {
  return Array.from({ length: Math.max(submitted.length, outcomes.length) }, (_, index) => ({
    id: submitted[index]?.id ?? `${idPrefix}-${index + 1}`,
    type: submitted[index]?.type ?? "test",
    status: "completed",
    result: null,
    error: null,
    ...outcomes[index],
  }));
}
