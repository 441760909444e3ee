// Numbers the first steps of branches apart from their later steps of the same name.
//
// A limiter that tasks share starts branches at other moments in each run, so the two kinds interleave differently,
// although each keeps its order. Two stack traces can show the kind:
// - The asynchronous one names the member of `Promise.all` that awaits a step. It needs V8, and promises that have one
//   subscriber each. It exists only after the call has returned, so a strict replay delays the numbering.
// - The synchronous one shows whether a limiter has made the call.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { shortDigest } from "../mesh-requests.js";
import { labelFor } from "../replay/calls.js";
import { PACKAGE, readStack, RUNTIME_MODULE } from "../steps/timer-hook.js";
import { HAS_ID } from "./branches.js";
import type { CauseEntry, CauseRecord } from "./cause-record.js";
import type { OutcomeOrder } from "./outcome-order.js";

const STACK_DEPTH = 30;
/** Each async function that returns a promise needs a microtask to subscribe to it. */
const SUBSCRIPTION_TICKS = 4;
const RUNTIME_FUNCTION = /^(?:Promise|processTicksAndRejections|runMicrotasks)$/;
/** What Bun reports for a built-in function. */
const NO_FILE = /^(?:\[unknown\]|native)$/;
const OWN_PACKAGE = /[\\/]node_modules[\\/]@?taskmesh/;

/** The code that has started a branch in a microtask. It identifies a limiter that is bundled or hand-written. */
const starters = new Set<string>();

export type Origin = Pick<CauseEntry, "origin" | "repeats">;

export class CallOrigins {
  readonly #record: CauseRecord;
  readonly #order: OutcomeOrder;
  readonly #isStarting: () => boolean;
  /** By name: whether a limiter made its first call. */
  readonly #isLimited = new Map<string, boolean>();
  /** By name: the numbers that are kept for calls of the other kind. */
  readonly #reserved = new Map<string, string[]>();
  readonly #origins = new Map<string, Origin>();
  /** By name, if it starts branches: the members that have called it. */
  readonly #members = new Map<string, Set<number>>();

  /** @param isStarting whether a combinator's members are starting, without having waited for another task */
  constructor(record: CauseRecord, order: OutcomeOrder, isStarting: () => boolean) {
    this.#isStarting = isStarting;
    this.#record = record;
    this.#order = order;
  }

  of(id: string): Origin {
    return this.#origins.get(id) ?? {};
  }

  onJoin(): void {
    for (const state of [this.#reserved, this.#origins, this.#members]) state.clear();
  }

  /** Call it synchronously when the handler starts a step, and await a promise directly. */
  read(name: string): Origin | Promise<Origin> {
    const origin = this.#originOf(name);
    return this.#order.isStrict && this.#hasMembers(name)
      ? this.#readLater(name, origin)
      : { origin };
  }

  /** Call it for a step of parallel branches, in a function that its branch is awaiting. */
  record(name: string, id: string, isAtStart: boolean): void {
    const record = this.#record;
    if (!isAtStart && !this.#members.has(name)) return;
    const repeats = this.of(id).repeats ?? this.#repeats(name);
    if (repeats === undefined) return;
    if (!this.#hasMembers(name)) record.update(digestOf(name), { members: true });
    if (record.get(id).repeats === undefined) record.update(id, { repeats });
  }

  take(name: string, origin: Origin, next: () => string): string {
    const isKnown = !HAS_ID.test(name) && (origin.repeats ?? origin.origin) !== undefined;
    if (!isKnown) return this.#reserved.get(name)?.shift() ?? next();
    const reserved = this.#reserved.get(name) ?? [];
    this.#reserved.set(name, reserved);
    for (let index = 0; ; index += 1) {
      const candidate = (reserved[index] ??= next());
      if (!this.#fits(digestOf(candidate), origin)) continue;
      reserved.splice(index, 1);
      this.#origins.set(digestOf(candidate), origin);
      return candidate;
    }
  }

  #hasMembers(name: string): boolean {
    return !HAS_ID.test(name) && this.#record.get(digestOf(name)).members === true;
  }

  async #readLater(name: string, origin: Origin["origin"]): Promise<Origin> {
    for (let tick = 0; tick < SUBSCRIPTION_TICKS; tick += 1) await Promise.resolve();
    return { origin, repeats: this.#repeats(name) };
  }

  /** Whether the member that awaits the caller has called this name before. */
  #repeats(name: string): boolean | undefined {
    const member = readStack(undefined, STACK_DEPTH, memberIn);
    if (member === undefined) return undefined;
    const members = this.#members.get(name) ?? new Set();
    const repeats = members.has(member);
    this.#members.set(name, members.add(member));
    return repeats;
  }

  #originOf(name: string): Origin["origin"] {
    if (HAS_ID.test(name) || this.#isLimited.get(name) === false) return undefined;
    const isLimiter = readStack(undefined, STACK_DEPTH, (sites) =>
      isCalledByLimiter(sites, this.#isStarting()),
    );
    if (!this.#isLimited.has(name)) this.#isLimited.set(name, isLimiter === true);
    if (this.#isLimited.get(name) !== true) return undefined;
    return isLimiter ? "limiter" : "branch";
  }

  /** A call that is due keeps its number in any case, because a deploy may have moved the limiter. */
  #fits(id: string, origin: Origin): boolean {
    const recorded = this.#record.get(id);
    if (isSameKind(recorded, origin)) return true;
    const { after = "", repeats = recorded.origin === "branch" } = recorded;
    return repeats ? this.#order.hasDelivered(after) : this.#order.last === after;
  }
}

/** True unless the two calls are known to differ. */
export function isSameKind(a: Origin, b: Origin): boolean {
  if (a.repeats !== undefined && b.repeats !== undefined) return a.repeats === b.repeats;
  return a.origin === undefined || b.origin === undefined || a.origin === b.origin;
}

export function digestOf(name: string, kind: StepKind = StepKind.RUN): string {
  return shortDigest(labelFor({ kind, name }));
}

function memberIn(stack: readonly NodeJS.CallSite[]): number | undefined {
  return stack.flatMap((site) => site.getPromiseIndex() ?? [])[0];
}

function isCalledByLimiter(stack: readonly NodeJS.CallSite[], isStarting: boolean): boolean {
  const sites = framesOf(stack);
  const start = sites.findIndex((site) => !PACKAGE.test(fileOf(site)));
  if (start < 0) return false;
  // A built-in such as `map` has no file. The frames beyond it have created the branch.
  const outer = sites
    .slice(start)
    .map(fileOf)
    .find((file) => file === "" || PACKAGE.test(file));
  if (outer !== undefined) return outer !== "" && !OWN_PACKAGE.test(outer);
  const places = sites.map((site) =>
    [fileOf(site), site.getLineNumber(), site.getColumnNumber()].join(),
  );
  if (isStarting) starters.add(places.at(-1) ?? "");
  return places.some((place) => starters.has(place));
}

/** Omits the runtime's own frames, and those of functions that are only waiting. */
function framesOf(stack: readonly NodeJS.CallSite[]): NodeJS.CallSite[] {
  return stack.filter(
    (site) =>
      !site.isAsync() &&
      !RUNTIME_FUNCTION.test(site.getFunctionName() ?? "") &&
      !RUNTIME_MODULE.test(fileOf(site)),
  );
}

function fileOf(site: NodeJS.CallSite): string {
  return site.getFileName()?.replace(NO_FILE, "") ?? "";
}
