// The HTTP gateway client for CLI commands. It turns every failure into a one-line error.
import { setTimeout as sleep } from "node:timers/promises";
import { type EventSourceMessage, EventSourceParserStream } from "eventsource-parser/stream";
import { isConnectionString } from "../contract/input/connection-string.js";
import { isLoopback } from "../contract/input/host-port.js";
import { containsSecret, shownValue } from "../contract/input/secret-text.js";
import type { ProblemJson } from "../contract/resources/responses.js";
import type { Fetch } from "../security/tls/gateway-fetch.js";
import { WRONG_IDENTITY } from "../security/tls/error-codes.js";
import { ExitError, exitLineOf, usageError } from "./exit.js";
import { tryParse } from "../contract/jobs.js";

const TIMEOUT_MS = 15_000;
const PROBE_TIMEOUT_MS = 2_000;

/** An unvalidated JSON object. */
export type JsonObject = Readonly<Record<string, unknown>>;

export interface CallOptions {
  readonly method?: "GET" | "POST" | "DELETE" | "PUT" | "PATCH";
  readonly body?: unknown;
  readonly headers?: Readonly<Record<string, string>>;
  /** How long the gateway itself may wait. Added to the call's timeout. */
  readonly waitMs?: number;
  /** Non-2xx statuses to accept as valid responses. */
  readonly accept?: readonly number[];
}

export interface GatewayClient {
  readonly url: string;
  /** Sends requests to the gateway, over TLS if configured. */
  readonly fetch: Fetch;
  /**
   * Returns the response body. `Body` is its type in the contract and is not validated.
   * @throws ExitError unless the status is accepted and the body is a JSON object
   */
  call<Body = unknown>(path: string, options?: CallOptions): Promise<Body>;
}

/**
 * Creates a client for the gateway at `url`.
 * @param send defaults to `fetch`, which presents no certificate
 */
export function gatewayClient(url: string, send: Fetch = fetch): GatewayClient {
  if (isConnectionString(url))
    throw usageError("--url is a connection string: pass it as --connection-string");
  // Messages quote the URL, and fetch rejects credentials in it.
  if (!URL.canParse(url) || !/^https?:/.test(url) || containsSecret(url)) {
    throw usageError(`${shownValue(url)} is not a valid http:// or https:// gateway URL (--url)`);
  }
  const gateway = { url: url.replace(/\/+$/, ""), fetch: send };
  return { ...gateway, call: (path, options = {}) => call(gateway, path, options) };
}

type Gateway = Pick<GatewayClient, "url" | "fetch">;

async function call<Body>(gateway: Gateway, path: string, options: CallOptions): Promise<Body> {
  const [timeout, finished] = [new AbortController(), new AbortController()];
  outlastCall(gateway, TIMEOUT_MS + (options.waitMs ?? 0), finished.signal).then(
    () => timeout.abort(new DOMException("the call timed out", "TimeoutError")),
    () => undefined,
  );
  try {
    const response = await send(gateway, path, options, timeout.signal);
    const isAccepted = response.ok || options.accept?.includes(response.status) === true;
    if (!isAccepted) throw await gatewayProblem(response);
    const body = response.status === 204 ? {} : parseObject(await response.text());
    if (body === undefined) throw new ExitError(`${gateway.url}${path} did not return JSON`);
    return body as Body;
  } finally {
    finished.abort();
  }
}

/** Resolves after the timeout, which starts again after a Redis outage that the mesh waits out. */
async function outlastCall(
  gateway: Gateway,
  timeoutMs: number,
  signal: AbortSignal,
): Promise<void> {
  await sleep(timeoutMs, undefined, { signal });
  const waitMs = await gateway
    .fetch(`${gateway.url}/health/ready`, { signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) })
    .then(async (response) => objectOf(await response.json())["redisWaitMs"])
    .catch(() => undefined);
  if (typeof waitMs === "number") await sleep(waitMs + TIMEOUT_MS, undefined, { signal });
}

export class NotFoundError extends ExitError {}

/** The request may have taken effect. */
export class UnknownOutcomeError extends ExitError {}

/** Converts the gateway's error response to a one-line error. */
export async function gatewayProblem(response: Response): Promise<ExitError> {
  const body = parseObject(await response.text());
  const message = `${problemLine(body) ?? response.statusText} (${response.status})`;
  if (body?.["code"] === "outcome_unknown") return new UnknownOutcomeError(message);
  return response.status === 404 ? new NotFoundError(message) : new ExitError(message);
}

async function send(
  { url: base, fetch: fetchGateway }: Gateway,
  path: string,
  options: CallOptions,
  signal: AbortSignal,
): Promise<Response> {
  const hasBody = options.body !== undefined;
  try {
    return await fetchGateway(`${base}${path}`, {
      method: options.method ?? "GET",
      headers: { ...(hasBody ? { "content-type": "application/json" } : {}), ...options.headers },
      ...(hasBody ? { body: JSON.stringify(options.body) } : {}),
      signal,
    });
  } catch (error) {
    // A local error, such as an unreadable client certificate.
    if (exitLineOf(error) !== undefined) throw error;
    throw unreachableError(base, error);
  }
}

/**
 * The error for an unreachable gateway.
 * @param addressRemedy applies unless TLS is the cause
 */
export function unreachableError(
  base: string,
  error: unknown,
  addressRemedy = addressRemedyFor(base),
): ExitError {
  const reason = reasonOf(error);
  const remedy = tlsRemedyFor(base, reason) ?? addressRemedy;
  return new ExitError(`cannot reach a gateway at ${base} (${reason}); ${remedy}`);
}

function tlsRemedyFor(base: string, reason: string): string | undefined {
  // A TLS server closes a plain-text connection without a response.
  if (reason === "UND_ERR_SOCKET" && base.startsWith("http:")) {
    return "if it uses TLS, set TASKMESH_TLS_FOLDER, or use its connection string";
  }
  if (reason === "CERT_HAS_EXPIRED") {
    return 'its certificate has expired: run "taskmesh certs renew", and copy the new files to the machines';
  }
  if (/^ERR_SSL_(WRONG_VERSION|PACKET_LENGTH)/.test(reason)) return "it does not use TLS";
  return reason === WRONG_IDENTITY || /CERT|^UNABLE_TO_/.test(reason)
    ? "its certificate is not trusted: use the current connection string or CA of this mesh"
    : undefined;
}

function addressRemedyFor(base: string): string {
  return isLoopback(new URL(base).hostname)
    ? 'start one with "taskmesh up" or "taskmesh server", or specify another with --url'
    : "if that machine is down, specify another machine's gateway with --url";
}

function reasonOf(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  if (error.name === "TimeoutError") return "timed out";
  const { cause } = error;
  return cause instanceof Error && "code" in cause ? String(cause.code) : error.message;
}

function parseObject(text: string): JsonObject | undefined {
  const value = tryParse(text);
  return isObject(value) ? value : undefined;
}

function isObject(value: unknown): value is JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

// Formats an RFC 9457 problem. `title` and `detail` are human-readable, and `code` is our stable extension.
function problemLine(body: ProblemJson | undefined): string | undefined {
  const parts = [textOf(body?.title), textOf(body?.detail)].filter((part) => part !== "");
  const code = textOf(body?.code);
  const summary = parts.join(": ");
  if (summary === "") return code === "" ? undefined : code;
  return code === "" ? summary : `${summary} [${code}]`;
}

/**
 * Formats a field as text: "" if it is missing, and JSON if it is not a string. Control characters other than
 * newline and tab are escaped, so that handler or client data cannot control the terminal.
 */
export function textOf(value: unknown): string {
  if (value === undefined || value === null) return "";
  if (typeof value === "string") return value.replaceAll(CONTROL_CHARACTER, escapeCharacter);
  try {
    return JSON.stringify(value).replaceAll(CONTROL_CHARACTER, escapeCharacter);
  } catch {
    return "(nested too deep to be shown)";
  }
}

const CONTROL_CHARACTER = /(?![\n\t])\p{Cc}/gu;

function escapeCharacter(character: string): string {
  return `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
}

/** Returns the objects in an array, or [] if the value is not an array. */
export function objectsOf<Item extends object>(
  value: readonly Item[] | undefined,
): readonly Item[] {
  return Array.isArray(value) ? (value as readonly Item[]).filter(isObject) : [];
}

/** Returns the value if it is an object, or {} otherwise. */
export function objectOf(value: unknown): JsonObject {
  return isObject(value) ? value : {};
}

/** Builds a query string including the "?". Empty if no value is defined. */
export function queryStringOf(
  values: Readonly<Record<string, string | number | undefined>>,
): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(values)) {
    if (value !== undefined) query.set(name, String(value));
  }
  return query.size === 0 ? "" : `?${query.toString()}`;
}

// Reads server-sent events of a gateway.

/** The gateway sends a heartbeat every 15 s, so this much silence means the connection is dead. */
const IDLE_TIMEOUT_MS = 40_000;
/** In characters. The largest event is a frame of a large mesh, which has a link for each pair of nodes. */
const MAX_EVENT_LENGTH = 67_108_864;

/**
 * Yields a gateway's events until the stream closes.
 *
 * @param path including the query string
 * @param lastEventId the event to resume after; "" on the first connection
 * @throws ExitError if the gateway rejects the request, is unreachable or goes silent
 */
export async function* eventsOf(
  gateway: Pick<GatewayClient, "url" | "fetch">,
  path: string,
  lastEventId: string,
): AsyncIterable<EventSourceMessage> {
  const controller = new AbortController();
  const timer = setTimeout(() => controller.abort(), IDLE_TIMEOUT_MS);
  try {
    const headers = lastEventId === "" ? {} : { "last-event-id": lastEventId };
    const response = await gateway.fetch(`${gateway.url}${path}`, {
      headers,
      signal: controller.signal,
    });
    if (!response.ok || response.body === null) throw await gatewayProblem(response);
    const resetTimerOnData = new TransformStream<Uint8Array<ArrayBuffer>, NodeJS.BufferSource>({
      transform(chunk, out) {
        timer.refresh();
        out.enqueue(chunk);
      },
    });
    const events = response.body
      .pipeThrough(resetTimerOnData)
      .pipeThrough(new TextDecoderStream())
      .pipeThrough(new EventSourceParserStream({ maxBufferSize: MAX_EVENT_LENGTH }));
    for await (const event of events) yield event;
  } catch (error) {
    if (error instanceof ExitError) throw error;
    throw unreachableError(gateway.url, error);
  } finally {
    clearTimeout(timer);
    controller.abort();
  }
}
