// Creates a process's logger: pretty output on a terminal, JSON lines otherwise.
import { createRequire } from "node:module";
import { isatty } from "node:tty";
import { format } from "node:util";
import { setLogger } from "@grpc/grpc-js";
import { type DestinationStream, destination, type Logger, pino, stdTimeFunctions } from "pino";
import type { PinoPretty } from "pino-pretty";
import type { Config } from "../config/schema.js";

export type { Logger } from "pino";

/** The logger of code that also runs in the SDK, which does not include pino. */
export type BasicLogger = Pick<Logger, "debug" | "info" | "warn" | "error">;

const STDOUT = 1;

export interface LoggerOptions {
  readonly log: Config["log"];
  /** Fields added to every line. See `logField`. */
  readonly fields?: Readonly<Partial<Record<LogField, string | number>>>;
  /** Default: standard output. */
  readonly stream?: DestinationStream;
}

/** Whether to pretty-print. "auto" does so on a terminal. */
export function isPretty(format: Config["log"]["format"]): boolean {
  return format === "pretty" || (format === "auto" && isatty(STDOUT));
}

/** Creates a logger on standard output. Writes are synchronous so that a crash does not lose the last lines. */
export function createLogger(options: LoggerOptions): Logger {
  const { level, format } = options.log;
  const settings = {
    level,
    base: options.fields ?? {},
    timestamp: stdTimeFunctions.isoTime,
    formatters: { level: (label: string) => ({ level: label }) },
  };
  const stream = options.stream ?? destination({ dest: STDOUT, sync: true });
  if (!isPretty(format)) return pino(settings, limitRepeats(stream));
  // Loaded only here, because a server without a terminal does not need its 40 files.
  const createPretty = createRequire(import.meta.url)("pino-pretty") as typeof PinoPretty;
  const pretty = createPretty({
    colorize: process.env["NO_COLOR"] === undefined || process.env["NO_COLOR"] === "",
    destination: stream,
    singleLine: true,
    translateTime: "SYS:HH:MM:ss.l",
    sync: true,
  });
  return pino(settings, limitRepeats(pretty));
}

/** Sends gRPC's own errors through `logger`. By default it prints one per failed attempt, unlimited. */
export function captureGrpcLog(logger: Logger): void {
  // Keep the raw output if gRPC debugging is enabled.
  if (process.env["GRPC_VERBOSITY"] || process.env["GRPC_NODE_VERBOSITY"]) return;
  setLogger({ error: (...parts: unknown[]) => logger.warn(`gRPC: ${format(...parts)}`) });
}

/** Log field names, shared by all processes so that log searches can rely on them. */
export const logField = {
  /** The component that logs: "up", "node", "gateway", "raft" or "redis". */
  component: "component",
  nodeId: "nodeId",
  address: "address",
  port: "port",
  taskId: "taskId",
  taskType: "taskType",
  attempt: "attempt",
  /** OpenTelemetry's field names for non-OTLP logs. */
  traceId: "trace_id",
  spanId: "span_id",
  route: "route",
  retryInMs: "retryInMs",
  /** Number of identical lines that this one replaces. */
  repeated: "repeated",
  error: "err",
} as const;

export type LogField = (typeof logField)[keyof typeof logField];

// Rate-limits identical log lines, so that a retry loop cannot bury everything else.

const WINDOW_MS = 10_000;
const COPIES_PER_WINDOW = 5;
/** Bounds the memory of a window. Further distinct lines are written without being counted. */
const MAX_TRACKED_CHARS = 1_000_000;

const TIME_FIELD = /"time":"[^"]*"/;
const TASK_FIELD = `"${logField.taskId}":`;

/**
 * Wraps a stream of pino's JSON lines. Lines are identical if only their time differs. When a window
 * closes, the last dropped copy is written with the number of dropped copies.
 */
function limitRepeats(stream: DestinationStream): DestinationStream {
  const seen = new Map<string, { readonly copies: number; readonly last: string }>();
  let trackedChars = 0;

  function closeWindow(): void {
    for (const { copies, last } of seen.values()) {
      const dropped = copies - COPIES_PER_WINDOW;
      if (dropped > 0) stream.write(last.replace(/\}\n$/, `,"${logField.repeated}":${dropped}}\n`));
    }
    seen.clear();
    trackedChars = 0;
  }

  function countCopies(line: string): number {
    const key = line.replace(TIME_FIELD, "");
    const copies = (seen.get(key)?.copies ?? 0) + 1;
    if (copies === 1) {
      if (trackedChars + key.length > MAX_TRACKED_CHARS) return copies;
      if (seen.size === 0) setTimeout(closeWindow, WINDOW_MS).unref();
      trackedChars += key.length;
    }
    seen.set(key, { copies, last: line });
    return copies;
  }

  return {
    write(line: string): void {
      // Lines about a task include its handler's output, which must stay complete.
      if (line.includes(TASK_FIELD) || countCopies(line) <= COPIES_PER_WINDOW) stream.write(line);
    },
  };
}
