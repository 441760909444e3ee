// Simulates one task in a mesh, under the virtual clock. Its worker can crash, stall and shut down, and the
// task can time out or be cancelled.
import { StepKind, StepStatus, type Suspension } from "../../../src/gen/mesh/v1/steps.js";
import { AttemptOutcome, Task, TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { type ChildCalls, stopChild } from "../../../src/worker/agent/child-control.js";
import type {
  HandlerContext,
  TaskHandler,
  WorkerMiddleware,
} from "../../../src/worker/attempts/handler.js";
import {
  type MeshResponse,
  type MeshRequest,
  shortDigest,
} from "../../../src/worker/attempts/mesh-requests.js";
import type { AttemptResult } from "../../../src/worker/attempts/outcome.js";
import { runHandler } from "../../../src/worker/attempts/run-handler.js";
import type { NewStep, StoredStep } from "../../../src/worker/attempts/steps/step-log.js";
import { ThreadRuns } from "../../../src/worker/attempts/steps/thread-runs.js";
import { StopOrder } from "../../../src/worker/attempts/stop-order.js";
import {
  workflow,
  type WorkflowOptions,
} from "../../../src/worker/attempts/workflow/declaration.js";
import { assignmentOf } from "../../support/worker/support.js";
import {
  monotonicMs as now,
  sleep,
  reset,
  runUntil,
  startNativeTimer,
  startTimer,
} from "./virtual-clock.js";

export type Fault = "crash" | "stall" | "shutdown" | "timeout" | "cancel";

/** The worker's process, as a handler sees it. */
export interface Process {
  readonly isAlive: boolean;
  /** Native I/O. It never resolves once the process has exited. */
  readonly io: (ms: number) => Promise<void>;
  /** The same for a native timer. */
  readonly native: (ms: number) => Promise<void>;
}

export type SimulatedHandler = (ctx: HandlerContext, process: Process) => unknown;

export const CANCELLED: AttemptResult = { kind: "handed-back", reason: "cancelled", lost: false };

const HOP_MS = 2;
const TAKEOVER_MS = 1_000;
const PROVISIONAL_MS = 60_000;
const CHILD_MS = 700;
const STATUSES = {
  running: TaskStatus.RUNNING,
  completed: TaskStatus.COMPLETED,
  dead: TaskStatus.DEAD,
  cancelled: TaskStatus.CANCELLED,
};
let processCount = 0;

class WorkerProcess implements Process {
  isAlive = true;
  readonly number = (processCount += 1);
  readonly thread = new ThreadRuns();
  readonly native = (ms: number): Promise<void> =>
    new Promise((resolve) => startNativeTimer(ms, resolve, () => this.isAlive));
  readonly io = (ms: number): Promise<void> =>
    new Promise((resolve) => startTimer(ms, () => this.isAlive && resolve()));
}

/** What the tasks of one worker share. */
interface Worker {
  process: WorkerProcess;
  readonly tasks: SimulatedTask[];
  slots: number;
}

export class SimulatedTask {
  readonly records: (NewStep & { readonly fence: number; readonly atMs: number })[] = [];
  /** When each child was submitted, by its identity. */
  readonly children = new Map<string, number>();
  /** The JSON data of each child, by its identity. */
  readonly childData = new Map<string, string>();
  /** The outcome of each run that was reported. */
  readonly history: AttemptResult[] = [];
  /** How often the handler was called, and how long the task held a slot. */
  calls = 0;
  slotMs = 0;
  finishedAtMs = Infinity;
  outcome: AttemptResult | undefined;
  isCancelled = false;
  /** The aborted runs, and what each has reported since. */
  readonly stopped = new Map<StopOrder, AttemptResult | undefined>();
  handler: SimulatedHandler;
  isWorkflow = false;
  backoffMs = 600;
  maxAttempts = 3;
  /** Only the SDK sees it. `injectAt` makes a run time out. */
  timeoutMs = 0;
  options: WorkflowOptions = {};
  /** The kinds of the requests that the mesh has received. */
  readonly requests: string[] = [];
  /** Set it if the task needs the same ID in every process. */
  id: string | undefined;
  /** Creates a child that runs on the same worker. Default: a child returns its data after a fixed time. */
  createChild: ((type: string, data: unknown) => SimulatedTask) | undefined;
  readonly childTasks = new Map<string, SimulatedTask>();
  isChildDead = (_id: string) => false;
  readonly worker: Worker;
  eventValue = (_name: string) => "true";
  middleware: readonly WorkerMiddleware[] = [];
  /** Whether every run goes to another worker, because the previous one has no free slot. */
  hasBusyWorkers = false;
  /** The worker crashes once, just before it reports an error of this name. */
  lostError: string | undefined;
  /** The task counts as stuck after this much virtual time. */
  maxMs = 300_000;
  /** Returns the error code with which the mesh rejects a write, if it does. */
  rejectWrite: (step: NewStep) => string | undefined = () => undefined;
  /**
   * Between these times the mesh is frozen. `target` selects whether requests or only responses are delayed.
   */
  outage: { readonly fromMs: number; readonly toMs: number; readonly target: string } | undefined;
  readonly #events = new Map<string, number>();
  readonly #eventValues = new Map<string, string>();
  /** During a rollback: the outcome that follows it. */
  #afterRollback: AttemptResult | undefined;
  #parent: SimulatedTask | undefined;
  readonly #cancelledChildren = new Set<string>();
  #lastOutcome: AttemptOutcome | undefined;
  #isPending = false;
  #running: { readonly fence: number; readonly order: StopOrder } | undefined;
  #suspended: { readonly suspension: Suspension; readonly atMs: number } | undefined;
  #fence = 0;
  #suspendedFence = 0;
  #attempt = 1;
  #startedAtMs = 0;

  constructor(handler: SimulatedHandler, worker?: Worker) {
    if (worker === undefined) reset();
    this.worker = worker ?? { process: new WorkerProcess(), tasks: [], slots: Infinity };
    this.worker.tasks.push(this);
    this.handler = handler;
  }

  /** Runs all unfinished tasks of the worker. */
  async finish(): Promise<AttemptResult | undefined> {
    const { tasks } = this.worker;
    for (const task of tasks) task.#assign();
    await runUntil(() => tasks.every((task) => task.outcome ?? task.isCancelled), this.maxMs);
    return this.outcome;
  }

  /** Lets the functions finish that have outlived their attempts. */
  idle(ms: number): Promise<void> {
    let isOver = false;
    startTimer(ms, () => (isOver = true));
    return runUntil(() => isOver, Infinity);
  }

  /** An operator's retry of the dead or cancelled task. */
  retry({ failed = false, fromStep = "" } = {}): Promise<AttemptResult | undefined> {
    if (fromStep !== "") this.#discardFrom(fromStep);
    this.#revive(failed);
    return this.finish();
  }

  #discardFrom(step: string): void {
    const names = [step, `taskmesh:failed:1:${step}`];
    const discarded = this.records.splice(
      this.records.findIndex(({ name }) => names.includes(name)),
    );
    this.records.push(...discarded.filter(({ name }) => /^taskmesh:(undone|notice):/.test(name)));
    this.#afterRollback = undefined;
    this.#mark("retried");
  }

  #revive(failed: boolean): void {
    this.outcome = undefined;
    this.isCancelled = false;
    this.#attempt = 1;
    if (this.#afterRollback !== undefined) this.#mark("continued");
    else if (failed) this.#mark("rerun");
  }

  /** Such as `shared-name:draft`. */
  get notices(): string[] {
    return this.records.flatMap(({ name }) => /^taskmesh:notice:(.*)/.exec(name)?.[1] ?? []);
  }

  /** The names of the steps that the last replay passed without asking for them. */
  get unused(): (string | undefined)[] {
    const marker = this.records.findLast(({ name }) => name.startsWith("taskmesh:unused:"));
    return (JSON.parse(marker?.value ?? "[]") as number[]).map((at) => this.records[at]?.name);
  }

  sendEventAt(atMs: number, name: string): void {
    startTimer(atMs, () => this.#sendEvent(name));
  }

  injectAt(atMs: number, fault: Fault): void {
    startTimer(atMs, () => {
      const running = this.#running;
      if (fault === "cancel") {
        this.#cancel();
        return;
      }
      if (fault === "shutdown" && running !== undefined) running.order.isDraining = true;
      else if (fault === "stall") running?.order.request("lease-lost");
      else if (fault === "timeout") running?.order.request("timed-out");
      else this.#exitProcess();
      if (fault !== "shutdown") this.#loseAttempt();
    });
  }

  #loseAttempt(): void {
    if (this.#running === undefined) return;
    this.#lastOutcome = AttemptOutcome.LOST;
    this.#running = undefined;
    this.#suspendedFence = 0;
    startTimer(TAKEOVER_MS, () => this.#assign());
  }

  /** The worker stays alive, and its handler continues. */
  #cancel(): void {
    if (this.#afterRollback !== undefined) return;
    if (this.#running) this.#lastOutcome = AttemptOutcome.CANCELLED;
    this.#running?.order.request("cancelled");
    this.#running = this.#suspended = undefined;
    this.#suspendedFence = 0;
    this.isCancelled = this.outcome !== undefined || !this.#startRollback(CANCELLED);
    this.#assignPending();
  }

  get #hasUndos(): boolean {
    return this.records.some(({ name }) => name.startsWith("taskmesh:undoable:"));
  }

  #startRollback(outcome: AttemptResult): boolean {
    if (!this.#hasUndos || this.#afterRollback !== undefined) return false;
    this.#afterRollback = outcome;
    this.#attempt = 1;
    this.#mark("rollback");
    startTimer(HOP_MS, () => this.#assign());
    return true;
  }

  #mark(marker: string): void {
    const fence = (this.#fence += 1);
    const name = `taskmesh:${marker}:${fence}`;
    this.records.push({ kind: StepKind.RUN, name, value: "", fence, atMs: now() });
  }

  #isDown(target: string): boolean {
    return (
      this.outage?.target === target && now() >= this.outage.fromMs && now() < this.outage.toMs
    );
  }

  #exitProcess(): void {
    this.worker.process.isAlive = false;
    this.worker.process = new WorkerProcess();
    for (const task of this.worker.tasks) {
      const fence = task.#fence;
      if (now() - (task.#suspended?.atMs ?? -Infinity) < PROVISIONAL_MS)
        startTimer(TAKEOVER_MS, () => task.#sendEvent(`taskmesh:wake:${fence}`));
      task.#loseAttempt();
    }
  }

  #sendEvent(name: string, value?: string): void {
    if (!this.#events.has(name)) this.#events.set(name, now());
    if (value !== undefined) this.#eventValues.set(name, value);
    this.#resumeIfDue();
  }

  #assignPending(): void {
    for (const task of this.worker.tasks) if (task.#isPending) task.#assign();
  }

  #assign(): void {
    if (this.isCancelled || (this.outcome ?? this.#running ?? this.#suspended)) return;
    const { tasks, slots } = this.worker;
    this.#isPending = tasks.filter((task) => task.#running).length >= slots;
    if (this.#isPending) return;
    const running = (this.#running = { fence: (this.#fence += 1), order: new StopOrder() });
    const { fence, order } = running;
    if (this.hasBusyWorkers) this.worker.process = new WorkerProcess();
    const { process } = this.worker;
    this.#startedAtMs = now();
    order.onRequested(() => running === this.#running && this.stopped.set(order, undefined));
    // Suspended runs are stored by task ID and must not outlive their process. Another ID or priority prevents that.
    const taskId = this.id ?? `task-${process.number}-${tasks.indexOf(this)}`;
    const sendRequest = async (request: MeshRequest): Promise<MeshResponse> => {
      if (!process.isAlive) await process.io(0);
      if (request.kind === "submit" && request.exists && this.isWorkflow)
        return { kind: "submitted", id: `${request.type} ${request.child}` };
      await sleep(HOP_MS);
      if (this.#isDown("requests")) await sleep((this.outage?.toMs ?? 0) - now());
      const response = await this.#respond(request, running === this.#running);
      if (this.#isDown("responses")) await sleep((this.outage?.toMs ?? 0) - now());
      await process.io(HOP_MS);
      return response;
    };
    const handler: TaskHandler = (_, ctx) => {
      this.calls += 1;
      return this.handler(ctx, process);
    };
    void runHandler({
      handler: this.isWorkflow
        ? workflow(handler, { backoff: { delayMs: this.backoffMs }, ...this.options })
        : handler,
      middleware: this.middleware,
      stopOrder: order,
      thread: process.thread,
      assignment: assignmentOf("job", {
        taskId,
        priority: process.number,
        fence,
        attempt: this.#attempt,
        maxAttempts: this.maxAttempts,
        ...(this.timeoutMs > 0 && { timeoutMs: this.timeoutMs }),
        resumed: fence > 1,
      }),
      listener: {
        progress: () => undefined,
        line: () => undefined,
        sendRequest,
      },
      wake: (_, target, event) =>
        void process
          .io(HOP_MS)
          .then(() => this.#sendEvent(event?.name ?? `taskmesh:wake:${target}`, event?.value)),
      nowMs: now,
    }).then(async (result) => {
      if (this.stopped.has(order)) this.stopped.set(order, result);
      await process.io(HOP_MS);
      if (result.kind === "failure" && result.failure.error?.name === (this.lostError ?? null)) {
        this.lostError = undefined;
        this.#exitProcess();
      }
      if (running !== this.#running) return;
      this.#running = undefined;
      this.#report(result);
      if (this.#parent) this.#parent.#resumeIfDue();
      if (order.isDraining) this.#exitProcess();
      this.#assignPending();
    });
  }

  #report(result: AttemptResult): void {
    this.history.push(result);
    this.#lastOutcome =
      result.kind === "suspended" ? AttemptOutcome.SUSPENDED : AttemptOutcome.FAILED;
    this.slotMs += now() - this.#startedAtMs;
    this.#suspendedFence = result.kind === "suspended" ? this.#fence : 0;
    const failure = result.kind === "failure" ? result.failure : undefined;
    const suspension = result.kind === "suspended" ? result.suspension : undefined;
    if ((failure ?? suspension)?.resetsAttempts) this.#attempt = 1;
    if (suspension?.rolledBack) {
      [this.outcome, this.#afterRollback] = [this.#afterRollback, undefined];
      this.#mark("rolled-back");
    } else if (result.kind === "suspended") {
      this.#suspended = { suspension: result.suspension, atMs: now() };
      this.#resumeIfDue();
    } else if (
      result.kind === "failure" &&
      result.failure.retryable &&
      this.#attempt < this.maxAttempts
    ) {
      this.#attempt += 1;
      startTimer(TAKEOVER_MS, () => this.#assign());
    } else if (
      !failure ||
      failure.error?.name === "ReplayDivergedError" ||
      !this.#startRollback(result)
    ) {
      this.outcome = result;
      this.finishedAtMs = now();
    }
  }

  #resumeIfDue(): void {
    const suspended = this.#suspended;
    if (suspended === undefined) return;
    const { sleeps, events, children, snoozeMs = Infinity } = suspended.suspension;
    const dueAtOf = (kind: StepKind, name: string): number => {
      const wait = this.records.find((one) => one.kind === kind && one.name === name);
      return (wait?.atMs ?? 0) + (wait?.durationMs ?? Infinity);
    };
    const dueMs = Math.min(
      suspended.atMs + snoozeMs,
      children ? Math.max(0, ...[...this.children.keys()].map((id) => this.#endOf(id))) : Infinity,
      ...events.map((name) => this.#endOf(name.replace("taskmesh:child:", ""))),
      ...sleeps.map((name) => dueAtOf(StepKind.SLEEP, name)),
      ...events.map((name) => this.#events.get(name) ?? dueAtOf(StepKind.EVENT, name)),
    );
    if (dueMs === Infinity) return;
    startTimer(Math.max(HOP_MS, dueMs - now()), () => {
      if (this.#suspended !== suspended) return;
      this.#suspended = undefined;
      this.#assign();
    });
  }

  async #respond(request: MeshRequest, isCurrent: boolean): Promise<MeshResponse> {
    if (!isCurrent) return rejection("already_ended");
    this.requests.push(request.kind);
    if (request.kind === "outcomes" || request.kind === "related") {
      const ids = request.kind === "outcomes" ? request.ids : [...this.children.keys()];
      return { kind: "related", results: ids.map((id) => this.#outcomeOf(id)), nextCursor: "" };
    }
    if (request.kind === "stop") {
      const child = await stopChild(this.#childCalls, "parent", request);
      return { kind: "stopped", child: { ...child, id: request.id } };
    }
    if (request.kind === "resume") {
      const child = this.childTasks.get(request.id);
      const { status, error } = this.#outcomeOf(request.id);
      if (child && ["cancelled", "dead"].includes(status))
        child.#revive((error as Error | null)?.name === "UnstorableResultError");
      if (child) child.#assign();
      this.#cancelledChildren.delete(request.id);
      return { kind: "submitted", id: request.id };
    }
    if (request.kind === "record") {
      const isUndoable = request.step.kind === StepKind.UNDOABLE;
      const step = isUndoable ? { ...request.step, kind: StepKind.RUN } : request.step;
      const code = this.rejectWrite(step);
      if (code !== undefined) return rejection(code);
      if (!this.records.some(({ kind, name }) => kind === step.kind && name === step.name))
        this.records.push({ ...step, fence: this.#fence, atMs: now() });
      return { kind: "recorded" };
    }
    if (request.kind === "submit") {
      const id = `${request.type} ${request.child}`;
      if (request.exists !== true && !this.children.has(id)) {
        this.children.set(id, now());
        this.childData.set(id, request.dataJson);
        const child = this.createChild?.(request.type, JSON.parse(request.dataJson));
        if (child !== undefined) {
          this.childTasks.set(id, Object.assign(child, { id: `${this.id} ${id}` }));
          child.#parent = this;
          child.#assign();
        }
      }
      return { kind: "submitted", id };
    }
    if (request.kind === "existing") {
      const children = request.children.map((child) => {
        const id = `${request.type} ${child}`;
        const createdAtMs = this.children.get(id);
        const digest = shortDigest(this.childData.get(id) ?? "");
        return createdAtMs === undefined ? null : { digest, createdAtMs };
      });
      return { kind: "existing", children };
    }
    if (request.kind === "siblings") {
      const children = [...this.childData]
        .filter(([id]) => id.startsWith(`${request.type} `))
        .map(([id, data]) => ({
          id,
          digest: shortDigest(data),
          createdAtMs: this.children.get(id) ?? 0,
        }));
      return { kind: "siblings", children };
    }
    if (request.kind === "childCounts") {
      const counts = { total: this.children.size, completed: 0, dead: 0, cancelled: 0 };
      for (const { status } of Array.from(this.children.keys(), (id) => this.#outcomeOf(id)))
        if (status !== "running") counts[status] += 1;
      return { kind: "childCounts", counts };
    }
    const steps = this.records.map((_, position) => this.#stepAt(position));
    return { kind: "steps", steps, suspendedFence: this.#suspendedFence };
  }

  #endOf(id: string): number {
    const child = this.childTasks.get(id);
    if (child !== undefined) return (child.outcome ?? child.isCancelled) ? 0 : Infinity;
    return this.#cancelledChildren.has(id) ? 0 : (this.children.get(id) ?? Infinity) + CHILD_MS;
  }

  #statusOf(id: string) {
    const child = this.childTasks.get(id);
    if (now() < this.#endOf(id)) return "running";
    if (child?.isCancelled || child?.outcome === CANCELLED || this.#cancelledChildren.has(id))
      return "cancelled";
    return child?.outcome?.kind === "failure" || this.isChildDead(id) ? "dead" : "completed";
  }

  #outcomeOf(id: string) {
    const { outcome } = this.childTasks.get(id) ?? {};
    const resultJson = outcome?.kind === "result" ? outcome.json : (this.childData.get(id) ?? "");
    const error = (outcome?.kind === "failure" ? outcome.failure.error : null) as never;
    return { id, type: "", status: this.#statusOf(id), error, resultJson } as const;
  }

  /** A child as the mesh reports it. */
  #viewOf(id: string): Task {
    const [child, { status, resultJson, error }] = [this.childTasks.get(id), this.#outcomeOf(id)];
    const view = {
      ...Task.decode(new Uint8Array()),
      id,
      type: id.replace(/ .*/, ""),
      parent: "parent",
      result: resultJson,
      error,
    };
    view.status = STATUSES[status];
    if (child === undefined) return view;
    if (status === "running" && !child.#running) view.status = TaskStatus.SCHEDULED;
    const state = child.#afterRollback
      ? child.outcome
        ? "failed"
        : "active"
      : child.#hasUndos && ["dead", "cancelled"].includes(status) && "finished";
    return {
      ...view,
      hasUndos: child.#hasUndos,
      rollback: state ? { state } : undefined,
      history: child.#lastOutcome === undefined ? [] : [{ outcome: child.#lastOutcome }],
    } as Task;
  }

  readonly #childCalls: ChildCalls = {
    get: (id) => Promise.resolve(this.children.has(id) ? this.#viewOf(id) : undefined),
    cancel: (id) => {
      const child = this.childTasks.get(id);
      if (child) child.#cancel();
      else this.#cancelledChildren.add(id);
      return Promise.resolve();
    },
    descendants: () => Promise.reject(new Error("simulated children have no descendants")),
    steps: (id) => {
      const records = (this.childTasks.get(id)?.records ?? []).map((one) => ({
        ...one,
        finishedAtMs: one.atMs,
      }));
      const steps = records.filter(({ name }) => !name.startsWith("taskmesh:"));
      const failures = records.filter(({ name }) => name.startsWith("taskmesh:failed:"));
      return Promise.resolve({ steps, failures } as never);
    },
  };

  #stepAt(position: number): StoredStep {
    const { kind, name, value, fence, atMs, durationMs } = this.records[
      position
    ] as (typeof this.records)[0];
    const step = { kind, name, fence, position, startedAtMs: atMs, status: StepStatus.COMPLETED };
    if (kind === StepKind.RUN)
      return { ...step, value, startedAtMs: atMs - (durationMs ?? 0), finishedAtMs: atMs };
    const wakeAtMs = atMs + (durationMs ?? Infinity);
    const arrivedAtMs = kind === StepKind.EVENT ? (this.#events.get(name) ?? Infinity) : Infinity;
    if (arrivedAtMs < wakeAtMs)
      return {
        ...step,
        value: this.#eventValues.get(name) ?? this.eventValue(name),
        finishedAtMs: arrivedAtMs,
      };
    if (this.#startedAtMs < wakeAtMs) return { ...step, wakeAtMs, status: StepStatus.WAITING };
    const status = kind === StepKind.SLEEP ? StepStatus.COMPLETED : StepStatus.TIMED_OUT;
    return { ...step, status, wakeAtMs, finishedAtMs: wakeAtMs };
  }
}

function rejection(code: string): MeshResponse {
  return { kind: "refused", code, message: code, field: "", retryAfterMs: 0 };
}
