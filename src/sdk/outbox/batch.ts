// Submits a batch of rows in order and decides the outcome of each. A line is a sequence of rows that must stay
// in order.
import { DEFAULT_QUEUE } from "../../contract/input/identifiers.js";
import type { Task } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest } from "../../gen/mesh/v1/task_service.js";
import { RefusedError } from "../../rpc/calls/client-errors.js";
import type { MeshCalls } from "../../rpc/calls/mesh-calls.js";
import { MeshRejection } from "../../rpc/calls/mesh-rejection.js";
import { isTransient } from "../../rpc/transport/call-outcome.js";
import { jobListingsOf } from "./bullmq-jobs.js";
import { submissionOfRow } from "./row-submission.js";
import {
  type BatchTransaction,
  type Blocker,
  isFullBatch,
  type Row,
  type Verdict,
} from "./table.js";

/** No round starts after this long, so that a long line does not keep the transaction open. */
const MAX_BATCH_MS = 1_000;
/** The connections whose token may only submit. BullMQ lists their jobs when it first reads them. */
const CANNOT_LIST = new WeakSet<RelayMesh>();
/** The mesh keeps an idempotency key for 24 hours. An older row is first looked up by its ID. */
const KEY_TRUSTED_MS = 23 * 3_600_000;
const RELAYED: Verdict = { status: "relayed" };

export type RelayMesh = Pick<MeshCalls, "submitAll" | "call" | "get">;

interface Item {
  readonly row: Row;
  readonly request: SubmitTaskRequest;
  /** The row must not overtake an earlier row in any of these lines. */
  lines: readonly string[];
}

export class Batch {
  /** A row without a verdict stays as it is. */
  readonly verdicts = new Map<Row, Verdict>();
  readonly #mesh: RelayMesh;
  readonly #rows: readonly Row[];
  /** For each line, the `seq` of its earliest waiting row. */
  readonly #blockedLines = new Map<string, bigint>();
  #items: Item[] = [];
  #failure: Error | undefined;

  constructor(mesh: RelayMesh, rows: readonly Row[]) {
    this.#mesh = mesh;
    this.#rows = rows;
    const lastOfBurst = new Map<string | null, Row>();
    if (!isFullBatch(rows)) for (const row of rows) lastOfBurst.set(row.debounceLine, row);
    for (const row of rows) {
      try {
        const request = submissionOfRow(row, lastOfBurst.get(row.debounceLine) === row);
        const lines = [row.keyLine, row.debounceLine].filter((line) => line !== null);
        this.#items.push({ row, request, lines });
      } catch (error) {
        if (!(error instanceof RefusedError)) throw error;
        this.verdicts.set(row, { status: "rejected", error: `${error.code}: ${error.message}` });
      }
    }
  }

  /** The temporary failure of the mesh that ended the batch, if any. */
  get failure(): Error | undefined {
    return this.#failure;
  }

  /**
   * The mesh accepts or rejects the items of a call independently, so a later item could overtake one that
   * fails temporarily. Each round therefore sends at most one row of each line.
   */
  async submit(table: Pick<BatchTransaction, "blockers">): Promise<void> {
    const awaitedLines = new Set(this.#items.flatMap(linesAwaitedBy));
    const blockers = await table.blockers(this.#rows, [...awaitedLines]);
    for (const { line, seq } of blockers) this.#blockedLines.set(line, BigInt(seq));
    await this.#releaseUnorderedKeys(blockers);
    await this.#skipAlreadyRelayed();
    const deadlineMs = performance.now() + MAX_BATCH_MS;
    while (this.#failure === undefined && this.#items.length > 0) {
      const round = this.#takeRound();
      const outcomes = await this.#mesh.submitAll(round.map(({ request }) => request));
      const submitted = new Map<Item, Task | undefined>();
      for (const [index, item] of round.entries()) {
        const outcome = outcomes[index];
        if (outcome?.$case === "submitted") submitted.set(item, outcome.value.task);
        else this.#fail(item, outcome?.error);
      }
      if (await this.#listJobs(submitted))
        for (const { row } of submitted.keys()) this.verdicts.set(row, RELAYED);
      if (performance.now() >= deadlineMs) return;
    }
  }

  /** Returns false if the rows must be sent again. */
  async #listJobs(submitted: ReadonlyMap<Item, Task | undefined>): Promise<boolean> {
    // A row whose key has matched another task has none of its own.
    const own = [...submitted].flatMap(([{ request }, task]) =>
      task?.id === request.id ? { ...request, queue: task.queue } : [],
    );
    const transactions = jobListingsOf(own);
    if (transactions.length === 0 || CANNOT_LIST.has(this.#mesh)) return true;
    try {
      const call = { transactions, session: "", sequence: 0, settledThrough: 0 };
      for (const { rejected } of (await this.#mesh.call("transact", call)).results)
        if (rejected !== undefined) throw new MeshRejection(rejected);
    } catch (error) {
      if (isTemporary(error)) this.#failure ??= asError(error);
      else CANNOT_LIST.add(this.#mesh);
      return !isTemporary(error);
    }
    return true;
  }

  /**
   * A concurrency key is a line only if its queue is ordered. The mesh is queried only for queues in which rows
   * share a key.
   */
  async #releaseUnorderedKeys(blockers: readonly Blocker[]): Promise<void> {
    const seen = new Set(blockers.map(({ line }) => line));
    const queuesWithSharedKeys = new Set<string>();
    for (const { row, request } of this.#items) {
      if (row.keyLine === null) continue;
      if (seen.has(row.keyLine)) queuesWithSharedKeys.add(request.queue);
      seen.add(row.keyLine);
    }
    const unordered = new Set<string>();
    await Promise.all(
      [...queuesWithSharedKeys].map(async (queue) => {
        if (!(await this.#mayBeOrdered(queue))) unordered.add(queue);
      }),
    );
    for (const item of this.#items) {
      if (unordered.has(item.request.queue))
        item.lines = item.lines.filter((line) => line !== item.row.keyLine);
    }
  }

  async #mayBeOrdered(name: string): Promise<boolean> {
    try {
      const { queue } = await this.#mesh.call("getQueue", { name: name || DEFAULT_QUEUE });
      return queue?.controls?.limits?.perKey?.ordered === true;
    } catch (error) {
      if (isTemporary(error)) this.#failure ??= asError(error);
      return codeOf(error) !== "not_found";
    }
  }

  async #skipAlreadyRelayed(): Promise<void> {
    const oldItems = this.#items.filter(({ row }) => row.ageMs >= KEY_TRUSTED_MS);
    if (oldItems.length === 0 || this.#failure !== undefined) return;
    await Promise.all(
      oldItems.map(async (item) => {
        const request = { id: item.row.id, waitMs: 0, linearizable: true, minIndex: 0 };
        try {
          await this.#mesh.get(request, {});
          this.verdicts.set(item.row, RELAYED);
        } catch (error) {
          if (codeOf(error) !== "not_found") this.#fail(item, error);
        }
      }),
    );
    this.#items = this.#items.filter(({ row }) => !this.verdicts.has(row));
  }

  /** Removes the items that can be sent now, and those that must wait for a blocked line. */
  #takeRound(): Item[] {
    const round: Item[] = [];
    const deferred: Item[] = [];
    const usedLines = new Set<string>();
    for (const item of this.#items) {
      const awaitedLines = linesAwaitedBy(item);
      const blocker = awaitedLines
        .map((line) => this.#blockedLines.get(line))
        .find((seq) => seq !== undefined && seq < BigInt(item.row.seq));
      if (blocker !== undefined) {
        this.#markWaiting(item, `waits for the row with seq ${blocker}`);
        continue;
      }
      (awaitedLines.some((line) => usedLines.has(line)) ? deferred : round).push(item);
      for (const line of linesBlockedBy(item)) usedLines.add(line);
    }
    this.#items = deferred;
    return round;
  }

  #fail(item: Item, error: unknown): void {
    if (!(error instanceof MeshRejection) || isTemporary(error)) {
      this.#failure ??= asError(error);
      return;
    }
    const { code, message } = error.problem;
    const reason = `${code}: ${message}`;
    // "gone" means that the task has already run and been removed.
    if (code === "gone") this.verdicts.set(item.row, RELAYED);
    else if (code === "invalid_field" || code === "body_too_large")
      this.verdicts.set(item.row, { status: "rejected", error: reason });
    // A deploy can make the row valid without changing it, by adding a worker or a permission or by raising the
    // mesh version.
    else this.#markWaiting(item, reason);
  }

  #markWaiting(item: Item, error: string): void {
    this.verdicts.set(item.row, { status: "waiting", error });
    const seq = BigInt(item.row.seq);
    for (const line of linesBlockedBy(item)) {
      if (seq <= (this.#blockedLines.get(line) ?? seq)) this.#blockedLines.set(line, seq);
    }
  }
}

function linesAwaitedBy({ lines, request }: Item): readonly string[] {
  return [...lines, ...request.after];
}

function linesBlockedBy({ lines, row }: Item): readonly string[] {
  return [...lines, row.id];
}

/**
 * Whether the failure is unrelated to the row. An error that may be specific to one row must not stall the
 * others.
 */
function isTemporary(error: unknown): boolean {
  if (!(error instanceof MeshRejection)) return true;
  const { code } = error.problem;
  if (code === "not_upgraded" || code === "internal") return false;
  return code === "unauthenticated" || isTransient(error.problem);
}

function codeOf(error: unknown): string | undefined {
  return error instanceof MeshRejection ? error.problem.code : undefined;
}

function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error(String(error));
}
