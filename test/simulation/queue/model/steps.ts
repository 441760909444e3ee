// The reference model of one task's facts and events, and of the steps and markers of release 0.6.
import { StepKind, type StepWrite } from "../../../../src/gen/mesh/v1/steps.js";
import { factOf } from "../../../../src/contract/workflow/journal.js";
import { type Fact, FactType, Reversal } from "../../../../src/gen/mesh/v1/workflow.js";

export const WORKFLOW_MARKER = "taskmesh:workflow";

interface Step extends StepWrite {
  readonly endMs: number;
}

interface ReceivedEvent extends StepWrite {
  readonly atMs: number;
  /** Whether it skips the waits that have an event or have timed out. */
  readonly isQueued: boolean;
}

/** The name of a handler's nth wait for an event name, from 1. */
export const waitName = (name: string, nth: number): string => (nth > 1 ? `${name}#${nth}` : name);

/** The facts that replace the markers of a rollback. */
const ROLLBACK_FACTS: Record<string, FactType> = {
  rollback: FactType.ROLLBACK_STARTED,
  "rolled-back": FactType.ROLLBACK_FINISHED,
};

const isMarker =
  (kind: string) =>
  ({ name, fact }: Step): boolean =>
    fact ? fact.type === ROLLBACK_FACTS[kind] : name.startsWith(`taskmesh:${kind}:`);

const declaresRollback = ({ fact }: Step): boolean =>
  fact?.reversal === Reversal.UNDO || fact?.reversal === Reversal.FINAL;

export class Steps {
  /** In log order. */
  readonly recorded: Step[] = [];
  /** By the name of the wait that receives each, in the order of arrival. */
  readonly events = new Map<string, ReceivedEvent>();

  /** When a sleep ends or a wait times out. Undefined if it is not recorded. */
  endOf(kind: StepKind, name: string): number | undefined {
    return this.recorded.find((step) => step.kind === kind && step.name === name)?.endMs;
  }

  record(step: StepWrite, nowMs: number): void {
    const { kind, name, durationMs = Infinity } = step;
    if (this.endOf(kind, name) !== undefined) return;
    if (kind !== StepKind.EVENT || !this.events.has(name))
      this.recorded.push({ ...step, endMs: nowMs + durationMs });
  }

  /** Records a marker of the mesh. */
  mark(kind: string, index: number, subject = String(index)): void {
    const name = `taskmesh:${kind}:${subject}`;
    const type = ROLLBACK_FACTS[kind];
    if (!this.hasFacts)
      this.record({ taskId: "", fence: index, kind: StepKind.RUN, name, value: "" }, 0);
    else if (type !== undefined) this.append(factOf({ type }), index);
  }

  /** Records a fact of the mesh. */
  append(fact: Fact, index: number, value = ""): void {
    this.recorded.push({
      taskId: "",
      fence: index,
      kind: StepKind.FACT,
      name: "",
      value,
      fact,
      endMs: 0,
    });
  }

  get hasFacts(): boolean {
    return this.recorded.some(({ fact }) => fact !== undefined);
  }

  hasStopped(fence: number): boolean {
    return this.recorded.some((one) => one.fence === fence && one.fact?.type === FactType.STOPPED);
  }

  get hasUndos(): boolean {
    return this.recorded.some(isMarker("undoable")) || this.recorded.some(declaresRollback);
  }

  get isRollingBack(): boolean {
    const { recorded } = this;
    return (
      recorded.findLastIndex(isMarker("rollback")) > recorded.findLastIndex(isMarker("rolled-back"))
    );
  }

  /** Without an ID, any event of the name matches. */
  findEvent(name: string, eventId = ""): ReceivedEvent | undefined {
    return [...this.events.values()].find(
      (event) => event.name === name && (eventId === "" || event.eventId === eventId),
    );
  }

  receive(event: StepWrite, atMs: number): void {
    const { name, eventId } = event;
    if (this.findEvent(name, eventId) !== undefined) return;
    const isQueued = eventId !== undefined && (eventId !== "" || this.isWorkflow);
    this.#deliver({ ...event, atMs, isQueued });
  }

  /** The position from which a retry from this step discards, or -1. */
  startOf(step: string): number {
    return this.recorded.findIndex(
      ({ kind, name }) =>
        name === step || (this.isWorkflow && kind === StepKind.RUN && name.startsWith(`${step}/`)),
    );
  }

  /** Events are delivered again as if the discarded waits had never existed. */
  discardFrom(step: string): void {
    for (const one of this.recorded.splice(this.startOf(step)))
      if (isMarker("undone")(one) || (isMarker("rolled-back")(one) && this.isRollingBack))
        this.recorded.push(one);
    const events = [...this.events.values()];
    this.events.clear();
    for (const event of events) this.#deliver(event);
  }

  get isWorkflow(): boolean {
    return this.endOf(StepKind.RUN, WORKFLOW_MARKER) !== undefined;
  }

  #deliver(event: ReceivedEvent): void {
    const isClosed = (wait: string): boolean =>
      this.events.has(wait) || (this.endOf(StepKind.EVENT, wait) ?? Infinity) <= event.atMs;
    let nth = 1;
    while (event.isQueued && isClosed(waitName(event.name, nth))) nth += 1;
    this.events.set(waitName(event.name, nth), event);
  }
}
