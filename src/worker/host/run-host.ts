// Starts a handler host in this thread or process: loads the user's module and reports its types.
import { flushSpans } from "../../platform/tracing/application-tracing.js";
import type { HandlerSpans } from "../../platform/tracing/handler-spans.js";
import { writerTracker } from "../../rpc/calls/writer-tracker.js";
import { UserModuleError } from "../attempts/errors.js";
import type { TaskType } from "../attempts/handler.js";
import { LogRateLimiter, LINES_PER_SECOND, MAX_LINE_LENGTH } from "../attempts/log-line.js";
import { describeThrown, truncateText, MAX_READ_LENGTH } from "../attempts/outcome.js";
import { captureBuiltins } from "../attempts/builtins.js";
import { loadUserTypes } from "../attempts/user-module.js";
import type { HostChannel, HostedType, HostSettings } from "../protocol/messages.js";
import { SharedCell } from "../protocol/shared-cell.js";
import { HandlerHost, IsolatedMap } from "./handler-host.js";
import { interceptOwnSignals, loadHandlerSpans, raiseNiceness } from "./host-setup.js";

const NICENESS = 5;

/** @returns the host, once its module is loaded; undefined if loading failed */
export async function runHost(
  { userModule, cell, tracing }: HostSettings,
  channel: HostChannel,
): Promise<HandlerHost | undefined> {
  raiseNiceness(NICENESS);
  captureBuiltins();
  writerTracker.isDedicated = true;
  const types = new IsolatedMap<string, TaskType>();
  const exit = process.exit.bind(process);
  let spans: HandlerSpans | undefined;
  const host = new HandlerHost({
    channel,
    handlers: types,
    cell: cell && new SharedCell(cell),
    exit: () => void flushSpans().then(() => exit(0)),
    around: tracing && (() => spans?.runTraced),
  });
  interceptExit(host, exit);
  const rateLimiter = new LogRateLimiter();
  captureOutput(host, "stdout", rateLimiter);
  captureOutput(host, "stderr", rateLimiter);
  try {
    for (const [name, type] of await loadUserTypes(userModule)) types.set(name, type);
    spans = tracing && (await loadHandlerSpans(tracing, userModule));
  } catch (error) {
    host.send(rejectionOf(error));
    host.flush();
    return undefined;
  }
  const hostedTypes: HostedType[] = [];
  for (const [name, { thread }] of types) hostedTypes[hostedTypes.length] = { name, thread };
  host.send({ kind: "hello", types: hostedTypes });
  return host;
}

function rejectionOf(error: unknown) {
  if (error instanceof UserModuleError) {
    const { code, reason, type } = error;
    return { kind: "load-failed", code, message: reason, type } as const;
  }
  const message = `failed to load: ${describeThrown(error)}`;
  return { kind: "load-failed", code: "failed_to_load", message, type: undefined } as const;
}

// `interceptExit` intercepts whatever terminates the host, so that it first flushes pending messages and
// reports the responsible attempt.

type Exit = (code?: number | string | null) => never;

/** Call it before the user's module is loaded. */
function interceptExit(host: HandlerHost, exit: Exit): void {
  const onUncaught = (error: unknown, origin: NodeJS.UncaughtExceptionOrigin): never => {
    const cause =
      origin === "unhandledRejection"
        ? "caused an unhandled promise rejection"
        : "threw an uncaught exception";
    host.reportCrash(cause, { error });
    return exit(1);
  };
  process.on("uncaughtException", onUncaught);
  const removeAllListeners = process.removeAllListeners.bind(process);
  process.removeAllListeners = (...events: [event?: string | symbol]) => {
    removeAllListeners(...events);
    if (!process.listeners("uncaughtException").includes(onUncaught)) {
      process.on("uncaughtException", onUncaught);
    }
    return process;
  };
  process.exit = (code) => {
    host.reportCrash(`called process.exit(${code === undefined || code === null ? "" : code})`);
    return exit(code);
  };
  process.abort = () => {
    host.reportCrash("called process.abort()");
    return exit(1);
  };
  interceptOwnSignals((pid, signal) => {
    host.reportCrash(`called process.kill(${pid}${signal === undefined ? "" : `, ${signal}`})`);
    return exit(1);
  });
}

// Captures the output of user code, including `console.log`, line by line and with limits. Unread output would
// accumulate, and a flood of it would keep the node busy.

function captureOutput(
  host: HandlerHost,
  stream: "stdout" | "stderr",
  limiter: LogRateLimiter,
): void {
  const send = (text: string): void =>
    host.send({ kind: "printed", number: host.current, stream, text });
  let partialLine = "";
  process[stream].write = (
    chunk: string | Uint8Array,
    encoding?: BufferEncoding | Callback,
    callback?: Callback,
  ) => {
    const text = typeof chunk === "string" ? chunk : Buffer.from(chunk).toString();
    const lines = (partialLine + truncateText(text, MAX_READ_LENGTH)).split("\n");
    partialLine = lines.pop() ?? "";
    // An overlong line is reported in pieces.
    if (partialLine.length > MAX_LINE_LENGTH) {
      lines.push(partialLine);
      partialLine = "";
    }
    for (const line of lines) {
      if (line === "" || !limiter.tryAcquire(Date.now())) continue;
      const dropped = limiter.takeDroppedCount();
      if (dropped > 0)
        send(`${dropped} lines dropped: the limit is ${LINES_PER_SECOND} per second`);
      send(line.slice(0, MAX_LINE_LENGTH));
    }
    const done = typeof encoding === "function" ? encoding : callback;
    if (done !== undefined) process.nextTick(done);
    return true;
  };
}

type Callback = (error?: Error | null) => void;
