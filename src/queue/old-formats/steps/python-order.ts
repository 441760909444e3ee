// Reads the `record:` markers, in which Python has listed the order of concurrent calls by their digests. An entry is
// the outcome of a call or a timer. With a prefix, it is a start (+), the loser of a race (-) or a nested step (/).
// Format 4 has marked simultaneous outcomes (=).
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import { END, type History, jsonOf, type Marker, numbered, split, unnumbered } from "./history.js";
import { pythonDigest, pythonRepr } from "./python-digest.js";
import { KIND } from "./records.js";

type Noun = "step" | "sleep" | "event";

interface Listed {
  readonly rank: number;
  readonly marker: Marker;
  /** Format 4 has also listed the end of each asyncio task. */
  readonly listsTasks: boolean;
}

export class PythonOrder {
  /** The events whose wait was overtaken by a timer or was repeated, without their numbers. */
  readonly overtaken = new Set<string>();
  readonly #history: History;
  readonly #entries = new Map<string, Listed>();
  /** By key: the call, and how often the handler had made it. */
  readonly #calls = new Map<string, { noun: Noun; name: string; count: number }>();
  /** By label: the rank of its last outcome, or END if it has only started. */
  readonly #ranks = new Map<string, number>();

  readonly #restarts = new Map<string, number>();

  constructor(history: History) {
    this.#history = history;
    for (const marker of history.ofType("record")) {
      const value = jsonOf<Record<string, string[] | undefined>>(marker);
      const { entries = [], restarts = [] } = value;
      for (const key of value["void"] ?? []) this.#entries.delete(key);
      for (const key of restarts) this.#restarts.set(key, (this.#restarts.get(key) ?? 0) + 1);
      entries.forEach((key, index) => {
        const rank = marker.position + index / entries.length;
        this.#entries.set(key.replace(/^=/, ""), { rank, marker, listsTasks: "seconds" in value });
      });
    }
    if (this.#entries.size === 0) return;

    const tries = new Map<string, number>();
    for (const { subject } of history.ofType("failed")) {
      const [count, name] = split(subject);
      tries.set(name, Number(count));
    }
    for (const [name, count] of tries) this.#identify("step", name, count + 1);
    for (const { kind, name } of history.rows)
      if (!tries.has(name) || kind !== KIND.RUN) this.#identify(nounOf(kind), name, 1);
  }

  rankOf(kind: number, name: string): number | undefined {
    return this.#ranks.get(`${nounOf(kind)} ${name}`);
  }

  isNested(step: string): boolean {
    return this.#entries.size > 0 && this.#entries.has(`/${pythonDigest(step)}`);
  }

  /** Whether there are nested steps, and a call has started that has stored nothing. It may enclose them. */
  get mayBeInsideStep(): boolean {
    const keys = [...this.#entries.keys()];
    const isUnfinished = (key: string): boolean => {
      const { noun = "step", name = "" } = this.#calls.get(key) ?? {};
      return noun === "step" && !this.#entries.has(key) && !this.#history.result(name);
    };
    return keys.some(
      (key, at) => key[0] === "+" && keys[at - 1]?.[0] === "/" && isUnfinished(key.slice(1)),
    );
  }

  /**
   * A timer's key is a digest of its place in the source, whereas a journal names it after the call that began with
   * it. That is the last call that started, unless the timer may be older or is one of several.
   */
  convertTimers(): void {
    const history = this.#history;
    const sleeps = new Map<string, Marker>();
    for (const marker of history.ofType("timer")) {
      const [key, restarts] = split(marker.subject);
      const isCurrent = Number(restarts) === (this.#restarts.get(key) ?? 0);
      if (isCurrent && !this.#entries.has(`-${key}`)) sleeps.set(key, marker);
    }
    const stored = Array.from(sleeps, ([key, marker]) => ({
      key,
      rank: marker.position,
      marker,
      listsTasks: false,
    }));
    const listed = Array.from(this.#entries, ([key, entry]) => ({ key, ...entry }));
    const items = [...stored, ...listed]
      .filter(({ key, marker }) => key[0] !== "/" && history.isCurrent(marker))
      .sort((a, b) => a.rank - b.rank);
    const [names, repeats] = [new Map<string, string | undefined>(), new Map<string, number>()];
    const open = new Set<string>();
    let latest: string | undefined;
    items.forEach(({ key, rank, marker, listsTasks }, at) => {
      const previous = items[at - 1]?.marker === marker ? items[at - 1]?.key : undefined;
      open.delete(key);
      if (key[0] === "+") {
        // Format 4 has also listed the starts of submissions, but not their outcomes.
        if (!listsTasks || marker.value?.includes(`"${key.slice(1)}"`)) open.add(key.slice(1));
        latest = this.#nameInJournal(key.slice(1), repeats);
        // Without a timer or a parallel call, the previous outcome would not be listed.
        if (previous !== undefined && this.#isCall(previous)) latest = undefined;
      }
      if (/^[+-]/.test(key) || this.#isCall(key)) return;
      // A timer has a key for each call that it limits. Without an open call, it has decided nothing.
      const isAlias =
        previous !== undefined &&
        !/^[+-]/.test(previous) &&
        (listsTasks || !this.#isCall(previous));
      if ((isAlias || open.size === 0) && !sleeps.has(key)) return;
      const name = names.get(key) ?? latest;
      if (!names.has(key)) latest = undefined;
      if (name === undefined)
        history.reject("its record does not show which call an asyncio timer limits");
      else this.#addTimer(name, rank, marker);
      names.set(key, name);
    });
  }

  #addTimer(name: string, rank: number, marker: Marker): void {
    const call = { kind: CallKind.TIMER, name };
    if (marker.type === "timer") {
      this.#history.add(rank, marker, {
        ...call,
        type: FactType.STARTED,
        delayMs: marker.durationMs,
      });
    } else {
      this.#history.add(rank, marker, { ...call, type: FactType.COMPLETED });
      this.overtaken.add(unnumbered(name)[0]);
    }
  }

  #isCall(key: string): boolean {
    return this.#calls.has(key) || this.#entries.has(`+${key}`);
  }

  /** A wait that follows a cancelled one has kept its name. A journal numbers it, and so all later ones. */
  #nameInJournal(key: string, repeats: Map<string, number>): string | undefined {
    const call = this.#calls.get(key);
    if (call?.noun !== "event") return call?.count === 1 ? call.name : undefined;
    const [given, number] = unnumbered(call.name);
    const shift = (repeats.get(given) ?? 0) + Number(call.count > 1);
    repeats.set(given, shift);
    return numbered(given, number + shift);
  }

  #identify(noun: Noun, name: string, minCount: number): void {
    for (let count = 1; ; count += 1) {
      const key = pythonDigest(`${count} ${noun} ${pythonRepr(name)}`);
      const rank = this.#entries.get(key)?.rank ?? (this.#entries.has(`+${key}`) ? END : undefined);
      if (rank === undefined && count >= minCount) return;
      if (rank === undefined) continue;
      this.#calls.set(key, { noun, name, count });
      if (noun === "event" && count > 1) this.overtaken.add(unnumbered(name)[0]);
      this.#ranks.set(`${noun} ${name}`, rank);
    }
  }
}

function nounOf(kind: number): Noun {
  if (kind === KIND.RUN) return "step";
  return kind === KIND.SLEEP ? "sleep" : "event";
}
