// Runs one task against a scripted mesh. Each call of `run` is a new run that sees the earlier steps.
import { randomUUID } from "node:crypto";
import { vi } from "vitest";
import { wakeEventOf } from "../../../src/contract/input/request-limits.js";
import { StepKind, StepStatus } from "../../../src/gen/mesh/v1/steps.js";
import type { TaskHandler, WorkerMiddleware } from "../../../src/worker/attempts/handler.js";
import type { MeshResponse, MeshRequest } from "../../../src/worker/attempts/mesh-requests.js";
import type { AttemptResult } from "../../../src/worker/attempts/outcome.js";
import { runHandler } from "../../../src/worker/attempts/run-handler.js";
import type { StoredStep } from "../../../src/worker/attempts/steps/step-log.js";
import { StopOrder } from "../../../src/worker/attempts/stop-order.js";
import { assignmentOf, turns } from "../../support/worker/support.js";

export class ScriptedTask {
  readonly steps: StoredStep[] = [];
  readonly sent: string[] = [];
  /** The data of each child, by identity. The first submission wins. */
  readonly children = new Map<string, string>();
  readonly order = new StopOrder();
  counts = { total: 0, completed: 0, dead: 0, cancelled: 0 };
  descendants = this.counts;
  incomplete: string | undefined;
  readonly wake = vi.fn();
  readonly #id = randomUUID();

  #fence = 0;

  constructor(readonly type = "job") {}

  /**
   * A run that became active after its suspension is continued by the next call. The suspension omits the wake
   * event.
   */
  async run(handler: TaskHandler, ...middleware: WorkerMiddleware[]): Promise<AttemptResult> {
    const fence = (this.#fence += 1);
    const result = await runHandler({
      wake: this.wake,
      handler,
      middleware,
      stopOrder: this.order,
      nowMs: Date.now,
      assignment: assignmentOf(this.type, {
        taskId: this.#id,
        fence,
        resumed: this.steps.length > 0,
      }),
      listener: {
        progress: vi.fn(),
        line: vi.fn(),
        sendRequest: (request) => this.#respond(request),
      },
    });
    if (result.kind !== "suspended") return result;
    const events = result.suspension.events.filter((name) => name !== wakeEventOf(fence));
    return { ...result, suspension: { ...result.suspension, events } };
  }

  /** Completes a wait. An event's value is its name. */
  finish(name: string, finishedAtMs = 0): void {
    const wait = this.steps.find((step) => step.name === name);
    if (wait === undefined) throw new Error(`no wait named ${name}`);
    Object.assign(wait, {
      status: StepStatus.COMPLETED,
      value: JSON.stringify(name),
      finishedAtMs,
    });
  }

  async #respond(request: MeshRequest): Promise<MeshResponse> {
    await turns();
    if (request.kind === "record") {
      const status = request.step.kind === StepKind.RUN ? StepStatus.COMPLETED : StepStatus.WAITING;
      const position = this.steps.length;
      const times = { startedAtMs: position, finishedAtMs: position };
      this.steps.push({ ...request.step, status, fence: this.#fence, position, ...times });
      return { kind: "recorded" };
    }
    if (request.kind === "submit") {
      if (request.exists !== true) this.sent.push(request.child);
      if (!this.children.has(request.child)) this.children.set(request.child, request.dataJson);
      return { kind: "submitted", id: request.child };
    }
    if (request.kind === "existing")
      return { kind: "existing", children: request.children.map(() => null) };
    if (request.kind === "siblings") return { kind: "siblings", children: [] };
    if (request.kind === "childCounts") {
      const counts = request.relation === "children" ? this.counts : this.descendants;
      return { kind: "childCounts", counts, incomplete: this.incomplete };
    }
    return { kind: "steps", steps: this.steps };
  }
}
