// The HTTP bodies that wrap resources, as the CLI and the dashboard read them.
import type { KeyJson, NamedLimitJson } from "./limit.js";
import type { QueueJson } from "./queue.js";
import type { ScheduleJson } from "./schedule.js";
import type { SubmittedTaskJson } from "./schemas.js";
import type {
  AttemptJson,
  DeadLetterGroupJson,
  DeadLetterJson,
  RetainedJson,
  TaskJson,
} from "./task.js";

type Page<Body> = Readonly<Body & { nextCursor: string | null }>;
type SearchPage<Body> = Page<Body & { retained?: RetainedJson | undefined }>;

export type TaskPage = SearchPage<{ tasks: readonly TaskJson[]; searched: number }>;
export type DeadLetterPage = SearchPage<{ deadLetters: readonly DeadLetterJson[] }>;
export type GroupPage = SearchPage<{ groups: readonly DeadLetterGroupJson[]; searched: number }>;
export type QueuePage = Page<{ queues: readonly QueueJson[] }>;
export type KeyPage = Page<{ keys: readonly KeyJson[] }>;
export interface LimitList {
  readonly limits: readonly NamedLimitJson[];
}
export type SchedulePage = Page<{ schedules: readonly ScheduleJson[] }>;
/** One step of a bulk action. */
export type ActionPage = Page<{ count: number; rollingBack?: number }>;

/** The dead letters that one call retried or dropped. */
export interface DeadLetterActionJson {
  readonly ids: readonly string[];
  readonly more: boolean;
  /** Null on the last page. */
  readonly nextCursor?: string | null;
}

/** RFC 9457. A proxy's error may lack any of these fields. */
export type ProblemJson = Readonly<Partial<Record<"title" | "detail" | "code", string>>>;

export type BatchResult = { readonly task: SubmittedTaskJson } | { readonly error: ProblemJson };

export interface BatchJson {
  readonly results: readonly BatchResult[];
}

/** A `task` event of `GET /events`. */
export interface TaskEventJson extends Pick<
  TaskJson,
  "id" | "type" | "queue" | "status" | "workerId"
> {
  readonly attempt: number | null;
  readonly at: string;
  readonly index: number;
  readonly ended?: Pick<AttemptJson, "attempt" | "outcome" | "error"> | undefined;
}

/** Checks that an object schema of the gateway declares every field of a body. */
export interface SchemaKeys<Body> {
  readonly shape: Record<keyof Body, unknown>;
}
