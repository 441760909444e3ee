// Encodes and decodes the commands of a log entry. Decoding needs nothing but the entry itself.
import { isSameBackoff } from "../../contract/resources/task.js";
import { type Assignment, type Command, CommandBatch } from "../../gen/mesh/v1/command.js";
import type { Payload } from "../../wire/payload.js";
import { WireReader } from "../../wire/reader.js";
import { submissionsOf } from "./definition-rules.js";

/** The fields that `Assignment.like_previous` omits, at their defaults. Part of the log format. */
const OMITTED = {
  type: "",
  queue: "",
  priority: 0,
  maxAttempts: 0,
  backoff: undefined,
  timeoutMs: 0,
  requires: [],
} satisfies Partial<Assignment>;

type SharedFields = Pick<Assignment, keyof typeof OMITTED>;

export interface EncodedBatch {
  readonly data: Uint8Array;
  /** What `data` decodes to. It refers to no other buffer, so caching it keeps no request alive. */
  readonly batch: CommandBatch;
}

export function encodeBatch(batch: CommandBatch): EncodedBatch {
  const commands = batch.commands.map(compactAssignments);
  const data = CommandBatch.encode({ ...batch, commands }).finish();
  return { data, batch: batch.commands.some(hasPayloadViews) ? decodeBatch(data) : batch };
}

/** Large payloads in the result are views of `data`. */
export function decodeBatch(data: Uint8Array): CommandBatch {
  const batch = CommandBatch.decode(new WireReader(data).sharingPayloads());
  for (const { kind } of batch.commands) {
    if (kind?.$case !== "assign") continue;
    let previous: SharedFields = OMITTED;
    for (const assignment of kind.value.assignments) {
      if (assignment.likePrevious === true) copySharedFields(previous, assignment);
      assignment.likePrevious = undefined;
      previous = assignment;
    }
  }
  return batch;
}

function hasPayloadViews({ kind }: Command): boolean {
  if (kind?.$case === "submit") return kind.value.tasks.some(({ data }) => isView(data));
  if (kind?.$case !== "transact") return false;
  for (const { changes } of kind.value.transactions)
    for (const { task } of submissionsOf(changes)) if (isView(task?.value.data)) return true;
  return false;
}

function isView(data: Payload | undefined): boolean {
  return typeof data === "object";
}

function compactAssignments(command: Command): Command {
  if (command.kind?.$case !== "assign") return command;
  const { value } = command.kind;
  const assignments = value.assignments.map((assignment, index, all) => {
    const previous = index === 0 ? undefined : all[index - 1];
    if (previous === undefined || !hasSameSharedFields(previous, assignment)) return assignment;
    const compact = { ...assignment };
    compact.likePrevious = true;
    copySharedFields(OMITTED, compact);
    return compact;
  });
  return { kind: { $case: "assign", value: { ...value, assignments } } };
}

function copySharedFields(from: SharedFields, to: SharedFields): void {
  to.type = from.type;
  to.queue = from.queue;
  to.priority = from.priority;
  to.maxAttempts = from.maxAttempts;
  to.backoff = from.backoff;
  to.timeoutMs = from.timeoutMs;
  to.requires = from.requires;
}

function hasSameSharedFields(a: SharedFields, b: SharedFields): boolean {
  return (
    a.type === b.type &&
    a.queue === b.queue &&
    a.priority === b.priority &&
    a.maxAttempts === b.maxAttempts &&
    isSameBackoff(a.backoff, b.backoff) &&
    a.timeoutMs === b.timeoutMs &&
    a.requires.length === b.requires.length &&
    a.requires.every((label, index) => label === b.requires[index])
  );
}
