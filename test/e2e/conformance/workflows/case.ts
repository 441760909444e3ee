// A case: a program, what happens to its task, and what must follow. All of it is JSON.
import type { Json, Program, Release } from "./program.js";
import type { Faults } from "./provider.js";

export type Sdk = "typescript" | "python-async" | "python-blocking";

/** Whether the task's handler is wrapped in `workflow()` or `@app.workflow`. */
export type HandlerKind = "workflow" | "plain";

export interface Outcome {
  readonly status: "completed" | "dead" | "cancelled" | "stopped";
  /** A regular expression for the error's message. */
  readonly message?: string | undefined;
  readonly result?: Json | undefined;
}

/** Without `child`, an action applies to the case's task. With it, to the newest descendant that runs this program. */
export type Action = { readonly child?: string } & (
  | { do: "awaitSuspension"; on: string }
  | { do: "awaitRequest"; action: string }
  | { do: "awaitOutcome"; outcome: Outcome }
  | { do: "release"; action: string }
  | { do: "change"; name: string; value: Json }
  | { do: "send"; name: string; value: Json; eventId?: string | undefined }
  | { do: "cancel"; descendants?: true }
  | { do: "kill"; meanwhile: readonly Action[] }
  | { do: "deploy" }
  // `rejection` is a regular expression for the message with which the mesh must reject the request.
  | { do: "retry"; failed?: true; fromStep?: string; rejection?: string }
  | { do: "resolve"; step?: string; done: boolean; value?: Json; rejection?: string }
);

export interface Case {
  readonly main: Program;
  /** The programs of its children. */
  readonly children?: Release;
  /** The programs that each deploy replaces. */
  readonly deploys?: readonly Release[];
  /** What `read` returns. */
  readonly world?: Readonly<Record<string, Json>>;
  readonly faults?: Faults;
  /** Options of the submission. */
  readonly task?: {
    readonly maxAttempts?: number;
    readonly backoffMs?: number;
    readonly deadlineMs?: number;
    readonly timeoutMs?: number;
  };
  readonly script?: readonly Action[];
  /**
   * Every request to the provider, and each outcome that the script awaits, such as "(stopped)". See `Provider.log`.
   * The entries of a nested list can come in any order.
   */
  readonly log: readonly (string | readonly string[])[];
  /** The requests of the `mail` children, in any order. */
  readonly mails?: readonly string[];
  /** A cancellation or kill can interrupt a step before its commit, so the log omits repeated requests. */
  readonly allowsRepeats?: true;
  /** Requests that the rules neither require nor forbid. The log omits them. */
  readonly optional?: readonly string[];
  /** By action: the least time from the submission to its first request. */
  readonly notBeforeMs?: Readonly<Record<string, number>>;
  /** Default: completed. */
  readonly outcome?: Outcome;
  /** Default: those that can express the programs. */
  readonly only?: readonly Sdk[];
  /** Default: both, unless it uses `patched`. */
  readonly handler?: HandlerKind;
}

export type Cases = Readonly<Record<string, Case>>;

/** These can see that a handler awaits something other than `ctx`. */
export const ASYNC_SDKS = ["typescript", "python-async"] as const;
/** Long enough for a request to reach the provider on a busy machine. */
export const STEP_TIMEOUT_MS = 4_000;
export const PYTHON_SDKS = ["python-async", "python-blocking"] as const;

export const completed = (result?: Json): Outcome => ({ status: "completed", result });
export const dead = (message: RegExp): Outcome => ({ status: "dead", message: message.source });
export function stopped(reason: RegExp): Outcome {
  return { status: "stopped", message: reason.source };
}
export const CANCELLED: Outcome = { status: "cancelled" };

/** Waits until the task is suspended on this event or sleep, or on "children". */
export const waiting = (on: string): Action => ({ do: "awaitSuspension", on });
export const requested = (action: string): Action => ({ do: "awaitRequest", action });
export const ends = (outcome: Outcome): Action => ({ do: "awaitOutcome", outcome });
/** Lets a held or stalled request continue. */
export const release = (action: string): Action => ({ do: "release", action });
export const change = (name: string, value: Json): Action => ({ do: "change", name, value });
export function send(name: string, value: Json = "yes", eventId?: string): Action {
  return { do: "send", name, value, eventId };
}
export const CANCEL: Action = { do: "cancel" };
/** Ends the worker with SIGKILL, performs the actions, and starts another. */
export const kill = (...meanwhile: Action[]): Action => ({ do: "kill", meanwhile });
/** Every later run uses the next of the case's `deploys`. */
export const DEPLOY: Action = { do: "deploy" };
export const RETRY: Action = { do: "retry" };
export const RETRY_FAILED: Action = { do: "retry", failed: true };
export const retryFrom = (fromStep: string): Action => ({ do: "retry", fromStep });
/** Without a step, these resolve the one at which the task has stopped. */
export function done(value?: Json, step?: string): Action {
  return { do: "resolve", done: true, value, step } as Action;
}
export const notDone = (step?: string): Action => ({ do: "resolve", done: false, step }) as Action;
export function rejected(action: Action, message: RegExp): Action {
  return { ...action, rejection: message.source } as Action;
}
export const inChild = (child: string, action: Action): Action => ({ ...action, child });

/** Waits for the event's wait, and deploys before it sends the event. */
export const deployAt = (name: string): Action[] => [waiting(name), DEPLOY, send(name)];
export const cancelAt = (name: string): Action[] => [waiting(name), CANCEL];

/** One for each of the default three attempts. */
export const thrice = <T>(one: T): T[] => [one, one, one];
