// The children of one run of a handler: their identities, and waiting for them.
import { createHash } from "node:crypto";
import type { ChildOptions } from "../../contract/task-types/index.js";
import { warnOfJsonLoss } from "../../contract/task-types/warnings.js";
import type { ChildCounts, ChildTask, FinishedChildren, TaskResult } from "./handler.js";
import type { ChildRequest, MeshRequests } from "./mesh-requests.js";
import { DEFAULT_MAX_RESULT_BYTES, jsonText } from "./outcome.js";
import { ReplayDivergedError } from "./replay.js";
import { never, type RunState } from "./run-state.js";
import type { StepScope } from "./step-function.js";
import type { ChildrenWait, Positioned } from "./steps.js";

/** The number of children without a key, by type. */
type Positions = Record<string, number | undefined>;

/** Stored when a wait is over, so that its replay does not see the children submitted after it. */
interface Checkpoint extends ChildCounts {
  /** The children up to these positions exist, so a replay need not send them again. */
  readonly positions?: Positions | undefined;
  /** The calls of `ctx.submit` outside steps that the wait covered, if `positions` cannot say. */
  readonly calls?: Positions | undefined;
  /** Digests of the keys since the previous wait. */
  readonly keys?: readonly string[] | undefined;
}

/** More would not fit into a checkpoint. */
const MAX_CHECKPOINT_KEYS = 50_000;

export class Children {
  readonly #mesh: MeshRequests;
  readonly #run: RunState;
  /** Each step counts separately, because a replay skips its submissions. */
  readonly #positions = new Map<StepScope | undefined, Positions>();
  readonly #submitting = new Set<Promise<unknown>>();
  /** The stored checkpoints that have been read, by the number of their wait. */
  readonly #checkpoints = new Map<
    number,
    (Positioned<Checkpoint> & { keys?: Set<string> }) | undefined
  >();
  #keys: string[] = [];
  /** False once a position may have no task of its own. */
  #arePositionsExact = true;
  #waits = 0;

  constructor(mesh: MeshRequests, run: RunState) {
    this.#run = run;
    this.#mesh = mesh;
  }

  /** Gives the child its identity, and returns the function that submits it. See `HandlerContext.submit`. */
  prepare(type: string, data: unknown, options: ChildOptions = {}): () => Promise<ChildTask> {
    const { scope } = this.#run.functions;
    // Null means omitted. It is dropped here because JSON also turns NaN and invalid dates into null.
    const given = Object.entries(options).filter(([, value]) => value !== null);
    const { key, ...others }: ChildOptions = Object.fromEntries(given);
    if (typeof type !== "string") throw new TypeError("type must be a string");
    if (key !== undefined && typeof key !== "string") throw new TypeError("key must be a string");
    const wereExact = this.#arePositionsExact;
    // Until the arguments have turned out to be valid.
    this.#arePositionsExact = false;
    const position = key === undefined ? this.#nextPosition(scope, type) : Infinity;
    const prefix = scope === undefined ? "" : `step ${JSON.stringify(scope.name)} `;
    const request: ChildRequest = {
      kind: "submit",
      type,
      child: key === undefined ? `${prefix}#${position}` : `key ${key}`,
      dataJson: jsonText("data", data, DEFAULT_MAX_RESULT_BYTES),
      optionsJson: jsonText("options", others, DEFAULT_MAX_RESULT_BYTES),
    };
    this.#arePositionsExact =
      wereExact && others.uniqueKey === undefined && !("idempotencyKey" in others);
    warnOfJsonLoss(type, "data", data);
    if (scope === undefined && key !== undefined) this.#keys.push(digestOf(request));
    const wait = scope === undefined ? this.#waits + 1 : undefined;
    return () => this.#track(this.#send(request, position, wait));
  }

  /** Starts a wait for the children so far. */
  wait(): ChildrenWait<FinishedChildren> {
    const number = (this.#waits += 1);
    const calls = { ...this.#positions.get(undefined) };
    const keys = this.#keys.length <= MAX_CHECKPOINT_KEYS ? this.#keys : undefined;
    this.#keys = [];
    const check = async (): Promise<Positioned<FinishedChildren> | undefined> => {
      await Promise.allSettled(this.#submitting);
      const stored = this.#checkpoint(number);
      if (stored === undefined && this.#run.isProbe) return undefined;
      const counts = await (stored === undefined
        ? this.#mesh.childCounts()
        : this.#recount(stored.value));
      const { total, completed, dead, cancelled } = counts;
      if (completed + dead + cancelled < total) return undefined;
      const checkpoint: Checkpoint = {
        ...counts,
        keys,
        [this.#arePositionsExact ? "positions" : "calls"]: calls,
      };
      const position =
        stored?.position ??
        (await this.#run.log.appendMarker(`children:${number}`, JSON.stringify(checkpoint)));
      const results = (): AsyncIterable<TaskResult> => this.#mesh.related("children", total);
      // Not enumerable, so that a handler can return the counts as JSON.
      const value = Object.defineProperty(
        { total, completed, dead, cancelled, results },
        "results",
        {
          enumerable: false,
        },
      );
      return { value, position };
    };
    return { check, isPassed: () => this.#checkpoint(number) !== undefined };
  }

  async #track(submission: Promise<ChildTask>): Promise<ChildTask> {
    this.#submitting.add(submission);
    try {
      return await submission;
    } catch (error) {
      this.#arePositionsExact = false;
      throw error;
    } finally {
      this.#submitting.delete(submission);
    }
  }

  /** @param wait the number of the next wait; undefined inside a step */
  async #send(
    request: ChildRequest,
    position: number,
    wait: number | undefined,
  ): Promise<ChildTask> {
    const covered =
      wait === undefined ? 0 : (this.#checkpoint(wait)?.value.positions?.[request.type] ?? 0);
    if (position <= covered || this.#run.isProbe)
      return this.#mesh.submit({ ...request, dataJson: "", exists: true });
    if (wait === undefined || !this.#isNewBefore(wait, request, position))
      return this.#mesh.submit(request);
    this.#run.diverge(
      new ReplayDivergedError(
        `ctx.submit("${request.type}") adds a child before a waitForChildren that this task has already passed. ` +
          "Move the call after that wait, or let such tasks finish on the earlier code",
      ),
    );
    return never();
  }

  /** Whether the wait is over and did not cover the child. */
  #isNewBefore(wait: number, request: ChildRequest, position: number): boolean {
    const checkpoint = this.#checkpoint(wait);
    // With I/O in a parallel branch, the child may have come after the start of the wait.
    if (checkpoint === undefined || this.#run.replay.wasOpen({ key: `${wait} waitForChildren` }))
      return false;
    const { positions, calls = positions, keys } = checkpoint.value;
    if (position < Infinity) return calls !== undefined && position > (calls[request.type] ?? 0);
    return keys !== undefined && !(checkpoint.keys ??= new Set(keys)).has(digestOf(request));
  }

  #nextPosition(scope: StepScope | undefined, type: string): number {
    const positions = this.#positions.get(scope) ?? (Object.create(null) as Positions);
    this.#positions.set(scope, positions);
    return (positions[type] = (positions[type] ?? 0) + 1);
  }

  #checkpoint(wait: number): (Positioned<Checkpoint> & { keys?: Set<string> }) | undefined {
    if (!this.#checkpoints.has(wait)) {
      const { value, position = 0 } = this.#run.log.findMarker(`children:${wait}`) ?? {};
      this.#checkpoints.set(
        wait,
        value === undefined ? undefined : { value: JSON.parse(value) as Checkpoint, position },
      );
    }
    return this.#checkpoints.get(wait);
  }

  /** Dead and cancelled children may have been retried since the checkpoint. */
  async #recount(stored: ChildCounts): Promise<ChildCounts> {
    if (stored.completed === stored.total) return stored;
    const current = await this.#mesh.childCounts();
    if (current.total === stored.total) return current;
    const counts = { total: 0, completed: 0, dead: 0, cancelled: 0 };
    for await (const { status } of this.#mesh.related("children", stored.total)) {
      if (status === "gone") return stored;
      counts.total += 1;
      if (status === "completed" || status === "dead" || status === "cancelled")
        counts[status] += 1;
    }
    return counts;
  }
}

function digestOf({ type, child }: ChildRequest): string {
  return createHash("sha256").update(`${type} ${child}`).digest("base64url").slice(0, 8);
}
