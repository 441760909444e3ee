// Stores, for the calls of parallel branches, which outcome led to each and in which order their outcomes arrived.
// The `causes:` markers share the commit of the task's next write. Calls and names appear as digests.
import type { RunState } from "../replay/run-state.js";

/** Keeps a marker below the size limit of a step. */
const MAX_MARKER_ENTRIES = 2_000;
/** Leaves space for the markers that a replay needs. Later calls cannot be checked. */
const MAX_RECORDS = 25_000;
const MAX_ENTRIES = 40_000;

export interface CauseEntry {
  /** The call's name, without its number. */
  readonly name?: string;
  /** For a name with an ID: what the calls of all items have in common. */
  readonly kind?: string;
  /** The call whose outcome preceded it. "" is the start of the branches. */
  readonly after?: string;
  /** What made the call, if a limiter made the first one of its name. See call-origins.ts. */
  readonly origin?: "limiter" | "branch" | undefined;
  /** For a name that starts branches: whether its branch had called it before. */
  readonly repeats?: boolean | undefined;
  /** For a name: its calls record `repeats`. */
  readonly members?: true;
  /** It followed I/O or a native timer. */
  readonly io?: true;
  /** Another order of outcomes could have given its number to another branch. The value identifies its sequence. */
  readonly shared?: string;
  /** The outcome that arrived before its own. Null if its outcome has been discarded. */
  readonly previous?: string | null;
  /** It got its number in a run that had not repeated the recorded order, so repeating that order proves nothing. */
  readonly drifted?: boolean;
  /** That run had left the order, rather than not reached its end. */
  readonly inexact?: true;
  /** Its name was new, and it may have taken the place of a recorded call. */
  readonly added?: true;
  /** Its outcome has been an error. */
  readonly failed?: true;
  /** It reacted to an error that a retry has removed. No other branch gets its number. */
  readonly obsolete?: true;
  /** An operator has retried it, and its new outcome keeps the place of its error. */
  readonly retried?: true;
  /** How many such steps had succeeded when it got its number. */
  readonly follows?: number;
  /** For the last call before parallel branches: the start of their order. */
  readonly fork?: string;
}

export class CauseRecord {
  /** Whether the task may have shared names. Nothing is stored until then. */
  isActive: boolean;
  readonly #run: RunState;
  readonly #entries = new Map<string, CauseEntry>();
  /** The earlier attempts that placed each outcome, or that started branches, by `fork`. */
  readonly #fences = new Map<string, number>();
  readonly #successors = new Map<string, string>();
  readonly #effects = new Map<string, Set<string>>();
  readonly #names = new Set<string>();
  readonly #counts = new Map<string, number>();
  readonly #sharingSequences = new Set<string>();
  readonly #unwritten = new Map<string, CauseEntry>();

  constructor(run: RunState) {
    this.#run = run;
    for (const [, { value = "", fence }] of run.log.markers("causes:")) {
      for (const [id, entry] of JSON.parse(value) as [string, CauseEntry][]) {
        this.#merge(id, entry);
        if (entry.fork !== undefined) this.#fences.set(entry.fork, fence);
        if (entry.previous && !this.#fences.has(id)) this.#fences.set(id, fence);
      }
    }
    this.isActive = this.#entries.size > 0;
  }

  get hasRepeats(): boolean {
    return [...this.#counts.values()].some((count) => count > 1);
  }

  get isFull(): boolean {
    return this.#run.log.count > MAX_RECORDS || this.#entries.size > MAX_ENTRIES;
  }

  get(id: string): CauseEntry {
    return this.#entries.get(id) ?? {};
  }

  /** The earlier attempt that first continued from this outcome, or from this start of branches. */
  fenceOf(id: string | undefined): number | undefined {
    return this.#fences.get(id ?? "");
  }

  /** The outcome that arrived next. */
  successorOf(id: string): string | undefined {
    const next = this.#successors.get(id);
    return next !== undefined && this.get(next).previous === id ? next : undefined;
  }

  hasName(name: string): boolean {
    return this.#names.has(name);
  }

  /** @param sequence default: any */
  hasSharedNames(sequence?: string): boolean {
    return sequence === undefined
      ? this.#sharingSequences.size > 0
      : this.#sharingSequences.has(sequence);
  }

  /** The calls that an outcome has led to. */
  effectsOf(id: string): string[] {
    return [...(this.#effects.get(id) ?? [])].filter((one) => this.get(one).after === id);
  }

  /** How many calls have this name. */
  countOf(name: string): number {
    return this.#counts.get(name) ?? 0;
  }

  update(id: string, entry: CauseEntry): void {
    if (this.isFull) return;
    this.#merge(id, entry);
    this.#unwritten.set(id, { ...this.#unwritten.get(id), ...entry });
  }

  /** Removes an outcome from the recorded order. */
  discardOutcome(id: string): void {
    const [{ previous = null }, next] = [this.get(id), this.successorOf(id)];
    this.update(id, { previous: null });
    if (next !== undefined) this.update(next, { previous });
  }

  write(): void {
    if (!this.isActive) return;
    const entries = [...this.#unwritten];
    this.#unwritten.clear();
    while (entries.length > 0) {
      const value = JSON.stringify(entries.splice(0, MAX_MARKER_ENTRIES));
      // The write that follows reports any failure, and steps that start meanwhile need not wait.
      this.#run.log.appendNumbered("causes:", value).catch(() => undefined);
    }
  }

  #merge(id: string, entry: CauseEntry): void {
    const { name, after, shared, previous } = entry;
    if (after) this.#effects.set(after, (this.#effects.get(after) ?? new Set<string>()).add(id));
    if (name && !this.get(id).name) this.#counts.set(name, this.countOf(name) + 1);
    this.#entries.set(id, { ...this.get(id), ...entry });
    if (name !== undefined && entry.added !== true) this.#names.add(name);
    if (shared !== undefined) this.#sharingSequences.add(shared);
    if (previous === null) this.#fences.delete(id);
    if (typeof previous === "string") this.#successors.set(previous, id);
  }
}
