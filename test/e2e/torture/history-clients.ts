// Clients that submit, read, cancel and retry a few shared tasks, and record each call's times and outcome.
import { setTimeout as sleep } from "node:timers/promises";
import type { Prng } from "../../simulation/raft/prng.js";
import type { HttpResponse, MeshHttp, ProblemView, TaskView } from "../../support/mesh-http.js";
import type { TaskCall, TaskOperation, CallOutcome, TaskState } from "./task-linearizability.js";

/** Number of tasks in use at a time. A new task replaces the oldest. */
const MAX_SHARED = 8;
const MAX_RUN_MS = 400;
const MAX_PAUSE_MS = 60;
/** Error codes that guarantee that a call had no effect. */
const NO_EFFECT_CODES: readonly string[] = ["no_leader", "no_node"];

/** The history of one task, identified by its idempotency key. */
export interface TaskHistory {
  readonly key: string;
  readonly finalStatus: "completed" | "dead";
  id: string | undefined;
  readonly operations: TaskOperation[];
  /** Calls whose outcome changed when they were repeated with the same key. */
  readonly contradictions: string[];
}

type Reply = HttpResponse<
  Partial<TaskView> & Partial<ProblemView> & { readonly ids?: readonly string[] }
>;

const ANY_STATE: readonly TaskState[] = ["live", "completed", "dead", "cancelled"];

export class HistoryClients {
  readonly #http: MeshHttp;
  readonly #random: Prng;
  readonly histories: TaskHistory[] = [];
  #shared: TaskHistory[] = [];
  #stopped = false;
  #calls = 0;
  readonly #running: Promise<void>[] = [];

  constructor(http: MeshHttp, random: Prng) {
    this.#http = http;
    this.#random = random;
  }

  get calls(): number {
    return this.#calls;
  }

  start(clients: number): void {
    for (let client = 0; client < clients; client += 1) this.#running.push(this.#run());
  }

  /** Resolves when every in-flight call has returned. */
  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#running);
  }

  /** Reads every task once more after the mesh has recovered. */
  async readAll(): Promise<void> {
    for (const history of this.histories) await this.#read(history);
  }

  async #run(): Promise<void> {
    while (!this.#stopped) {
      const history = this.#shared[this.#random.below(Math.max(1, this.#shared.length))];
      const choice = this.#random.below(100);
      if (history === undefined || choice < 12) await this.#submitNew();
      else if (choice < 20 || history.id === undefined) await this.#submit(history);
      else await this.#makeRandomCall(history, history.id, choice);
      await sleep(this.#random.below(MAX_PAUSE_MS));
    }
  }

  #makeRandomCall(history: TaskHistory, id: string, choice: number): Promise<void> {
    if (choice < 50) return this.#read(history);
    if (choice < 68) return this.#change(history, "cancel", "DELETE", `/tasks/${id}`);
    if (choice < 90) return this.#change(history, "retry", "POST", `/tasks/${id}/retry`);
    const ids = { ids: [id] };
    if (choice < 96) return this.#change(history, "retry-dead", "POST", "/dead-letters/retry", ids);
    return this.#change(history, "drop-dead", "DELETE", "/dead-letters", ids);
  }

  async #submitNew(): Promise<void> {
    const finalStatus = this.#random.chance(0.5) ? "completed" : "dead";
    const key = `life-${this.histories.length}-${this.#random.below(2 ** 31)}`;
    const history: TaskHistory = {
      key,
      finalStatus,
      id: undefined,
      operations: [],
      contradictions: [],
    };
    this.histories.push(history);
    this.#shared = [...this.#shared.slice(1 - MAX_SHARED), history];
    await this.#submit(history);
  }

  async #submit(history: TaskHistory): Promise<void> {
    const ms = Number.parseInt(history.key.split("-")[2] ?? "0", 10) % MAX_RUN_MS;
    const task =
      history.finalStatus === "completed"
        ? { type: "hold", data: { ms } }
        : { type: "hold", data: { ms: 0, failures: 1_000 }, maxAttempts: 1 };
    await this.#call(history, "submit", "POST", "/tasks", task, history.key);
  }

  async #read(history: TaskHistory): Promise<void> {
    if (history.id === undefined) return;
    await this.#call(history, "read", "GET", `/tasks/${history.id}?consistency=linearizable`);
  }

  /** Some calls have an idempotency key, and some of those are repeated, as if the response had been lost. */
  async #change(
    history: TaskHistory,
    call: TaskCall,
    method: string,
    path: string,
    body?: unknown,
  ): Promise<void> {
    const key = this.#random.chance(0.5) ? `change-${this.#random.below(2 ** 31)}` : undefined;
    const first = await this.#call(history, call, method, path, body, key);
    if (key === undefined || this.#random.chance(0.5)) return;
    await sleep(this.#random.below(200));
    const { operation, reply } = await this.#send(history, call, method, path, body, key);
    if (operation === undefined) return;
    if (first.outcome.kind === "unknown") {
      // Both calls are one operation, which took effect at some time after the first started.
      const index = history.operations.indexOf(first);
      if (operation.outcome.kind === "unknown") return;
      history.operations[index] = { ...operation, startMs: first.startMs };
    } else if (
      operation.outcome.kind !== "unknown" &&
      operation.outcome.kind !== first.outcome.kind
    ) {
      const repeated = `${operation.outcome.kind} (${reply?.status ?? 0})`;
      history.contradictions.push(
        `${call} was ${first.outcome.kind}, but a repeat with the same key was ${repeated}`,
      );
    }
  }

  /** Makes a call and records it, unless it definitely had no effect. */
  async #call(
    history: TaskHistory,
    call: TaskCall,
    method: string,
    path: string,
    body?: unknown,
    key?: string,
  ): Promise<TaskOperation> {
    const { operation, rejected } = await this.#send(history, call, method, path, body, key);
    if (operation === undefined) return rejected;
    history.operations.push(operation);
    return operation;
  }

  async #send(
    history: TaskHistory,
    call: TaskCall,
    method: string,
    path: string,
    body: unknown,
    key: string | undefined,
  ): Promise<{
    readonly operation: TaskOperation | undefined;
    readonly rejected: TaskOperation;
    readonly reply: Reply | undefined;
  }> {
    this.#calls += 1;
    const startMs = performance.now();
    const headers = key === undefined ? {} : { "idempotency-key": key };
    const reply: Reply | undefined = await this.#http
      .call<Reply["body"]>(method, path, body, headers)
      .catch(() => undefined);
    const endMs = performance.now();
    const rejected: TaskOperation = { call, startMs, endMs, outcome: { kind: "refused" } };
    const hadNoEffect = reply !== undefined && NO_EFFECT_CODES.includes(reply.body.code ?? "");
    const outcome =
      reply === undefined ? ({ kind: "unknown" } as const) : outcomeOf(call, history, reply);
    if (hadNoEffect || (outcome.kind === "unknown" && call === "read")) {
      return { operation: undefined, rejected, reply };
    }
    const operation = {
      call,
      startMs,
      endMs: outcome.kind === "unknown" ? Infinity : endMs,
      outcome,
    };
    return { operation, rejected, reply };
  }
}

function outcomeOf(call: TaskCall, history: TaskHistory, { status, body }: Reply): CallOutcome {
  if (call === "submit" && (status === 200 || status === 201)) history.id ??= body.id;
  switch (status) {
    case 201:
      return { kind: "done" };
    case 200:
      if (call === "retry-dead" || call === "drop-dead") {
        return { kind: body.ids?.includes(history.id ?? "") === true ? "done" : "refused" };
      }
      // The response to a duplicate submission may contain a stale task state.
      if (call === "submit") return { kind: "seen", states: ANY_STATE };
      return call === "read" ? { kind: "seen", states: [stateOf(body.status)] } : { kind: "done" };
    case 404:
      return { kind: "seen", states: ["absent", "removed"] };
    case 410:
      return { kind: "seen", states: ["removed"] };
    case 409:
      return { kind: "refused" };
    default:
      return { kind: "unknown" };
  }
}

function stateOf(status: string | undefined): TaskState {
  switch (status) {
    case "completed":
    case "dead":
    case "cancelled":
      return status;
    default:
      return "live";
  }
}
