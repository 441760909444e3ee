// Waits for the children of `ctx.invoke`. The calls that are checked together share one request.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import {
  ChildFailedError,
  MeshRequestError,
  NonRetryableError,
  type StepOptions,
  type TaskResult,
} from "../handler.js";
import { never, type RunState } from "../replay/run-state.js";
import { endOfMicrotasks } from "../replay/turns.js";

/** A suspension can name a limited number of waits. The other children are noticed along with these. */
export const MAX_NAMED_CHILDREN = 500;

export interface ChildReader {
  outcomes(ids: readonly string[]): Promise<readonly TaskResult[]>;
  /** Whether the mesh would make a wait for all children wait. */
  hasOpenChildren(): Promise<boolean>;
}

export interface InvokedChild {
  readonly id: string;
  readonly type: string;
  readonly slot: string;
  readonly undo: StepOptions["undo"];
  /** Its `uniqueKey` may have matched a task that the parent cannot wait for. */
  readonly mayBeShared: boolean;
}

type ChildOutcome = { readonly result: unknown } | { readonly error: Error };

/** In a suspension, it stands for the end of that child. */
export function childEventOf(id: string): string {
  return `${RESERVED_STEP_PREFIX}child:${id}`;
}

export class ChildResults {
  readonly #run: RunState;
  readonly #reader: ChildReader;
  /** The `events` of each open wait, with its child, oldest first. */
  readonly #unnamed = new Map<string[], string>();
  #namedCount = 0;
  #batch: { readonly ids: string[]; readonly read: Promise<Map<string, TaskResult>> } | undefined;

  constructor(run: RunState, reader: ChildReader) {
    this.#run = run;
    this.#reader = reader;
  }

  /** @param isNew this run has just submitted the child */
  async outcomeOf(child: InvokedChild, isNew: boolean): Promise<ChildOutcome> {
    const { suspender, waits, options } = this.#run;
    const check = (): Promise<ChildOutcome | undefined> =>
      suspender.track(() => this.#check(child));
    const outcome = isNew && options.isSimulated !== true ? undefined : await check();
    if (outcome !== undefined) return outcome;
    if (suspender.isEnding) return never();
    const events: string[] = [];
    this.#unnamed.set(events, child.id);
    this.#nameWaits();
    return waits.watch({ children: true, events, check }).finally(() => {
      if (!this.#unnamed.delete(events)) this.#namedCount -= 1;
      this.#nameWaits();
    });
  }

  #nameWaits(): void {
    for (const [events, id] of this.#unnamed) {
      if (this.#namedCount >= MAX_NAMED_CHILDREN) return;
      events.push(childEventOf(id));
      this.#namedCount += 1;
      this.#unnamed.delete(events);
    }
  }

  async #check({ id, type, mayBeShared }: InvokedChild): Promise<ChildOutcome | undefined> {
    const canWait = !mayBeShared || (await this.#reader.hasOpenChildren());
    const { status = "gone", result, error = null } = (await this.#read(id)) ?? {};
    if (status === "completed") return { result };
    if (status === "dead" || status === "cancelled" || status === "gone")
      return { error: new ChildFailedError({ id, type, status, error }) };
    if (canWait) return undefined;
    const message = `ctx.invoke("${type}"): uniqueKey belongs to task ${id}, which could be waiting for this task; use another key`;
    return { error: new NonRetryableError(message) };
  }

  async #read(id: string): Promise<TaskResult | undefined> {
    if (this.#batch === undefined) {
      const ids: string[] = [];
      this.#batch = { ids, read: this.#send(ids) };
    }
    this.#batch.ids.push(id);
    return (await this.#batch.read).get(id);
  }

  /** The responses to the submissions arrive in consecutive turns. */
  async #send(ids: readonly string[]): Promise<Map<string, TaskResult>> {
    for (let count = -1; count < ids.length;) {
      count = ids.length;
      await endOfMicrotasks().then(endOfMicrotasks);
    }
    this.#batch = undefined;
    return new Map((await this.#reader.outcomes(ids)).map((one) => [one.id, one]));
  }
}

/** The mesh's advice for full step storage is to use children. */
export function explainChildLimit(error: unknown): never {
  const { cause } = error as Error;
  if (!(cause instanceof MeshRequestError && cause.code === "too_many_items")) throw error;
  throw new NonRetryableError(
    "ctx.invoke stores each result as a step, and this task has reached its limit on their number or total size. " +
      "Use ctx.submit, and read the results from ctx.waitForChildren, which does not store them",
  );
}
