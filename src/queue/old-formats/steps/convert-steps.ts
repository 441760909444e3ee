// Converts the step records of formats 3 to 8 to the entries of a journal.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { type Entry, factOf } from "../../../contract/workflow/journal.js";
import { CallKind, type Fact, FactType } from "../../../gen/mesh/v1/workflow.js";
import { STEP_KIND } from "../../redis/records/layouts.js";
import type { OldRecord } from "./records.js";

export interface Conversion {
  /** In the order of the journal. They precede all of the task's facts. */
  readonly entries: readonly Entry[];
  /** The journal's initial salt. */
  readonly salt: string;
  /** Why the task must not continue, and the remedy. The entries still serve to list its steps. */
  readonly problem?: string;
  readonly children?: {
    /** The IDs of the children that no replay may claim or must submit again. */
    readonly replaced: ReadonlySet<string>;
  };
}

/** @param records all records of the task except its facts, in their stored order */
export function convertSteps(records: readonly OldRecord[], taskId: string): Conversion {
  const entries: Entry[] = [];
  const add = (record: OldRecord, fields: Partial<Fact> & Pick<Fact, "type">, value = ""): void => {
    const fact = factOf({ name: record.name, sequence: entries.length + 1, ...fields });
    entries.push({ fact, value, fence: record.fence, attempt: record.attempt, atMs: record.atMs });
  };
  let problem: string | undefined;
  for (const record of records) {
    const { kind, name, durationMs, value } = record;
    if (kind === STEP_KIND.LINK || kind === STEP_KIND.EVENT || name === "taskmesh:workflow") continue;
    if (name.startsWith(RESERVED_STEP_PREFIX))
      problem ??= `task ${taskId} has the unknown record ${JSON.stringify(name)}: retry it on a worker of 0.6.0`;
    else if (kind === STEP_KIND.RUN)
      add(record, { type: FactType.COMPLETED, kind: CallKind.STEP, durationMs: durationMs ?? 0 }, value);
    else if (kind === STEP_KIND.SLEEP)
      add(record, { type: FactType.STARTED, kind: CallKind.SLEEP, delayMs: durationMs });
    else add(record, { type: FactType.STARTED, kind: CallKind.EVENT, event: name, delayMs: durationMs });
  }
  return { entries, salt: "", ...(problem !== undefined && { problem }) };
}
