// Why a task stands where it does, as `GET /tasks/{id}/why` tells it (docs/reference/http-api.md).

export interface Reason {
  readonly code: string;
  /** A sentence for people, without a capital letter and full stop. */
  readonly message: string;
  readonly at?: string;
  /** Entry of the log that decided it, and its term. */
  readonly index?: number;
  readonly term?: number;
}

export interface AttemptWhy {
  readonly attempt: number;
  readonly workerId: string;
  readonly fence: number;
  readonly term: number | null;
  /** Why that node. */
  readonly placed: Reason | null;
  readonly ended: Reason | null;
}

export interface Why {
  readonly reasons: readonly Reason[];
  readonly attempts: readonly AttemptWhy[];
  readonly accepted: {
    /** Entry that submitted it. */
    readonly index: number;
    /** Null where the log does not reach back to it. */
    readonly term: number | null;
    readonly traceId: string | null;
  } | null;
}

/** As a sentence. */
export function sentence({ message }: Pick<Reason, "message">): string {
  const text = message.trim();
  // Ids of nodes are written small, also where a sentence begins.
  const first = /^n\d/.test(text) ? text.slice(0, 1) : text.slice(0, 1).toUpperCase();
  return `${first}${text.slice(1)}${/[.!?]$/.test(text) ? "" : "."}`;
}
