// Runs the attempts of one task through a worker's own code, against an in-memory mesh that can crash at any write.
import { setImmediate as nextIteration } from "node:timers/promises";
import { CallKind, type Fact, FactType } from "../../../src/gen/mesh/v1/workflow.js";
import { MemoryTask, type Surroundings } from "../../../src/sdk/worker/memory-task.js";
import type { TaskHandler, WorkerMiddleware } from "../../../src/worker/attempts/handler.js";
import {
  ABORTED_RESPONSE,
  type MeshRequest,
  type MeshResponse,
} from "../../../src/worker/attempts/mesh-requests.js";
import type { AttemptResult } from "../../../src/worker/attempts/outcome.js";
import { runHandler } from "../../../src/worker/attempts/run-handler.js";
import { StopOrder } from "../../../src/worker/attempts/stop-order.js";
import { assignmentOf } from "../../support/worker/support.js";

const MAX_RUNS = 500;
const MAX_ATTEMPTS = 3;

export const TASK_ID = "01ARZ3NDEKTSV4RRFFQ69G5FAV";

export interface Outcome {
  readonly status: "completed" | "dead" | "stopped" | "rolled-back";
  readonly result?: unknown;
  readonly message?: string | undefined;
}

export interface SimulationOptions extends Partial<Pick<Surroundings, "events" | "children">> {
  readonly middleware?: readonly WorkerMiddleware[];
  /** How many iterations of the event loop the next response takes. Default: 1. */
  readonly latency?: () => number;
  /** Called for each fact and submission, with their count so far. The worker dies before or after it is stored. */
  readonly crashAt?: (writes: number) => "before" | "after" | undefined;
  /** Called once the attempt that has crashed is over. */
  readonly onCrash?: () => unknown;
  /** Replaces the mesh's response. */
  readonly intercept?: (request: MeshRequest) => MeshResponse | undefined;
}

export class SimulatedTask {
  readonly mesh: MemoryTask;
  readonly facts: Fact[] = [];
  /** The data of its children, in order. */
  readonly children: unknown[] = [];
  readonly requests: MeshRequest["kind"][] = [];
  readonly progress: (number | undefined)[] = [];
  /** The reasons that suspended runs have sent. */
  readonly lateStops: string[] = [];
  stopOrder = new StopOrder();
  writes = 0;
  readonly #options: SimulationOptions;
  #runs = 0;

  constructor(options: SimulationOptions = {}) {
    this.#options = options;
    this.mesh = new MemoryTask(TASK_ID, new AbortController().signal, {
      events: options.events ?? {},
      children: options.children ?? [],
      descendants: [],
      dependencies: [],
      onFact: ({ fact }) => this.facts.push(fact),
      onChild: ({ dataJson }) => this.children.push(JSON.parse(dataJson)),
    });
  }

  /** Its facts, as in `STARTED STEP charge`. */
  get log(): string[] {
    return this.facts.map(({ type, kind, name }) => `${FactType[type]} ${CallKind[kind]} ${name}`);
  }

  /** Runs one attempt. A crash ends it as handed back. */
  attempt(handler: TaskHandler, attempt = 1): Promise<AttemptResult> {
    const stopOrder = (this.stopOrder = new StopOrder());
    const fence = (this.mesh.fence += 1);
    const resumed = (this.#runs += 1) > 1;
    const fields = { taskId: TASK_ID, fence, attempt, maxAttempts: MAX_ATTEMPTS, resumed };
    return runHandler({
      handler,
      middleware: this.#options.middleware,
      stopOrder,
      nowMs: Date.now,
      assignment: assignmentOf("job", fields),
      recordLate: ({ value }) => this.lateStops.push(JSON.parse(value) as string),
      listener: {
        progress: (percent) => this.progress.push(percent),
        line: () => undefined,
        sendRequest: async (request) => {
          const response = await this.#respond(request, stopOrder);
          for (let left = this.#options.latency?.() ?? 1; left > 0; left -= 1)
            await nextIteration();
          return response;
        },
      },
    });
  }

  /** Runs attempts, waits and the rollback as a mesh would, until the task has finished. */
  async finish(handler: TaskHandler): Promise<Outcome> {
    const { mesh } = this;
    let message: string | undefined;
    for (let attempt = 1, runs = 0; runs < MAX_RUNS; runs += 1) {
      const result = await this.attempt(handler, attempt);
      if (result.kind === "result") return { status: "completed", result: JSON.parse(result.json) };
      if (result.kind === "suspended" && result.suspension.rolledBack === true) {
        mesh.decide(FactType.ROLLBACK_FINISHED);
        return { status: "rolled-back", message };
      }
      if (result.kind === "suspended") mesh.waitOut(result.suspension);
      if (result.kind === "handed-back") this.#options.onCrash?.();
      if (result.kind !== "failure") continue;
      const { error, retryable } = result.failure;
      message = error?.message;
      if (error?.name === "TaskStoppedError") return { status: "stopped", message };
      if (retryable && (attempt += 1) <= MAX_ATTEMPTS) continue;
      if (!mesh.hasUndos || mesh.journal.isRollingBack) return { status: "dead", message };
      mesh.decide(FactType.ROLLBACK_STARTED);
      attempt = 1;
    }
    throw new Error(`the task has not finished in ${MAX_RUNS} runs`);
  }

  /** Starts a rollback, if there is anything to undo. Otherwise the task continues. */
  cancel(): void {
    if (this.mesh.hasUndos) this.mesh.decide(FactType.ROLLBACK_STARTED);
  }

  async #respond(request: MeshRequest, stopOrder: StopOrder): Promise<MeshResponse> {
    this.requests.push(request.kind);
    const isWrite = request.kind === "record" || request.kind === "submit";
    if (stopOrder.isRequested) return ABORTED_RESPONSE;
    const crash = isWrite ? this.#options.crashAt?.((this.writes += 1)) : undefined;
    const response =
      crash === "before"
        ? ABORTED_RESPONSE
        : (this.#options.intercept?.(request) ?? this.#apply(request));
    if (crash !== undefined) stopOrder.request("lease-lost");
    return await response;
  }

  async #apply(request: MeshRequest): Promise<MeshResponse> {
    const { mesh } = this;
    switch (request.kind) {
      case "sync":
        return { kind: "synced", state: await mesh.sync() };
      case "record":
        await mesh.record(request.fact, request.value);
        return { kind: "recorded" };
      case "submit":
        return { kind: "submitted", ...(await mesh.submit(request)) };
      case "children":
        return { kind: "children", ...(await mesh.knownChildren()) };
      case "related": {
        const { results } = await mesh.related(request);
        const stored = results.map((one) => ({ ...one, resultJson: JSON.stringify(one.result) }));
        return { kind: "related", results: stored, nextCursor: "" };
      }
      default:
        return { kind: "results", results: [] };
    }
  }
}
