// Reads the marks that a consumer has left on the earlier attempts of a task. See StepWrite in steps.proto.
import { type Step, StepKind, StepStatus } from "../../../gen/mesh/v1/steps.js";
import { isMark } from "../../task/step-rules.js";
import type { Keyspace } from "../keyspace.js";
import { STEP_KIND } from "../records/layouts.js";
import type { RunState } from "../records/run-state.js";
import { readRecords } from "./journal-reader.js";

export interface StoredMarks {
  readonly state: RunState;
  readonly marks: Step[];
  /** Whether a handler has recorded anything else, which only a replay can continue. */
  readonly hasSteps: boolean;
}

/**
 * Returns undefined if there is no such task.
 * @throws RedisUnavailable
 */
export async function readMarks(keyspace: Keyspace, id: string): Promise<StoredMarks | undefined> {
  const stored = await readRecords(keyspace, id);
  if (stored === undefined) return undefined;
  const written = stored.records.filter(
    ({ kind }) => kind !== STEP_KIND.EVENT && kind !== STEP_KIND.LINK,
  );
  const marks = written.filter(isMark).map(({ name, attempt, fence, atMs }) => ({
    name,
    kind: StepKind.RUN,
    status: StepStatus.COMPLETED,
    attempt,
    fence,
    startedAtMs: atMs,
  }));
  return { state: stored.state, marks, hasSteps: marks.length < written.length };
}
