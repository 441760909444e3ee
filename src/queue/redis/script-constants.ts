// The constants that TypeScript defines for the Lua scripts. They are replaced when a script is assembled, so they
// cost nothing at run time.
//
//   ENTRY.AT_MS, LIMIT.STEPS        a member of a table of records/layouts.ts, or of one below
//   FENCE, PENDING                  a field of records/state-layout.ts, a task status or another of SCALARS
//   DUPLICATE { ID = id, … }        a record; its fields must be in order, and trailing ones may be omitted
import { STEP_LIMITS, SUBMISSION_LIMITS } from "../../contract/input/request-limits.js";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import {
  CALL_ID_LENGTH,
  NUMBERED_PREFIX_LENGTH,
  TRANSACTION_LIMITS,
} from "../../contract/input/transaction-limits.js";
import {
  AttemptOutcome,
  OnDependencyFailure,
  TaskState,
  TaskStatus,
} from "../../gen/mesh/v1/task.js";
import { OnChildFailure } from "../../gen/mesh/v1/transaction.js";
import { VariableOutcome } from "../../gen/mesh/v1/variable.js";
import { FactType } from "../../gen/mesh/v1/workflow.js";
import { RULE } from "../old-formats/rules.js";
import { MAX_TASKS_PER_ENTRY } from "../state/committed-entry.js";
import { STATE_LAYOUT } from "../state/snapshot-format.js";
import { ID_GROUP_LENGTH, MAX_KEYED_TASKS, NEVER_EXPIRES_MS } from "./keys.js";
import { recordFields } from "./records/define-layout.js";
import { MAX_CHANGES_PER_RECORD } from "./records/event-record.js";
import * as layouts from "./records/layouts.js";
import { MAX_EXACT_WAITS, SAME_AS_NEXT, STORED_SEPARATELY } from "./records/run-state.js";
import { FIELDS } from "./records/state-layout.js";
import * as streamLayouts from "./records/stream-layouts.js";

type Table = Readonly<Record<string, number | string>>;

/** How long a resent submission is recognized, even if its task was removed or merged into another. */
export const RESEND_WINDOW_MS = 120_000;

/** These affect what an entry means, so a change needs a mesh version. */
const LIMIT = {
  STEPS: STEP_LIMITS.steps,
  STEP_BYTES: STEP_LIMITS.stepBytes,
  EVENTS: STEP_LIMITS.events,
  EVENT_BYTES: STEP_LIMITS.eventBytes,
  RESERVED_STEPS: STEP_LIMITS.reservedSteps,
  RESERVED_STEP_BYTES: STEP_LIMITS.reservedStepBytes,
  RESERVED_EVENTS: STEP_LIMITS.reservedEvents,
  RESERVED_EVENT_BYTES: STEP_LIMITS.reservedEventBytes,
  INLINE_FACT_VALUE_BYTES: 256,
  CHANGES_PER_RECORD: MAX_CHANGES_PER_RECORD,
  EXACT_WAITS: MAX_EXACT_WAITS,
  KEYED_TASKS: MAX_KEYED_TASKS,
  PRIORITY: SUBMISSION_LIMITS.priority,
  SESSION_MS: TRANSACTION_LIMITS.resendMs,
  CALL_ID_LENGTH,
  TASKS_PER_ENTRY: MAX_TASKS_PER_ENTRY,
  ID_GROUP_LENGTH,
  RESEND_WINDOW_MS,
  NUMBERED_PREFIX_LENGTH,
};

export const SCRIPT_TABLES: Readonly<Record<string, Table>> = {
  ...layouts,
  ...streamLayouts,
  STREAM_LIMIT: { BYTES: STREAM_LIMITS.storedBytes, DEPTH: STREAM_LIMITS.depth },
  LIMIT,
  RULE,
  ATTEMPT_OUTCOME: AttemptOutcome,
  FACT_TYPE: FactType,
  ON_CHILD_FAILURE: OnChildFailure,
  ON_DEPENDENCY_FAILURE: OnDependencyFailure,
  VARIABLE_OUTCOME: VariableOutcome,
  STATE_DIGIT: Object.fromEntries(
    Object.entries(TaskState).map(([name, code]) => [name, String(code)]),
  ),
};

const STATE_FORMAT = `>${FIELDS.map(({ format }) => format).join("")}`;

const SCALARS: Table = {
  ...Object.fromEntries(FIELDS.map(({ name, index }) => [name, index + 1])),
  ...Object.fromEntries(Object.entries(TaskStatus)),
  STATE_FIELD_COUNT: FIELDS.length,
  STATE_FORMAT,
  STATE_WITH_TRAILER_FORMAT: `${STATE_FORMAT}c0`,
  STATE_LAYOUT,
  /** Per Redis command. Below Lua's stack limit of 8000 values, and even so that pairs stay together. */
  MAX_ARGS: 6_000,
  NEVER: NEVER_EXPIRES_MS,
  SAME_AS_NEXT,
  STORED_SEPARATELY,
};

const NAME = "[A-Z][A-Z_0-9]*";
const SKIPPED = String.raw`--.*|"(?:[^"\\]|\\.)*"`;
const CONSTANT = new RegExp(
  String.raw`${SKIPPED}|( \+ )?(?<![.\w])(${NAME})(?:\.(\w+))?\b(?! =(?!=))`,
  "g",
);
const CONSTRUCTOR_PART = new RegExp(
  String.raw`${SKIPPED}|(?:\b(${NAME}) )?\{|\}|\b(${NAME}) = `,
  "g",
);

/**
 * Replaces the constants and record constructors. Line numbers are unchanged.
 * @throws if a table lacks a member, or a constructor's fields are out of order
 */
export function expandSharedConstants(source: string): string {
  return expandConstructors(source).replace(
    CONSTANT,
    (
      text,
      plus: string | undefined,
      name: string | undefined,
      member: string | undefined,
      at: number,
      all: string,
    ) => {
      if (name === undefined) return text;
      const value = member === undefined ? SCALARS[name] : memberOf(name, member);
      if (value === undefined) return text;
      // Lua would compute `items[i + 0]` for the first field of each group.
      if (plus !== undefined && value === 0 && all[at + text.length] === "]") return "";
      return (plus ?? "") + literalOf(value);
    },
  );
}

function memberOf(name: string, member: string): number | string | undefined {
  const table = SCRIPT_TABLES[name];
  if (table === undefined) return undefined;
  const value = table[member];
  if (value === undefined) throw new Error(`${name} has no member ${member}`);
  return recordFields(table)?.includes(member) === true ? Number(value) + 1 : value;
}

function literalOf(value: number | string): string {
  if (typeof value === "number") return String(value);
  return `"${value.replace(/[^\w>]/g, (char) => `\\${String(char.charCodeAt(0)).padStart(3, "0")}`)}"`;
}

function expandConstructors(source: string): string {
  /** For each open brace, its record and the fields that may follow. */
  const open: ({ name: string; remaining: string[] } | undefined)[] = [];
  return source.replace(
    CONSTRUCTOR_PART,
    (text, name: string | undefined, field: string | undefined) => {
      if (text === "{") open.push(undefined);
      else if (text === "}") open.pop();
      else if (name !== undefined) {
        const fields = recordFields(SCRIPT_TABLES[name] ?? {});
        open.push(fields && { name, remaining: [...fields] });
        if (fields !== undefined) return "{";
      }
      const current = open.at(-1);
      if (field === undefined || current === undefined) return text;
      const expected = current.remaining.shift() ?? "no further field";
      if (field !== expected)
        throw new Error(`${current.name}: expected ${expected}, got ${field}`);
      return "";
    },
  );
}
