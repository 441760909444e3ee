// The language in which the suite writes handlers, and shorthands for it. A program is JSON, and has a value.
//
// In any text, "{x}" stands for a variable: one that `let` has set, `item` in a loop or a child, `result` in an undo,
// `error` (the name of the last caught error) or `attempt`.

export type Json = string | number | boolean | null | readonly Json[];

/** A list runs in sequence, and has the value of its last member. */
export type Program = Instruction | readonly Program[];

/** A program that a task can run, by name. A case submits `main`. */
export type Release = Readonly<Record<string, Program>>;

interface Declaration {
  readonly undo?: Program | "none";
  readonly final?: true;
}

export interface StepOptions extends Declaration {
  readonly maxAttempts?: number;
  readonly backoffMs?: number;
  readonly timeoutMs?: number;
}

/** The child's data is the name of its program and `item`. */
interface ChildOptions {
  readonly item?: string;
  readonly key?: string;
  /** It applies within the case. */
  readonly uniqueKey?: string;
  readonly delayMs?: number;
}

/** `offsetMs` after `origin`, which is in milliseconds since the epoch. */
interface Time {
  readonly origin: string;
  readonly offsetMs: string | number;
}

export type Instruction =
  // Calls of `ctx`. Python passes `argument` to the step's function, so that the SDK sees it.
  | ({ op: "step"; name: string; argument: string; body: Program } & StepOptions)
  | { op: "each"; name: string; items: Program; concurrency: number; body: Program }
  | { op: "sleep"; name: string; ms: number }
  | ({ op: "sleepUntil"; name: string } & Time)
  | { op: "event"; name: string; timeoutMs?: number | undefined }
  | ({ op: "invoke"; program: string } & ChildOptions & Declaration)
  | ({ op: "submit"; program: string } & ChildOptions)
  // Its value is "completed/total", or else the status of each child.
  | { op: "children"; descendants?: true; listsStatuses?: true }
  | { op: "patched"; name: string }
  | { op: "now" }
  // `if (left > 0) await ctx.sleep(name, left)`, where `left` is the time from `clock` until then.
  | ({ op: "sleepIfAhead"; name: string; clock: Program } & Time)
  // The outside world. A call sends the key of the enclosing step, if there is one.
  | { op: "call"; action: string; omitsKey?: true }
  | { op: "read"; name: string; except?: string | undefined }
  | { op: "clock" }
  | { op: "timer"; ms: number }
  // The host language.
  | { op: "value"; value: Json }
  | { op: "unstorable" }
  | { op: "let"; name: string; value: Program }
  | { op: "if"; value: Program; equals: Json; yes: Program; no: Program }
  | { op: "for"; items: Program; body: Program; isParallel?: true }
  | { op: "until"; equals: Json; body: Program }
  | { op: "try"; body: Program; catch?: Program; finally?: Program }
  | { op: "throw"; message: string; isFinal: boolean }
  // Throws the last caught error, if there is one.
  | { op: "rethrow"; isWrapped?: true }
  | { op: "all"; branches: readonly Program[] }
  | { op: "race"; branches: readonly Program[] }
  // Keeps a promise or an asyncio task, and awaits it.
  | { op: "start"; name: string; body: Program }
  | { op: "join"; name: string }
  | { op: "taskGroup"; branches: readonly Program[] }
  // `asyncio.wait_for`. Its value is null after the timeout.
  | { op: "waitFor"; ms: number; body: Program };

export const DAY_MS = 86_400_000;
/** A backoff of over a second suspends the task. */
export const SUSPENDING_MS = 1_100;

/** Asks the provider for an effect. Its value is the receipt, such as "charge@1" for the first charge. */
export const call = (action: string): Instruction => ({ op: "call", action });
export const UNDO = call("undo {result}");

/** @param does an action of the provider, which is the step's name by default, or any program */
export function step(
  name: string,
  { does = name, ...options }: StepOptions & { readonly does?: string | Program } = {},
): Instruction {
  return typeof does === "string"
    ? { op: "step", name, argument: does, body: call(does), ...options }
    : { op: "step", name, argument: "", body: does, ...options };
}

type StepShorthand = typeof step;
export const undoable: StepShorthand = (name, options) => step(name, { undo: UNDO, ...options });
export const harmless: StepShorthand = (name, options) => step(name, { undo: "none", ...options });
export const final: StepShorthand = (name, options) => step(name, { final: true, ...options });

export const value = (json: Json): Instruction => ({ op: "value", value: json });
export const list = (...items: Json[]): Instruction => value(items);
export const set = (name: string, to: Program): Instruction => ({ op: "let", name, value: to });

/** Reads one of the case's `world`. @param except omits the rows for which this action has taken effect */
export const read = (name: string, except?: string): Instruction => ({ op: "read", name, except });
/** An await of something other than `ctx`. */
export const IO = read("nothing");
export const CLOCK: Instruction = { op: "clock" };
export const NOW: Instruction = { op: "now" };

export const sleep = (name: string, ms: number): Instruction => ({ op: "sleep", name, ms });
/** Its value is null after a timeout. */
export function event(name: string, timeoutMs?: number): Instruction {
  return { op: "event", name, timeoutMs };
}
export const patched = (name: string): Instruction => ({ op: "patched", name });

export function invoke(program: string, options: ChildOptions & Declaration = {}): Instruction {
  return { op: "invoke", program, ...options };
}
export function submit(program: string, options: ChildOptions = {}): Instruction {
  return { op: "submit", program, ...options };
}
/** Every release has the program `mail`, whose only step has the action "mail {item}". */
export function mail(item: string, options: Pick<ChildOptions, "key"> = {}): Instruction {
  return submit("mail", { item, ...options });
}
export const CHILDREN: Instruction = { op: "children" };

export function each(name: string, items: Program, body: Program, concurrency = 1): Instruction {
  return { op: "each", name, items, body, concurrency };
}
export const loop = (items: Program, body: Program): Instruction => ({ op: "for", items, body });
export function parallel(items: Program, body: Program): Instruction {
  return { op: "for", items, body, isParallel: true };
}
export const until = (equals: Json, body: Program): Instruction => ({ op: "until", equals, body });
export function when(test: Program, equals: Json, yes: Program, no: Program = []): Instruction {
  return { op: "if", value: test, equals, yes, no };
}
export const all = (...branches: Program[]): Instruction => ({ op: "all", branches });
export const race = (...branches: Program[]): Instruction => ({ op: "race", branches });

export function attempt(body: Program, onError: Program): Instruction {
  return { op: "try", body, catch: onError };
}
export const RETHROW: Instruction = { op: "rethrow" };
/** Throws a `NonRetryableError`. */
export const die = (message: string): Instruction => ({ op: "throw", message, isFinal: true });
/** Fails the task's first attempt with an error outside steps. */
export const FAIL_ONCE = when(value("{attempt}"), 1, {
  op: "throw",
  message: "connection lost",
  isFinal: false,
});
export const failOnceAt = (item: string): Instruction => when(value("{item}"), item, FAIL_ONCE);
