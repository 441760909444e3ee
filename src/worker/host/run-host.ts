// Sets a host going in this thread or process: watches for what would end it, loads the user's module,
// says which types it has, and takes work.
import { getPriority, setPriority } from "node:os";
import type { HandlerSpans } from "../../platform/tracing/handler-spans.js";
import type { TracingSubject } from "../../platform/tracing/tracing.js";
import { UserModuleError } from "../attempts/errors.js";
import type { TaskType } from "../attempts/handler.js";
import { describeThrown } from "../attempts/outcome.js";
import { keepBuiltins } from "../attempts/own-builtins.js";
import type { HostedType, HostSetting } from "../protocol/messages.js";
import { SharedCell } from "../protocol/shared-cell.js";
import { loadUserTypes } from "../attempts/user-module.js";
import type { HostChannel } from "./channel.js";
import { HandlerHost } from "./handler-host.js";
import { OutputCapture } from "./output-capture.js";
import { OwnMap } from "./own-map.js";
import { watchForTheEnd } from "./watch-for-the-end.js";

/** How much nicer a host is than the node's own thread, which holds leases and votes. */
const NICER = 5;
const NICEST = 19;

/** @returns the host, once its module is loaded; undefined where it cannot be */
export async function runHost(
  { userModule, cell, tracing }: HostSetting,
  channel: HostChannel,
): Promise<HandlerHost | undefined> {
  // Linux alone keeps a priority for each thread; elsewhere this would slow the whole node down.
  if (process.platform === "linux") setPriority(Math.min(NICEST, getPriority() + NICER));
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
    host.say(refusalOf(error));
    host.flush();
    return undefined;
  }
  const hosted: HostedType[] = [];
  for (const [name, { thread }] of types) hosted[hosted.length] = { name, thread };
  host.say({ kind: "hello", types: hosted });
  return host;
}

/** Loads OpenTelemetry only where it is used. */
async function loadHandlerSpans(tracing: TracingSubject): Promise<HandlerSpans> {
  const { openHandlerSpans } = await import("../../platform/tracing/handler-spans.js");
  return openHandlerSpans(tracing);
}

function refusalOf(error: unknown) {
  if (error instanceof UserModuleError) {
    const { code, reason, type } = error;
    return { kind: "refused", code, message: reason, type } as const;
  }
  const message = `failed to load: ${describeThrown(error)}`;
  return { kind: "refused", code: "failed_to_load", message, type: undefined } as const;
}
