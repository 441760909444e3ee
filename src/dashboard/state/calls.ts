// What the page asks of the gateway beside the stream: calls that read or change something.
import type { ProblemJson } from "../../contract/resources/responses.js";

/** Told to the window where the gateway does not know, or not any more, who calls. */
export const REJECTED = "taskmesh-refused";

/** The gateway refused, or was not reached; `message` is for people. */
export class CallFailed extends Error {
  override readonly name = "CallFailed";
  /** As docs/reference/http-api.md lists them; null where no answer came. */
  readonly code: string | null;

  constructor(message: string, code: string | null) {
    super(message);
    this.code = code;
  }
}

/**
 * Calls the gateway, `path` without a leading slash, and resolves with its answer's JSON.
 * @throws CallFailed
 */
export async function call<T>(
  method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE",
  path: string,
  body?: unknown,
  signal?: AbortSignal,
): Promise<T> {
  const headers: Record<string, string> = { accept: "application/json" };
  // A browser may send a request again by itself when a connection breaks: it takes effect once.
  if (method !== "GET") headers["idempotency-key"] = randomKey();
  if (body !== undefined) headers["content-type"] = "application/json";
  const answer = await fetch(path, {
    method,
    headers,
    ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    ...(signal === undefined ? {} : { signal }),
  }).catch((error: unknown) => {
    if (signal?.aborted === true) throw error;
    throw new CallFailed("The gateway is not responding.", null);
  });
  const text = await answer.text();
  if (answer.ok) return (text === "" ? undefined : JSON.parse(text)) as T;
  if (answer.status === 401) dispatchEvent(new Event(REJECTED));
  const problem = problemOf(text);
  const message = problem.detail ?? problem.title ?? `The gateway returned ${answer.status}.`;
  throw new CallFailed(message, problem.code ?? null);
}

/** What went wrong, in words, whatever was thrown. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

function problemOf(text: string): ProblemJson {
  try {
    return JSON.parse(text) as ProblemJson;
  } catch {
    return {};
  }
}

// `crypto.randomUUID` is there on https and localhost alone.
function randomKey(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** What narrows a list of tasks down, as in the query of `GET /tasks`. */
export type TaskFilter = Readonly<
  Partial<
    Record<
      | "status"
      | "type"
      | "queue"
      | "worker"
      | "concurrencyKey"
      | "uniqueKey"
      | "debounceKey"
      | "idempotencyKey"
      | "from"
      | "to"
      | "q"
      | "error"
      | "group"
      | "parent",
      string
    >
  >
>;
