// Reads a task's journal: its old records, converted, and then its facts. A value is a reference until it is loaded, so
// the cost of a read follows the number of facts and not their size.
import { QueueError } from "../../../contract/errors.js";
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { isTerminal } from "../../../contract/resources/task.js";
import { Journal } from "../../../contract/workflow/journal.js";
import { planRollback } from "../../../contract/workflow/rollback-plan.js";
import { CallKind, type CallName, type ReceivedEvent } from "../../../gen/mesh/v1/workflow.js";
import { decryptStepValues } from "../../../security/encryption/decrypt.js";
import {
  type Conversion,
  convertSteps,
  invokedChildIds,
} from "../../old-formats/steps/convert-steps.js";
import { needsValue } from "../../old-formats/steps/records.js";
import { chunksOf, type Keyspace } from "../keyspace.js";
import { STEP_KIND } from "../records/layouts.js";
import { readPackedSequence } from "../records/message-pack.js";
import { decodeRunState, type RunState } from "../records/run-state.js";
import { RedisScript } from "../script.js";
import { ownerOf, recordOf, type StepRecord } from "./step-records.js";

/** One call blocks Redis for a few milliseconds. */
const RECORDS_PER_CALL = 1_000;
const BYTES_PER_CALL = 1_048_576;
/** Precedes the position of a record. No JSON text starts with it. */
const REFERENCE = "@";

const recordsScript = new RedisScript("journal-read.lua");
const valuesScript = new RedisScript("journal-values.lua");

export interface StoredJournal {
  readonly id: string;
  readonly state: RunState;
  readonly journal: Journal;
  readonly values: JournalValues;
  /** The number of records that were read. */
  readonly length: number;
  /** False if the task has no records, or only those of release 0.6 and earlier. */
  readonly hasFacts: boolean;
  readonly events: readonly ReceivedEvent[];
  /** The number of events, as a suspension compares it. */
  readonly knownEvents: number;
  /** The shared children, by the ID under which they were submitted. */
  readonly links: ReadonlyMap<string, string>;
  /** Why the old records cannot be continued. */
  readonly problem: string | undefined;
  /** What the old records say about the children. */
  readonly oldChildren: Conversion["children"];
  /** The call at which the task stops, if any. */
  readonly stoppedAt: CallName | undefined;
}

/**
 * Returns undefined if there is no such task.
 * @param length reads only this many records, so that several pages come from the same journal
 * @throws RedisUnavailable
 */
export async function readJournal(
  keyspace: Keyspace & { typesOf(ids: readonly string[]): Promise<ReadonlyMap<string, string>> },
  id: string,
  length?: number,
): Promise<StoredJournal | undefined> {
  const stored = await readRecords(keyspace, id, length);
  if (stored === undefined) return undefined;
  const values = new JournalValues(keyspace, id, stored.records);
  const records = stored.records.map((record, at) => ({
    ...record,
    value: record.valueBytes === 0 ? "" : REFERENCE + String(at + 1),
  }));
  const old = records.filter(({ fact }) => fact === undefined);
  const valueOf = await values.load(old.filter(needsValue).map(({ value }) => value));
  const loaded = old.map((record) =>
    needsValue(record) ? { ...record, value: valueOf(record.value) } : record,
  );
  const invokedIds = invokedChildIds(old);
  const { entries, salt, problem, children } = convertSteps(loaded, id, {
    childTypes: invokedIds.length === 0 ? new Map() : await keyspace.typesOf(invokedIds),
    awaitsRetry: isTerminal(stored.state.status) && old.length === records.length,
  });
  const facts = records.flatMap(({ fact, value, fence, attempt, atMs }) =>
    fact === undefined ? [] : { fact, value, fence, attempt, atMs },
  );
  const journal = new Journal([...entries, ...facts], salt);
  const links = stored.records.filter(({ kind }) => kind === STEP_KIND.LINK);
  return {
    id,
    state: stored.state,
    journal,
    values,
    length: records.length,
    hasFacts: facts.length > 0,
    events: old
      .filter(
        ({ kind, name }) => kind === STEP_KIND.EVENT && !name.startsWith(RESERVED_STEP_PREFIX),
      )
      .map(({ name, sentName, value, atMs }) => ({ slot: name, name: sentName, value, atMs })),
    knownEvents: stored.knownEvents,
    links: new Map(links.map(({ name, value = "" }) => [name, value])),
    problem,
    oldChildren: children,
    stoppedAt: problem === undefined ? stoppedCallOf(journal, id) : undefined,
  };
}

/** A worker of release 0.6 has recorded no stop, and neither has one that was lost. */
function stoppedCallOf(journal: Journal, id: string): CallName | undefined {
  const stop =
    journal.stop?.fact ?? (journal.isRollingBack ? planRollback(journal, id).stop : undefined);
  return stop === undefined || stop.kind === CallKind.UNSPECIFIED
    ? undefined
    : { kind: stop.kind, name: stop.name };
}

interface PageHeader {
  readonly state: Buffer;
  readonly count: number;
  readonly knownEvents: number;
}

/** Returns undefined if there is no such task. @throws RedisUnavailable */
export async function readRecords(
  keyspace: Keyspace,
  id: string,
  length?: number,
): Promise<{ state: RunState; knownEvents: number; records: StepRecord[] } | undefined> {
  const records: StepRecord[] = [];
  const readPage = async (last = Infinity): Promise<PageHeader | undefined> => {
    const args = [
      id,
      records.length + 1,
      Math.min(last, records.length + RECORDS_PER_CALL),
      BYTES_PER_CALL,
    ];
    const reply = await recordsScript.call<[Buffer, number, number, Buffer] | null>(keyspace, args);
    if (reply === null) return undefined;
    const [state, count, knownEvents, page] = reply;
    if (Number.isFinite(last) && count < last) throw changedError(id);
    if (page.length > 0) records.push(...readPackedSequence(page).map(recordOf));
    return { state, count, knownEvents };
  };
  const first = await readPage(length);
  if (first === undefined) return undefined;
  const last = length ?? first.count;
  while (records.length < last) if ((await readPage(last)) === undefined) return undefined;
  return { state: decodeRunState(first.state), knownEvents: first.knownEvents, records };
}

/** Redis has failed over to a replica that is behind, or a retry has discarded old records. */
function changedError(id: string): QueueError {
  const message = `the steps of task ${id} changed while they were read: read them again from the first page`;
  return new QueueError("redis_unavailable", message, { retryAfterMs: 200 });
}

/** Resolves the references of a journal. Any other text stands for itself. */
export class JournalValues {
  /** Why a loaded value could not be decrypted. That text also replaces the value. */
  unopened: string | undefined;
  readonly #keyspace: Keyspace;
  readonly #id: string;
  readonly #records: readonly StepRecord[];

  constructor(keyspace: Keyspace, id: string, records: readonly StepRecord[]) {
    this.#keyspace = keyspace;
    this.#id = id;
    this.#records = records;
  }

  bytesOf(value: string): number {
    return this.#recordOf(value)?.valueBytes ?? value.length;
  }

  /** Returns a function that resolves these values. @throws RedisUnavailable */
  async load(values: readonly string[]): Promise<(value: string) => string> {
    const stored = [...new Set(values)].flatMap((reference) => {
      const record = this.#recordOf(reference);
      return record === undefined
        ? []
        : { reference, owner: ownerOf(record), value: record.value ?? "" };
    });
    for (const large of chunksOf(
      stored.filter(({ value }) => value === ""),
      RECORDS_PER_CALL,
    )) {
      const positions = large.map(({ reference }) => reference.slice(REFERENCE.length));
      const reply = await valuesScript.call<Buffer[] | null>(this.#keyspace, [
        this.#id,
        ...positions,
      ]);
      if (reply === null) throw changedError(this.#id);
      large.forEach((one, at) => (one.value = String(reply[at])));
    }
    const decrypted = decryptStepValues(this.#id, stored, this.#keyspace.keyring);
    this.unopened ??= decrypted.unopened;
    const texts = new Map(stored.map(({ reference }, at) => [reference, decrypted.values[at]]));
    return (value) => texts.get(value) ?? value;
  }

  #recordOf(value: string): StepRecord | undefined {
    return value.startsWith(REFERENCE)
      ? this.#records[Number(value.slice(REFERENCE.length)) - 1]
      : undefined;
  }
}
