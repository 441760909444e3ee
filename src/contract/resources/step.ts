// The public fields of a task's steps.
import {
  type ListTaskStepsResponse,
  type Step,
  type StepFailure,
  StepKind,
  StepStatus,
  type UndoneStep,
} from "../../gen/mesh/v1/steps.js";
import { Reversal } from "../../gen/mesh/v1/workflow.js";
import {
  count,
  cursor,
  enumeration,
  flag,
  type JsonOf,
  list,
  payload,
  table,
  text,
  time,
} from "./fields.js";

const kindName = {
  [StepKind.UNSPECIFIED]: "unknown",
  [StepKind.FACT]: "unknown",
  [StepKind.RUN]: "run",
  [StepKind.SLEEP]: "sleep",
  [StepKind.EVENT]: "event",
  [StepKind.UNRECOGNIZED]: "unknown",
} as const;

const statusName = {
  [StepStatus.UNSPECIFIED]: "unknown",
  [StepStatus.WAITING]: "waiting",
  [StepStatus.COMPLETED]: "completed",
  [StepStatus.TIMED_OUT]: "timed_out",
  [StepStatus.STARTED]: "started",
  [StepStatus.FAILED]: "failed",
  [StepStatus.UNDONE]: "undone",
  [StepStatus.UNRECOGNIZED]: "unknown",
} as const;

const undoName = {
  [Reversal.UNSPECIFIED]: "unknown",
  [Reversal.UNDO]: "function",
  [Reversal.NONE]: "none",
  [Reversal.FINAL]: "final",
  [Reversal.UNRECOGNIZED]: "unknown",
} as const;

export const STEP = table<Step, "reversal">()({
  name: text.example("charge"),
  kind: enumeration(kindName, ["run", "sleep", "event"]),
  status: enumeration(statusName, [
    "completed",
    "waiting",
    "timed_out",
    "started",
    "failed",
    "undone",
  ]),
  value: payload.describe("The step's result or the event's value.").example({ chargeId: "ch_17" }),
  attempt: count.describe("0 for an event that arrived before the wait.").example(1),
  fence: count.example(42),
  startedAt: time.from((step) => step.startedAtMs),
  finishedAt: time
    .nullable()
    .example(time.sample)
    .from((step) => step.finishedAtMs),
  wakeAt: time
    .nullable()
    .describe("When the sleep ends or the wait times out.")
    .from((step) => step.wakeAtMs),
  undo: enumeration(undoName, ["function", "none", "final"])
    .describe("What the step has declared for a rollback, if anything.")
    .optional(Reversal.UNSPECIFIED)
    .from((step) => step.reversal),
  idempotencyKey: text
    .describe("Set if a try has recorded the key that it was given.")
    .optional(""),
  discarded: flag
    .describe("With `fromStep`: whether a retry from that step would discard it.")
    .optional(),
});

export const STEP_FAILURE = table<StepFailure>()({
  name: text.example("charge"),
  error: text.example("Error: card declined"),
  attempt: count.example(1),
  startedAt: time.from((failure) => failure.startedAtMs),
  finishedAt: time.from((failure) => failure.finishedAtMs),
});

const UNDONE = table<UndoneStep>()({
  name: text.example("charge"),
  fence: count.example(43),
  at: time.from((step) => step.atMs),
});

export const STEP_PAGE = table<ListTaskStepsResponse, "unopened">()({
  steps: list(STEP),
  failures: list(STEP_FAILURE).describe("The failed tries of steps.").optional(),
  undone: list(UNDONE)
    .describe("The steps that rollbacks have undone, even if a retry has discarded them since.")
    .optional(),
  stoppedAt: text
    .describe("For a stopped task: the step that a resolution applies to by default.")
    .optional(""),
  nextCursor: cursor,
  payloadHidden: flag
    .describe("Set if the caller may not read the values, which then hold placeholders.")
    .optional(false),
});

export type StepFailureJson = JsonOf<typeof STEP_FAILURE>;
export type StepJson = JsonOf<typeof STEP>;
export type StepPageJson = JsonOf<typeof STEP_PAGE>;
