// The relay loop, which moves committed rows from PostgreSQL to the mesh and survives outages of either.
import type { Client } from "pg";
import type { WorkerLog } from "../worker/worker-options.js";
import { Batch, type RelayMesh } from "./batch.js";
import { type Database, disconnect, reasonOf } from "./database.js";
import { CHANNEL } from "./schema.js";
import {
  BatchTransaction,
  isFullBatch,
  readBacklog,
  type Row,
  type RowStatus,
  type Backlog,
} from "./table.js";

export const POLL_MS = { min: 1, default: 250, max: 60_000 } as const;
/** How long a call looks for a leader before the relay lets another relay try. */
export const MESH_RETRY_MS = 5_000;
/** Not every commit notifies, so polling is fast after any activity and then backs off. */
const FIRST_POLL_MS = 5;
const POLL_GROWTH = 3;
/**
 * A batch costs the mesh several commits whatever its size, so a relay that keeps up with a busy table lets rows
 * accumulate. Each row after the first postpones the next read, which leaves a quiet table unaffected.
 */
const LINGER_MS = { perRow: 4, max: 50 } as const;
const RETRY_MS = { min: 100, max: 2_000 } as const;
/** The delay after a pass over the waiting rows grows with the time that the pass took. */
const SWEEP_DELAY = { minMs: 1_000, maxMs: 30_000, factor: 10 } as const;
const FIRST_SEQ = "0";

export interface RelayDeps {
  readonly database: Database;
  readonly mesh: RelayMesh;
  readonly pollMs: number;
  readonly listen: boolean;
  readonly log: WorkerLog;
  /** Called once the relay has stopped. */
  readonly closeMesh: () => void;
}

class MeshFailure extends Error {}

/** "locked" means that another relay is working on a batch. */
type Progress =
  { readonly kind: "locked" | "empty" } | { readonly kind: "rows"; readonly nextSeq: string };

/** A pass over the waiting rows, in order. Its batches alternate with those of new rows. */
interface Sweep {
  readonly startsAtMs: number;
  fromSeq: string;
  workMs: number;
}

export class RunningRelay {
  readonly #deps: RelayDeps;
  readonly #stopped: Promise<void>;
  #client: Client | undefined;
  #sweep: Sweep = { startsAtMs: 0, fromSeq: FIRST_SEQ, workMs: 0 };
  #relayed = 0;
  #isStopping = false;
  #isNotified = false;
  #isListening = false;
  /** The pause before the next read of new rows. */
  #lingerMs = 0;
  #mustProbeMesh = false;
  #currentSleep: { readonly interrupt: () => void; readonly isIdle: boolean } | undefined;
  /** The failure that was logged last, until a batch succeeds. */
  #failure: string | undefined;

  constructor(deps: RelayDeps) {
    this.#deps = deps;
    this.#stopped = this.#run();
  }

  async metrics(): Promise<string> {
    const backlog = await this.#deps.database.withConnection(readBacklog).catch(() => undefined);
    return metricsText(backlog, this.#relayed);
  }

  stop(): Promise<void> {
    this.#isStopping = true;
    this.#currentSleep?.interrupt();
    return this.#stopped;
  }

  async #run(): Promise<void> {
    let idleMs = FIRST_POLL_MS;
    let failures = 0;
    while (!this.#isStopping) {
      try {
        if (this.#takeNotification()) idleMs = FIRST_POLL_MS;
        const isBusy = await this.#step();
        failures = 0;
        this.#reportFailure(undefined);
        if (isBusy) {
          idleMs = FIRST_POLL_MS;
          if (this.#lingerMs > 0)
            await this.#sleep(Math.min(this.#lingerMs, this.#deps.pollMs), false);
        } else if (!this.#isNotified) {
          await this.#sleep(Math.min(idleMs, this.#deps.pollMs), true);
          idleMs = Math.min(idleMs * POLL_GROWTH, POLL_MS.max);
        }
      } catch (error) {
        const isMeshFailure = (this.#mustProbeMesh = error instanceof MeshFailure);
        this.#reportFailure(
          `${isMeshFailure ? "the mesh" : "PostgreSQL"} failed: ${reasonOf(error)}`,
        );
        if (!isMeshFailure) await this.#disconnect();
        failures += 1;
        await this.#sleep(Math.min(RETRY_MS.min * 2 ** (failures - 1), RETRY_MS.max), false);
      }
    }
    await this.#disconnect();
    this.#deps.closeMesh();
  }

  /** Returns whether there may be more to do immediately. */
  async #step(): Promise<boolean> {
    if (this.#mustProbeMesh) await this.#probeMesh();
    const client = await this.#connect();
    // Under load, notifications would only cost CPU time in PostgreSQL and here.
    await this.#setListening(client, this.#deps.listen && this.#lingerMs < LINGER_MS.max);
    this.#lingerMs = 0;
    // No position is kept for new rows, so a transaction that commits late cannot be skipped.
    const ready = await this.#relayBatch(client, "ready", FIRST_SEQ);
    if (ready.kind === "locked") return false;
    const hadRows = ready.kind === "rows";
    const sweep = this.#sweep;
    const startedAtMs = performance.now();
    if (startedAtMs < sweep.startsAtMs || this.#isStopping) return hadRows;
    const waiting = await this.#relayBatch(client, "waiting", sweep.fromSeq);
    if (waiting.kind === "locked") return hadRows;
    if (waiting.kind === "rows") {
      sweep.fromSeq = waiting.nextSeq;
      sweep.workMs += performance.now() - startedAtMs;
      return true;
    }
    const { minMs, maxMs, factor } = SWEEP_DELAY;
    const delayMs = Math.min(Math.max(sweep.workMs * factor, minMs), maxMs);
    this.#sweep = { startsAtMs: performance.now() + delayMs, fromSeq: FIRST_SEQ, workMs: 0 };
    return hadRows;
  }

  async #relayBatch(client: Client, status: RowStatus, fromSeq: string): Promise<Progress> {
    const transaction = await BatchTransaction.begin(client, status, fromSeq);
    if (transaction === undefined) return { kind: "locked" };
    const { rows } = transaction;
    const batch = new Batch(this.#deps.mesh, rows);
    await batch.submit(transaction);
    await transaction.commit(batch.verdicts);
    this.#record(batch, status);
    if (batch.failure !== undefined) throw new MeshFailure(batch.failure.message);
    const last = rows.at(-1);
    if (last === undefined) return { kind: "empty" };
    const undecided = rows.find((row) => !batch.verdicts.has(row));
    if (status === "ready" && undecided === undefined && !isFullBatch(rows))
      this.#lingerMs = Math.min((rows.length - 1) * LINGER_MS.perRow, LINGER_MS.max);
    return { kind: "rows", nextSeq: undecided?.seq ?? String(BigInt(last.seq) + 1n) };
  }

  /**
   * Counts the delivered rows, and logs one summary for the rows that have just become waiting and one for
   * those just rejected.
   */
  #record({ verdicts }: Batch, previous: RowStatus): void {
    const unrelayed = new Map<string, { row: Row; error: string; rows: number }>();
    for (const [row, verdict] of verdicts) {
      if (verdict.status === "relayed") this.#relayed += 1;
      else if (verdict.status !== previous) {
        const first = unrelayed.get(verdict.status) ?? { row, error: verdict.error, rows: 0 };
        unrelayed.set(verdict.status, { ...first, rows: first.rows + 1 });
      }
    }
    for (const [status, { row, error, rows }] of unrelayed) {
      this.#log("warn", `rows of taskmesh_outbox are ${status}`, { rows, firstId: row.id, error });
    }
  }

  /** A relay that is cut off from the mesh must not keep taking the lock from those that are not. */
  async #probeMesh(): Promise<void> {
    await this.#deps.mesh.call("getCluster", { withoutCounts: true }).catch((cause: unknown) => {
      throw new MeshFailure(reasonOf(cause), { cause });
    });
    this.#mustProbeMesh = false;
  }

  async #connect(): Promise<Client> {
    if (this.#client !== undefined) return this.#client;
    const wake = (): void => {
      this.#isNotified = true;
      if (this.#currentSleep?.isIdle === true) this.#currentSleep.interrupt();
    };
    this.#client = await this.#deps.database.connect(wake);
    this.#isListening = false;
    return this.#client.on("notification", wake);
  }

  async #setListening(client: Client, isListening: boolean): Promise<void> {
    if (isListening === this.#isListening) return;
    await client.query(`${isListening ? "LISTEN" : "UNLISTEN"} ${CHANNEL}`);
    this.#isListening = isListening;
  }

  async #disconnect(): Promise<void> {
    const client = this.#client;
    this.#client = undefined;
    if (client !== undefined) await disconnect(client);
  }

  #takeNotification(): boolean {
    const isNotified = this.#isNotified;
    this.#isNotified = false;
    return isNotified;
  }

  /** @param isIdle whether a notification interrupts the sleep */
  async #sleep(ms: number, isIdle: boolean): Promise<void> {
    if (this.#isStopping) return;
    let timer: NodeJS.Timeout | undefined;
    await new Promise<void>((interrupt) => {
      timer = setTimeout(interrupt, ms);
      this.#currentSleep = { interrupt, isIdle };
    });
    clearTimeout(timer);
    this.#currentSleep = undefined;
  }

  /** Logs a failure when it begins or changes, instead of on every retry. */
  #reportFailure(failure: string | undefined): void {
    if (failure === this.#failure) return;
    this.#failure = failure;
    if (failure === undefined) this.#log("info", "the relay has recovered");
    else this.#log("warn", `${failure}; retrying`);
  }

  #log(level: "info" | "warn", message: string, fields = {}): void {
    try {
      this.#deps.log({ level, message, fields });
    } catch {
      // A broken logger must not stop the relay.
    }
  }
}

// The relay's metrics in Prometheus' text format. The SDK does not include a metrics library.

/** @param backlog undefined if the table could not be read */
function metricsText(backlog: Backlog | undefined, relayed: number): string {
  const rows = Object.entries(backlog?.rows ?? {}).map(
    ([status, count]) => [`{status="${status}"}`, count] as const,
  );
  const lag = backlog === undefined ? [] : [["", backlog.lagSeconds] as const];
  return [
    metric("lag_seconds", "gauge", "Age of the oldest row that is not rejected.", lag),
    metric("rows", "gauge", "Rows in the outbox, by status.", rows),
    metric("database_up", "gauge", "1 if the table can be read.", [["", backlog ? 1 : 0]]),
    metric("relayed_total", "counter", "Rows that this relay has delivered.", [["", relayed]]),
  ].join("");
}

function metric(
  suffix: string,
  type: "gauge" | "counter",
  help: string,
  samples: readonly (readonly [labels: string, value: number])[],
): string {
  const name = `taskmesh_outbox_${suffix}`;
  const lines = samples.map(([labels, value]) => `${name}${labels} ${value}\n`);
  return `# HELP ${name} ${help}\n# TYPE ${name} ${type}\n${lines.join("")}`;
}
