// Numbers the first steps of branches apart from their later steps of the same name.
//
// A limiter that tasks share starts branches at other moments in each run, so the two kinds interleave differently,
// although each keeps its order. The stack shows the kind, because the limiter calls only the first step.
// If the limiter's code is not recognized, the stack can still show that there are two kinds, and the name is *mixed*.
import { shortDigest } from "../mesh-requests.js";
import { nameIn } from "../replay/calls.js";
import { readStack } from "../steps/timer-hook.js";
import { HAS_ID } from "./branches.js";
import type { CauseEntry, CauseRecord } from "./cause-record.js";
import type { OutcomeOrder } from "./outcome-order.js";

const STACK_DEPTH = 30;
const RUNTIME_MODULE = /^(?:node|ext|bun|internal):/;
const RUNTIME_FUNCTION = /^(?:Promise|processTicksAndRejections|runMicrotasks)$/;
/** What Bun reports for a built-in function. */
const NO_FILE = /^(?:\[unknown\]|native)$/;
const PACKAGE = /[\\/]node_modules[\\/]/;
const OWN_PACKAGE = /[\\/]node_modules[\\/]@?taskmesh/;

/** The code that has started a branch in a microtask. It identifies a limiter that is bundled or hand-written. */
const starters = new Set<string>();

type Origin = CauseEntry["origin"];

/** A numbered name, and the ID of its call. */
export interface Numbered {
  readonly name: string;
  readonly id: string;
}

export class CallOrigins {
  readonly #record: CauseRecord;
  readonly #order: OutcomeOrder;
  readonly #isStarting: () => boolean;
  /** By name: whether a limiter made its first call. */
  readonly #isLimited = new Map<string, boolean>();
  /** By name: the numbers that are kept for calls of the other kind. */
  readonly #reserved = new Map<string, Numbered[]>();
  readonly #origins = new Map<string, Origin>();
  /** By name: the shallowest stack of any call, and that of a call that had waited for another task. */
  readonly #depths = new Map<string, { any: number; queued: number }>();

  /** @param isStarting whether a combinator's members are starting, without having waited for another task */
  constructor(record: CauseRecord, order: OutcomeOrder, isStarting: () => boolean) {
    this.#isStarting = isStarting;
    this.#record = record;
    this.#order = order;
  }

  of(id: string): Origin {
    return this.#origins.get(id);
  }

  onJoin(): void {
    this.#reserved.clear();
    this.#origins.clear();
    this.#depths.clear();
  }

  /** Call it synchronously, when the handler starts a step. */
  take(name: string, next: () => Numbered): string {
    const origin = this.#originOf(name);
    if (origin === undefined) return next().name;
    const reserved = this.#reserved.get(name) ?? [];
    this.#reserved.set(name, reserved);
    for (let index = 0; ; index += 1) {
      const candidate = (reserved[index] ??= next());
      if (!this.#fits(candidate.id, origin)) continue;
      reserved.splice(index, 1);
      this.#origins.set(candidate.id, origin);
      return candidate.name;
    }
  }

  /** A call with a shallower stack than a queued one has bypassed the limiter. Call it synchronously. */
  checkMixed(label: string, isQueued: boolean): void {
    if (HAS_ID.test(label) || this.#isLimited.get(nameIn(label)) !== false) return;
    const depths = this.#depths.get(label) ?? { any: Infinity, queued: Infinity };
    this.#depths.set(label, depths);
    const isMixed = readStack(undefined, STACK_DEPTH, (stack) => {
      const { length } = framesOf(stack);
      depths.any = Math.min(depths.any, length);
      if (isQueued) depths.queued = Math.min(depths.queued, length);
      return depths.any < depths.queued && depths.queued < Infinity;
    });
    if (isMixed && !this.isMixed(label)) this.#record.update(shortDigest(label), { mixed: true });
  }

  isMixed(label: string): boolean {
    return this.#record.get(shortDigest(label)).mixed === true;
  }

  #originOf(name: string): Origin {
    if (HAS_ID.test(name) || this.#isLimited.get(name) === false) return undefined;
    const isLimiter = readStack(undefined, STACK_DEPTH, (sites) =>
      isCalledByLimiter(sites, this.#isStarting()),
    );
    if (!this.#isLimited.has(name)) this.#isLimited.set(name, isLimiter);
    if (this.#isLimited.get(name) !== true) return undefined;
    return isLimiter ? "limiter" : "branch";
  }

  /** A call that is due keeps its number in any case, because a deploy may have moved the limiter. */
  #fits(id: string, origin: Origin): boolean {
    const { origin: recorded = origin, after = "" } = this.#record.get(id);
    if (recorded === origin) return true;
    return recorded === "branch" ? this.#order.hasDelivered(after) : this.#order.last === after;
  }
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
