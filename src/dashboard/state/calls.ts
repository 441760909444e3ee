// HTTP calls to the gateway, other than the event stream.
import type { TASK_FILTERS } from "../../contract/presentation.js";
import type { ProblemJson } from "../../contract/resources/responses.js";
import { tryParse } from "../../contract/jobs.js";

/** A window event, dispatched when the caller is not or no longer authenticated. */
export const UNAUTHENTICATED_EVENT = "taskmesh-refused";

/** The gateway rejected the call or was unreachable. `message` is user-facing. */
export class CallFailed extends Error {
  override readonly name = "CallFailed";
  /** An error code from docs/reference/http-api.md. Null if there was no response. */
  readonly code: string | null;

  constructor(message: string, code: string | null) {
    super(message);
    this.code = code;
  }
}

/**
 * Calls the gateway and resolves with the parsed JSON response. `path` has no leading slash.
 * @throws CallFailed
 */
export async function call<T>(
  method: "GET" | "POST" | "PUT" | "PATCH" | "DELETE",
  path: string,
  body?: unknown,
  signal?: AbortSignal,
): Promise<T> {
  const headers: Record<string, string> = { accept: "application/json" };
  // A browser may resend a request after a broken connection. The key makes it take effect once.
  if (method !== "GET") headers["idempotency-key"] = randomKey();
  if (body !== undefined) headers["content-type"] = "application/json";
  const response = await fetch(path, {
    method,
    headers,
    ...(body === undefined ? {} : { body: JSON.stringify(body) }),
    ...(signal === undefined ? {} : { signal }),
  }).catch((error: unknown) => {
    if (signal?.aborted === true) throw error;
    throw new CallFailed("The gateway is not responding.", null);
  });
  const text = await response.text();
  if (response.ok) return (text === "" ? undefined : JSON.parse(text)) as T;
  if (response.status === 401) dispatchEvent(new Event(UNAUTHENTICATED_EVENT));
  const problem = (tryParse(text) ?? {}) as ProblemJson;
  const message = problem.detail ?? problem.title ?? `The gateway returned ${response.status}.`;
  throw new CallFailed(message, problem.code ?? null);
}

/** Returns the message of any thrown value. */
export function reasonOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

// `crypto.randomUUID` is available only on HTTPS and localhost.
function randomKey(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** The filter parameters of `GET /tasks`. */
export type TaskFilter = Readonly<Partial<Record<(typeof TASK_FILTERS)[number], string>>>;
