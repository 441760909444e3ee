// Stores a batch in the mesh, exactly once. Its transaction also writes a receipt, from which an import that was
// interrupted learns what happened, even if the jobs have run and been removed since.
import { MAX_APPENDED_LINES } from "../../contract/jobs.js";
import type { Change, TransactionResult, VariableRef } from "../../gen/mesh/v1/transaction.js";
import { TRANSACTION_LIMITS } from "../../contract/input/transaction-limits.js";
import { weightOf } from "../../rpc/calls/transaction-sender.js";
import { isSet, not, report, write, writeJson } from "../../sdk/bullmq/changes.js";
import { MAX_KEPT_LINES } from "../../sdk/bullmq/job-logs.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { hasCode } from "../../sdk/bullmq/session.js";
import { IMPORT_PREFIX } from "../../sdk/bullmq/standby.js";
import { messageOf } from "../../tooling/exit.js";
import { changesOf } from "./mesh-format.js";
import type { JobNumbers } from "./job-numbers.js";
import type { Item, JobRecord } from "../model/records.js";

/** Another import may still hold a batch that was settled. */
const RECEIPT_TTL_MS = 3_600_000;
/** Leaves room for the rest of a batch. */
const MAX_ITEM_WEIGHT = TRANSACTION_LIMITS.bytes - 4 * 1_048_576;
const MISSING_PARENT = "its parent is not in the mesh";
const NUMBER_TAKEN =
  "it has children, and the mesh has another job with its ID; remove one of them";

/** An item that could not be read has only the reason. */
export type Entry = Item | { readonly refusal: string };

export type Outcome =
  | { readonly kind: "stored" | "renamed" | "duplicate" | "removed" }
  | { readonly kind: "stays"; readonly reason: string };

/** What the mesh reports about an item that it does not store. Each position in a batch has a tag for each. */
const EXITS = [
  { kind: "duplicate" },
  { kind: "removed" },
  { kind: "stays", reason: MISSING_PARENT },
] as const satisfies Outcome[];

const tagOf = (position: number, exit: (typeof EXITS)[number]["kind"]): number =>
  position * EXITS.length + EXITS.findIndex(({ kind }) => kind === exit);

interface Plan {
  /** Undefined if the item stays. */
  readonly item?: Item;
  readonly changes: readonly Change[];
  readonly outcome: Outcome;
}

export class BatchWriter {
  readonly #queue: MeshQueue;
  readonly #numbers: JobNumbers;
  readonly #receipt: VariableRef;

  /** @param queue the queue whose journal has the batch */
  constructor(queue: MeshQueue, batchId: string, numbers: JobNumbers) {
    this.#queue = queue;
    this.#numbers = numbers;
    this.#receipt = queue.variable(`${IMPORT_PREFIX}batch/${batchId}`);
  }

  /** Returns an outcome for each entry. */
  async store(entries: readonly Entry[]): Promise<readonly Outcome[]> {
    let plans = await Promise.all(entries.map((entry, position) => this.#plan(entry, position)));
    const result = await this.#send(plans).catch(async (error: unknown) => {
      if (!isInvalid(error)) throw error;
      plans = await Promise.all(plans.map((plan, position) => this.#validated(plan, position)));
      return this.#send(plans);
    });
    if (!result.applied) return (await this.recall(entries)) ?? this.store(entries);
    const outcomes = plans.map(({ outcome }) => outcome);
    for (const { tag } of result.reports)
      outcomes[Math.floor(tag / EXITS.length)] = EXITS[tag % EXITS.length] as Outcome;
    await Promise.all(
      plans.flatMap(({ item }, position) => {
        const { kind } = outcomes[position] ?? {};
        return item?.record && (kind === "stored" || kind === "renamed")
          ? this.#writeLogs(item.record, false)
          : [];
      }),
    );
    return outcomes;
  }

  /** Returns the outcomes of an earlier try, and completes its logs. Undefined if there was none. */
  async recall(entries: readonly Entry[]): Promise<readonly Outcome[] | undefined> {
    const variables = await this.#queue.list(this.#receipt);
    if (variables.length === 0) return undefined;
    const reasons = new Map(variables.map(({ key, value }) => [key, JSON.parse(value) as string]));
    const outcomes = entries.map(async (entry, position): Promise<Outcome> => {
      const reason = reasons.get(this.#refusal(position).key);
      if (reason !== undefined) return { kind: "stays", reason };
      const { record } = "refusal" in entry ? {} : entry;
      if (record)
        await Promise.all([record, renamed(record)].map((one) => this.#writeLogs(one, true)));
      return { kind: "stored" };
    });
    return Promise.all(outcomes);
  }

  /** Lets the receipt expire. Call it once the batch has left its journal. */
  async release(outcomes: readonly Outcome[]): Promise<void> {
    const expire = (variable: VariableRef, value: unknown): Change =>
      write(variable, { $case: "text", value: JSON.stringify(value) }, { ttlMs: RECEIPT_TTL_MS });
    const refusals = outcomes.flatMap((outcome, position) =>
      outcome.kind === "stays" ? expire(this.#refusal(position), outcome.reason) : [],
    );
    await this.#queue.transact([expire(this.#receipt, true), ...refusals]);
  }

  #refusal(position: number): VariableRef {
    return { ...this.#receipt, key: `${this.#receipt.key}/${position}` };
  }

  #refused(position: number, reason: string): Plan {
    return {
      changes: [writeJson(this.#refusal(position), reason)],
      outcome: { kind: "stays", reason },
    };
  }

  async #plan(entry: Entry, position: number): Promise<Plan> {
    if ("refusal" in entry) return this.#refused(position, entry.refusal);
    const queue = this.#queue.qualifiedSibling(entry.queueKey);
    let { record } = entry;
    const use = record && (await this.#numbers.useOf(queue, record.job));
    if (record && use === "other") {
      if (record.children !== undefined) return this.#refused(position, NUMBER_TAKEN);
      record = renamed(record);
    }
    if (record?.follower && (await this.#numbers.useOf(queue, record.follower)) === "other")
      record = { ...record, follower: { ...record.follower, id: `${record.job.id}-next` } };
    const item = { ...entry, record };
    try {
      const changes = changesOf(queue, item, use !== "free", {
        duplicateTag: tagOf(position, "duplicate"),
        removedTag: tagOf(position, "removed"),
        onMissingParent: [
          report(tagOf(position, "stays")),
          writeJson(this.#refusal(position), MISSING_PARENT),
        ],
      });
      if (weightOf(changes) > MAX_ITEM_WEIGHT)
        throw new Error(`its data and its children's results exceed ${MAX_ITEM_WEIGHT} bytes`);
      return { item, changes, outcome: { kind: use === "other" ? "renamed" : "stored" } };
    } catch (error) {
      return this.#refused(position, messageOf(error));
    }
  }

  #send(plans: readonly Plan[]): Promise<TransactionResult> {
    const changes = [writeJson(this.#receipt, true), ...plans.flatMap((plan) => plan.changes)];
    return this.#queue.transact(changes, { conditions: [not(isSet(this.#receipt))] });
  }

  /** The mesh validates a transaction before it finds that its conditions contradict each other. */
  async #validated(plan: Plan, position: number): Promise<Plan> {
    const conditions = [isSet(this.#receipt), not(isSet(this.#receipt))];
    try {
      await this.#queue.transact([...plan.changes], { conditions });
      return plan;
    } catch (error) {
      if (!isInvalid(error)) throw error;
      return this.#refused(position, `the mesh rejects it: ${messageOf(error)}`);
    }
  }

  /** Logs bypass the Raft log, so they cannot be part of the transaction. */
  async #writeLogs({ queueKey, job, logs }: JobRecord, mayBeWritten: boolean): Promise<void> {
    if (logs.length === 0) return;
    const queue = this.#queue.qualifiedSibling(queueKey);
    const stored = await queue.findJob(job.id);
    if (stored?.envelope.timestamp !== job.timestamp) return;
    const append = (messages: string[]): Promise<{ count: number }> =>
      queue.session.call("appendTaskLog", { id: stored.task.id, messages, keep: MAX_KEPT_LINES });
    try {
      const written = mayBeWritten ? (await append([])).count : 0;
      for (let from = written; from < logs.length; from += MAX_APPENDED_LINES)
        await append(logs.slice(from, from + MAX_APPENDED_LINES));
    } catch (error) {
      // The job has run and been removed.
      if (!hasCode(error, "not_found")) throw error;
    }
  }
}

function renamed(record: JobRecord): JobRecord {
  return { ...record, job: { ...record.job, id: `${record.job.id}-${record.job.timestamp}` } };
}

export function isInvalid(error: unknown): boolean {
  return hasCode(error, "invalid_field", "too_large");
}
