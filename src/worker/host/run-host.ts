// Starts a handler host in this thread or process: loads the user's module and reports its types.
import type { HandlerSpans } from "../../platform/tracing/handler-spans.js";
import { UserModuleError } from "../attempts/errors.js";
import type { TaskType } from "../attempts/handler.js";
import { LineAllowance, LINES_PER_SECOND, MAX_LINE_LENGTH } from "../attempts/log-line.js";
import { describeThrown, cutText, MAX_READ_LENGTH } from "../attempts/outcome.js";
import { keepBuiltins } from "../attempts/own-builtins.js";
import { loadUserTypes } from "../attempts/user-module.js";
import type { HostChannel, HostedType, HostSetting } from "../protocol/messages.js";
import { SharedCell } from "../protocol/shared-cell.js";
import { HandlerHost, OwnMap } from "./handler-host.js";
import { interceptOwnSignals, loadHandlerSpans, raiseNiceness } from "./host-setup.js";

const NICENESS = 5;

/** @returns the host, once its module is loaded; undefined if loading failed */
export async function runHost(
  { userModule, cell, tracing }: HostSetting,
  channel: HostChannel,
): Promise<HandlerHost | undefined> {
  raiseNiceness(NICENESS);
  keepBuiltins();
  const types = new OwnMap<string, TaskType>();
  const exit = process.exit.bind(process);
  let spans: HandlerSpans | undefined;
  const host = new HandlerHost({
    channel,
    handlers: types,
    cell: cell && new SharedCell(cell),
    exit: () => void (spans?.close() ?? Promise.resolve()).then(() => exit(0)),
    around: () => spans?.around,
  });
  watchForTheEnd(host, exit);
  new OutputCapture((stream, text) => {
    host.say({ kind: "printed", number: host.current, stream, text });
  });
  try {
    for (const [name, type] of await loadUserTypes(userModule)) types.set(name, type);
    spans = tracing && (await loadHandlerSpans(tracing));
  } catch (error) {
    host.say(rejectionOf(error));
    host.flush();
    return undefined;
  }
  const hosted: HostedType[] = [];
  for (const [name, { thread }] of types) hosted[hosted.length] = { name, thread };
  host.say({ kind: "hello", types: hosted });
  return host;
}

function rejectionOf(error: unknown) {
  if (error instanceof UserModuleError) {
    const { code, reason, type } = error;
    return { kind: "refused", code, message: reason, type } as const;
  }
  const message = `failed to load: ${describeThrown(error)}`;
  return { kind: "refused", code: "failed_to_load", message, type: undefined } as const;
}

// `watchForTheEnd` intercepts whatever terminates the host, so that it first flushes pending messages and
// reports the responsible attempt.

type Exit = (code?: number | string | null) => never;

/** Call it before the user's module is loaded. */
function watchForTheEnd(host: HandlerHost, exit: Exit): void {
  const fallen = (error: unknown, origin: NodeJS.UncaughtExceptionOrigin): never => {
    const how =
      origin === "unhandledRejection"
        ? "caused an unhandled promise rejection"
        : "threw an uncaught exception";
    host.fall(how, { error });
    return exit(1);
  };
  process.on("uncaughtException", fallen);
  const removeAllListeners = process.removeAllListeners.bind(process);
  process.removeAllListeners = (...events) => {
    removeAllListeners(...events);
    if (!process.listeners("uncaughtException").includes(fallen)) {
      process.on("uncaughtException", fallen);
    }
    return process;
  };
  process.exit = (code) => {
    host.fall(`called process.exit(${code === undefined || code === null ? "" : code})`);
    return exit(code);
  };
  process.abort = () => {
    host.fall("called process.abort()");
    return exit(1);
  };
  interceptOwnSignals((pid, signal) => {
    host.fall(`called process.kill(${pid}${signal === undefined ? "" : `, ${signal}`})`);
    return exit(1);
  });
}

// Captures the output of user code, including `console.log`, line by line and with limits. Unread output would
// accumulate, and a flood of it would keep the node busy.

type StreamName = "stdout" | "stderr";

class OutputCapture {
  readonly #tell: (stream: StreamName, text: string) => void;
  readonly #allowance = new LineAllowance();
  /** The incomplete last line of each stream. */
  readonly #rest = { stdout: "", stderr: "" };

  /** Replaces the stdout and stderr of this thread or process. `tell` is called for each line. */
  constructor(tell: (stream: StreamName, text: string) => void) {
    this.#tell = tell;
    for (const name of ["stdout", "stderr"] as const) {
      process[name].write = (
        chunk: string | Uint8Array,
        encoding?: BufferEncoding | Callback,
        callback?: Callback,
      ) => {
        this.#take(name, typeof chunk === "string" ? chunk : Buffer.from(chunk).toString());
        const done = typeof encoding === "function" ? encoding : callback;
        if (done !== undefined) process.nextTick(done);
        return true;
      };
    }
  }

  #take(stream: StreamName, chunk: string): void {
    const lines = (this.#rest[stream] + cutText(chunk, MAX_READ_LENGTH)).split("\n");
    const rest = lines.pop() ?? "";
    // An overlong line is reported in pieces.
    if (rest.length > MAX_LINE_LENGTH) lines.push(rest);
    this.#rest[stream] = rest.length > MAX_LINE_LENGTH ? "" : rest;
    for (const line of lines) this.#line(stream, line);
  }

  #line(stream: StreamName, text: string): void {
    if (text === "" || !this.#allowance.take(Date.now())) return;
    const heldBack = this.#allowance.takeHeldBack();
    if (heldBack > 0) {
      this.#tell(stream, `${heldBack} lines dropped: the limit is ${LINES_PER_SECOND} per second`);
    }
    this.#tell(stream, text.slice(0, MAX_LINE_LENGTH));
  }
}

type Callback = (error?: Error | null) => void;
