// The allowlist of what a log entry reveals. Copy a field only if the read role sees it elsewhere even with
// `access.hidePayloads`. A command without a case here shows only its kind, and only to unscoped callers.
import type { Command, Finish, LoggedTransaction, Release } from "../../../gen/mesh/v1/command.js";
import type { CommandSummary } from "../../../gen/mesh/v1/raft_log.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { AttemptOutcome, type TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Change } from "../../../gen/mesh/v1/transaction.js";
import { decodeBatch } from "../../../queue/state/entry-codec.js";
import { decodeMembership, type Entry, type Membership } from "../../../raft/index.js";

/** The kinds whose summaries reveal nothing about any queue. */
export const MESH_WIDE_KINDS: ReadonlySet<string> = new Set([
  "no-op",
  "membership",
  "activate-version",
  "drain-node",
  "transfer",
]);

const FINISH_KINDS = { completed: "complete", retry: "fail", dead: "dead-letter" } as const;

/** Yields a summary for each task or other subject of each command. */
export function* summarizeEntry({ kind, index, data }: Entry): Iterable<CommandSummary> {
  switch (kind) {
    case "noop":
      yield { kind: "no-op" };
      return;
    case "membership":
      yield { kind: "membership", detail: membershipText(decodeMembership(data)) };
      return;
    case "command":
      for (const command of decodeBatch(data).commands) yield* summarize(command, index);
  }
}

function summarize({ kind: command }: Command, index: number): readonly CommandSummary[] {
  if (command === undefined) return [{ kind: "unknown" }];
  const { $case, value } = command;
  const kind = $case.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
  switch ($case) {
    case "operate":
      return value.command === undefined ? [{ kind: "reject" }] : summarize(value.command, index);
    case "submit":
      return value.tasks.map(summarizeSubmission);
    case "assign":
      return value.assignments.map(({ taskId, type, queue }) => {
        return { kind, taskId, type, queue, worker: value.nodeId, fence: index };
      });
    case "finish":
      return value.outcomes.map(summarizeFinish);
    case "release":
      return value.releases.map(summarizeRelease);
    case "releaseHolds":
      return value.attempts.map(({ taskId, fence }) => ({ kind, taskId, fence }));
    case "cancel":
    case "retry":
    case "edit":
    case "drop":
    case "overdue":
      return value.taskIds.length === 0
        ? [{ kind }]
        : value.taskIds.map((taskId) => ({ kind, taskId }));
    case "recordSteps":
      return value.steps.map(({ kind: stepKind, taskId, fence }) =>
        stepKind === StepKind.EVENT && fence === 0
          ? { kind: "send-event", taskId }
          : { kind: "record-step", taskId, fence },
      );
    case "transact":
      return value.transactions.flatMap(summarizeTransaction);
    case "writeVariables":
      return value.writes.map(({ queue }) => ({ kind, queue }));
    case "configureQueue":
      return [{ kind, queue: value.name }];
    case "putSchedule":
      return [{ kind, queue: value.schedule?.task?.queue, detail: value.schedule?.name }];
    case "fireSchedule":
      return [{ kind, taskId: value.taskId, detail: value.name }];
    case "pauseSchedule":
      return [{ kind: value.paused ? kind : "resume-schedule", detail: value.name }];
    case "deleteSchedule":
      return [{ kind, detail: value.name }];
    case "recordWorkers":
      return value.workers.map(({ id }) => ({ kind: "record-worker", worker: id }));
    case "drainNode":
      return [{ kind, worker: value.nodeId }];
    case "transfer":
      return [{ kind, detail: `to ${value.to || "the most up-to-date follower"}` }];
    case "activateVersion":
      return [{ kind, detail: `version ${value.version}` }];
    default:
      return [{ kind }];
  }
}

function summarizeSubmission({ id, type, queue }: TaskDefinition): CommandSummary {
  return { kind: "submit", taskId: id, type, queue };
}

function summarizeFinish({ taskId, fence, outcome }: Finish): CommandSummary {
  return { kind: outcome === undefined ? "finish" : FINISH_KINDS[outcome.$case], taskId, fence };
}

function summarizeRelease({ taskId, fence, reason }: Release): CommandSummary {
  const name = AttemptOutcome[reason] as string | undefined;
  return { kind: "release", taskId, fence, detail: name?.toLowerCase().replaceAll("_", " ") };
}

function summarizeTransaction({ queue, ending, changes }: LoggedTransaction): CommandSummary[] {
  if (queue === "") return [{ kind: "reject" }];
  return [
    { kind: "transact", queue },
    ...(ending?.$case === "finish" ? [summarizeFinish(ending.value)] : []),
    ...(ending?.$case === "release" ? [summarizeRelease(ending.value)] : []),
    ...changes.flatMap(summarizeChange),
  ];
}

/** Only Redis evaluates a transaction's conditions, so the log does not show which submissions took effect. */
function summarizeChange({ kind }: Change): CommandSummary[] {
  if (kind?.$case === "branch") return kind.value.changes.flatMap(summarizeChange);
  if (kind?.$case !== "submit" || kind.value.task?.$case !== "definition") return [];
  const summary = { ...summarizeSubmission(kind.value.task.value), detail: "conditional" };
  // The log has only the prefix of a numbered task's ID.
  return [kind.value.numbered ? { ...summary, taskId: undefined } : summary];
}

function membershipText({ voters, outgoing, learners }: Membership): string {
  return Object.entries({ voters, "outgoing voters": outgoing, learners })
    .filter(([, members]) => members.length > 0)
    .map(([name, members]) => `${name} ${members.map(({ id }) => id).join(", ")}`)
    .join("; ");
}
