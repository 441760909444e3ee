// A task as the gateway's calls show it (docs/reference/http-api.md), as far as views look at it.

export type TaskStatus =
  "scheduled" | "pending" | "running" | "completed" | "failed" | "dead" | "cancelled";

/** An attempt that has ended. */
export interface EndedAttempt {
  readonly attempt: number;
  readonly workerId: string | null;
  readonly fence: number;
  readonly startedAt: string | null;
  readonly finishedAt: string | null;
  readonly outcome: string;
  /** How it failed, or why it was taken from its node. */
  readonly error: string | null;
  /** Of the error, with those of its causes. */
  readonly stack: string | null;
}

/** Times are ISO 8601; what is not there is null. */
export interface Task {
  readonly id: string;
  readonly type: string;
  readonly data: unknown;
  readonly queue: string;
  readonly priority: number;
  readonly status: TaskStatus;
  readonly attempts: number;
  readonly maxAttempts: number;
  readonly createdAt: string;
  readonly runAt: string;
  readonly startedAt: string | null;
  readonly finishedAt: string | null;
  readonly workerId: string | null;
  readonly fence: number | null;
  readonly result: unknown;
  readonly error: { readonly name: string; readonly message: string } | null;
  /** 0 to 100. */
  readonly progress: number | null;
  readonly history: readonly EndedAttempt[];
  readonly backoff: {
    readonly type: string;
    readonly delayMs: number;
    readonly maxMs: number;
  } | null;
  readonly timeoutMs: number | null;
  readonly requires: readonly string[];
  readonly idempotencyKey: string | null;
  readonly uniqueKey: string | null;
  readonly schedule: string | null;
  readonly parent: string | null;
  readonly metadata: Readonly<Record<string, string>>;
  readonly deadlineAt: string | null;
  readonly after: readonly string[];
  readonly onDependencyFailure: "cancel" | "run" | null;
  /** Those of `after` that have not ended. */
  readonly waitsFor: readonly string[];
  /** Set where data, result and metadata are not for who is logged in. */
  readonly payloadHidden?: true;
}

/** What narrows a list of tasks down, as in the query of `GET /tasks`. */
export type TaskFilter = Readonly<
  Partial<
    Record<"status" | "type" | "queue" | "worker" | "from" | "to" | "q" | "error" | "group", string>
  >
>;
