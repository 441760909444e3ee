// Finds the tasks whose old step records cannot be converted. It only reads hashes that format 8 has too, so it can run
// before the upgrade.
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import { stepField, taskContext } from "../../security/encryption/cipher.js";
import { convertSteps } from "../old-formats/steps/convert-steps.js";
import { KIND, needsValue, type OldRecord } from "../old-formats/steps/records.js";
import { callRedis } from "./errors.js";
import type { Keyspace } from "./keyspace.js";
import type { TaskReader } from "./reader.js";
import { readPacked } from "./records/message-pack.js";
import { definitionOf } from "./records/run-state.js";
import { ownerOf, recordOf } from "./steps/step-records.js";

const KEYS_PER_SCAN = 1_000;
const RECORDS_PER_READ = 100;

export interface UnconvertibleTask {
  readonly id: string;
  readonly type: string;
  readonly status: TaskStatus;
  readonly reason: string;
}

export interface StepsCheck {
  /** The tasks with old records that can still run, if only after a retry. */
  readonly checked: number;
  readonly tasks: readonly UnconvertibleTask[];
}

/** @throws RedisUnavailable, DecryptionError */
export async function checkOldSteps(reader: TaskReader): Promise<StepsCheck> {
  const tasks: UnconvertibleTask[] = [];
  let checked = 0;
  for await (const ids of idsWithSteps(reader)) {
    for (const [id, state] of await reader.getStates(ids)) {
      if (state.status === TaskStatus.COMPLETED) continue;
      const records = await readOldRecords(reader, id, needsValue);
      // A task with a fact is already converted.
      if (records.some(({ kind }) => kind > KIND.LINK)) continue;
      checked += 1;
      const { reason } = convertSteps(records, id);
      if (reason !== undefined)
        tasks.push({ id, type: definitionOf(state).type, status: state.status, reason });
    }
  }
  return { checked, tasks: tasks.sort((a, b) => a.id.localeCompare(b.id)) };
}

/** @param hasValue selects the records whose values are returned */
export async function readOldRecords(
  keyspace: Keyspace,
  id: string,
  hasValue: (record: Pick<OldRecord, "kind" | "name">) => boolean,
): Promise<OldRecord[]> {
  const records: OldRecord[] = [];
  for (;;) {
    const positions = Array.from({ length: RECORDS_PER_READ }, (_, at) =>
      String(records.length + at + 1),
    );
    const page = await callRedis(() =>
      keyspace.redis.hmgetBuffer(keyspace.keys.steps(id), ...positions),
    );
    for (const packed of page) {
      if (packed === null) return records;
      const record = recordOf(readPacked(packed));
      const context = taskContext(id, stepField(ownerOf(record)));
      const value = hasValue(record)
        ? keyspace.keyring.decrypt(record.value ?? "", context)
        : undefined;
      records.push({ ...record, value });
    }
  }
}

/** SCAN may repeat a key. */
async function* idsWithSteps(keyspace: Keyspace): AsyncIterable<string[]> {
  const [prefix, seen] = [keyspace.keys.steps(""), new Set<string>()];
  let cursor = "0";
  do {
    const [next, keys] = await callRedis(() =>
      keyspace.redis.scan(cursor, "MATCH", `${prefix}*`, "COUNT", KEYS_PER_SCAN),
    );
    const ids = keys.map((key) => key.slice(prefix.length)).filter((id) => !seen.has(id));
    for (const id of ids) seen.add(id);
    yield ids;
    cursor = next;
  } while (cursor !== "0");
}
