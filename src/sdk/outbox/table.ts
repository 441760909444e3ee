// The relay's queries. All state is local to a transaction, so they work through a transaction pooler.
import type { Client } from "pg";
import { DEFAULT_QUEUE } from "../../contract/input/identifiers.js";
import { LOCKS } from "./schema.js";

const BATCH_ROWS = 1_000;
/** A batch ends with the row that reaches this size. A larger row is rejected without being read. */
export const MAX_BYTES = 8 * 1_048_576;
const MAX_ERROR_LENGTH = 1_000;

export type RowStatus = "ready" | "waiting" | "rejected";

export interface Row {
  /** The order of insertion, a bigint. */
  readonly seq: string;
  readonly id: string;
  readonly type: string;
  /** JSON text. It is never parsed and written again, which would round large numbers. */
  readonly data: string;
  readonly options: string;
  readonly bytes: number;
  /** The row's age by the database's clock. */
  readonly ageMs: number;
  /**
   * A line is a sequence of rows that must reach the mesh in order. These are the lines of the row's
   * concurrency key and debounce key. A row's ID is also a line.
   */
  readonly keyLine: string | null;
  readonly debounceLine: string | null;
}

/** An earlier row, outside the batch, that has not reached the mesh. */
export interface Blocker {
  readonly line: string;
  readonly seq: string;
}

export type Verdict =
  | { readonly status: "relayed" }
  | { readonly status: "waiting" | "rejected"; readonly error: string };

/** Size and lag of the outbox. */
export interface Backlog {
  /** The age of the oldest row that is not rejected, or 0. */
  readonly lagSeconds: number;
  readonly rows: Readonly<Record<RowStatus, number>>;
}

const KEY_LINE = `'key ' || coalesce(nullif(options->>'queue', ''), '${DEFAULT_QUEUE}') || ' ' || (options->>'concurrencyKey')`;
const DEBOUNCE_LINE = `'debounce ' || type || ' ' || (options#>>'{debounce,key}')`;

const TRY_LOCK = `pg_try_advisory_xact_lock(${LOCKS.relay}, 'taskmesh_outbox'::regclass::oid::integer)`;

// The idle timeout releases the lock of a frozen relay. A commit that is lost in a crash only causes a resend,
// so it need not wait for the disk. The table's statistics are always stale, so the planner is forced to use
// its indexes.
const BEGIN = `BEGIN ISOLATION LEVEL READ COMMITTED;
SET LOCAL idle_in_transaction_session_timeout = '30s'; SET LOCAL statement_timeout = '20s';
SET LOCAL synchronous_commit = off;
SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off;
SELECT WHERE ${TRY_LOCK}`;

const ifFits = (column: string): string => `CASE WHEN bytes <= ${MAX_BYTES} THEN ${column} END`;

// This is a separate statement, so that its snapshot is taken after the lock. It tests the lock again only to
// read nothing if another relay has it.
const readSql = (status: RowStatus, fromSeq: bigint): string => `SELECT batch.seq::text, id, bytes,
  coalesce(${ifFits("type")}, '') AS type,
  coalesce(${ifFits("data::text")}, 'null') AS data,
  coalesce(${ifFits("options::text")}, 'null') AS options,
  ${ifFits(KEY_LINE)} AS "keyLine", ${ifFits(DEBOUNCE_LINE)} AS "debounceLine",
  floor((date_part('epoch', clock_timestamp()) - date_part('epoch', created_at)) * 1000) AS "ageMs"
FROM (
  SELECT *, sum(bytes) OVER (ORDER BY seq) - bytes AS bytes_before FROM taskmesh_outbox
  WHERE (SELECT ${TRY_LOCK}) AND status = '${status}' AND seq >= ${fromSeq}
  ORDER BY seq LIMIT ${BATCH_ROWS}
) batch WHERE bytes_before < ${MAX_BYTES} ORDER BY batch.seq`;

const BLOCKERS = `SELECT line, min(seq)::text AS seq
FROM taskmesh_outbox, LATERAL (VALUES (id::text), (${KEY_LINE}), (${DEBOUNCE_LINE})) lines (line)
WHERE status IN ('ready', 'waiting') AND seq < $1 AND seq <> ALL ($2::bigint[]) AND line = ANY ($3::text[])
GROUP BY line`;

const deleteSql = (seqs: readonly string[]): string =>
  `DELETE FROM taskmesh_outbox WHERE seq = ANY ('{${seqs.join()}}'::bigint[])`;

const UPDATE_STATUS = `UPDATE taskmesh_outbox stored SET status = kept.status, error = kept.error
FROM unnest($1::bigint[], $2::text[], $3::text[]) kept (seq, status, error)
WHERE stored.seq = ANY ($1::bigint[]) AND stored.seq = kept.seq
  AND (stored.status, stored.error) IS DISTINCT FROM (kept.status, kept.error)`;

const BACKLOG = `SELECT status, count(*)::float8 AS count,
  date_part('epoch', clock_timestamp()) - date_part('epoch', min(created_at)) AS age
FROM taskmesh_outbox GROUP BY status`;

/**
 * The transaction of one batch. Only one relay at a time can hold one, which keeps rows in order. Statements
 * without parameters can share a round trip, so a typical batch needs two.
 */
export class BatchTransaction {
  readonly rows: readonly Row[];
  readonly #client: Client;

  private constructor(client: Client, rows: readonly Row[]) {
    this.#client = client;
    this.rows = rows;
  }

  /** Reads the next batch. Returns undefined if another relay is working on one. */
  static async begin(
    client: Client,
    status: RowStatus,
    fromSeq: string,
  ): Promise<BatchTransaction | undefined> {
    const sql = `${BEGIN};\n${readSql(status, BigInt(fromSeq))}`;
    // The driver returns a result for each statement, which its types do not reflect.
    const [lock, batch] = [await client.query<Row>(sql)].flat().slice(-2);
    if (lock?.rowCount === 1) return new BatchTransaction(client, batch?.rows ?? []);
    await client.query("ROLLBACK");
    return undefined;
  }

  /** Returns the earliest blocker of each line that has one. */
  async blockers(batch: readonly Row[], lines: readonly string[]): Promise<Blocker[]> {
    if (lines.length === 0) return [];
    const seqs = batch.map(({ seq }) => seq);
    return (await this.#client.query<Blocker>(BLOCKERS, [seqs.at(-1), seqs, lines])).rows;
  }

  async commit(verdicts: ReadonlyMap<Row, Verdict>): Promise<void> {
    const relayed: string[] = [];
    const retained = { seqs: [] as string[], statuses: [] as string[], errors: [] as string[] };
    for (const [{ seq }, verdict] of verdicts) {
      if (verdict.status === "relayed") {
        relayed.push(seq);
        continue;
      }
      retained.seqs.push(seq);
      retained.statuses.push(verdict.status);
      retained.errors.push(escapeForStorage(verdict.error));
    }
    if (retained.seqs.length > 0)
      await this.#client.query(UPDATE_STATUS, [retained.seqs, retained.statuses, retained.errors]);
    await this.#client.query(relayed.length > 0 ? `${deleteSql(relayed)}; COMMIT` : "COMMIT");
  }
}

/** Whether the rows fill a batch, so that the table may have more. */
export function isFullBatch(rows: readonly Row[]): boolean {
  return rows.length >= BATCH_ROWS || rows.reduce((sum, { bytes }) => sum + bytes, 0) >= MAX_BYTES;
}

/** An error can quote a character that the database cannot store, which would fail the batch forever. */
function escapeForStorage(error: string): string {
  return error
    .slice(0, MAX_ERROR_LENGTH)
    .replace(
      /[^ -~]/g,
      (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`,
    );
}

export async function readBacklog(client: Client): Promise<Backlog> {
  const groups = await client.query<{ status: RowStatus; count: number; age: number }>(BACKLOG);
  const rows = { ready: 0, waiting: 0, rejected: 0 };
  let lagSeconds = 0;
  for (const { status, count, age } of groups.rows) {
    rows[status] = count;
    if (status !== "rejected") lagSeconds = Math.max(lagSeconds, age);
  }
  return { lagSeconds, rows };
}
