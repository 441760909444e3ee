// Reads the `record:` markers, in which Python has listed the order of concurrent calls by their digests. An entry is
// the outcome of a call or a timer. With a prefix, it is a start (+), the loser of a race (-) or a nested step (/).
// Format 4 has marked simultaneous outcomes (=).
import { END, type History, jsonOf, type Marker, split, unnumbered } from "./history.js";
import { pythonDigest, pythonRepr } from "./python-digest.js";
import { KIND } from "./records.js";

type Noun = "step" | "sleep" | "event";

export interface Listed {
  readonly key: string;
  readonly rank: number;
  readonly marker: Marker;
  /** Format 4 has also listed the end of each asyncio task. */
  readonly listsTasks: boolean;
}

export class PythonOrder {
  /** The events whose wait was overtaken by a timer or was repeated, without their numbers. */
  readonly overtaken = new Set<string>();
  readonly #history: History;
  readonly entries = new Map<string, Listed>();
  /** By key: the call, and how often the handler had made it. */
  readonly calls = new Map<string, { noun: Noun; name: string; count: number }>();
  /** By label: the rank of its last outcome, or END if it has only started. */
  readonly #ranks = new Map<string, number>();

  /** By key: how often a retry has started a timer again. */
  readonly restarts = new Map<string, number>();

  constructor(history: History) {
    this.#history = history;
    for (const marker of history.ofType("record")) {
      const value = jsonOf(marker) as Record<string, string[] | undefined>;
      const { entries = [], restarts = [] } = value;
      for (const key of value["void"] ?? []) this.entries.delete(key);
      for (const key of restarts) this.restarts.set(key, (this.restarts.get(key) ?? 0) + 1);
      entries.forEach((entry, index) => {
        const key = entry.replace(/^=/, "");
        const rank = marker.position + index / entries.length;
        this.entries.set(key, { key, rank, marker, listsTasks: "seconds" in value });
      });
    }
    if (this.entries.size === 0) return;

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
    return this.entries.size > 0 && this.entries.has(`/${pythonDigest(step)}`);
  }

  /** Whether there are nested steps, and a call has started that has stored nothing. It may enclose them. */
  get mayBeInsideStep(): boolean {
    const keys = [...this.entries.keys()];
    const isUnfinished = (key: string): boolean => {
      const { noun = "step", name = "" } = this.calls.get(key) ?? {};
      return noun === "step" && !this.entries.has(key) && !this.#history.result(name);
    };
    return keys.some(
      (key, at) => key[0] === "+" && keys[at - 1]?.[0] === "/" && isUnfinished(key.slice(1)),
    );
  }

  #identify(noun: Noun, name: string, minCount: number): void {
    for (let count = 1; ; count += 1) {
      const key = pythonDigest(`${count} ${noun} ${pythonRepr(name)}`);
      const rank = this.entries.get(key)?.rank ?? (this.entries.has(`+${key}`) ? END : undefined);
      if (rank === undefined && count >= minCount) return;
      if (rank === undefined) continue;
      this.calls.set(key, { noun, name, count });
      if (noun === "event" && count > 1) this.overtaken.add(unnumbered(name)[0]);
      this.#ranks.set(`${noun} ${name}`, rank);
    }
  }
}

function nounOf(kind: number): Noun {
  if (kind === KIND.RUN) return "step";
  return kind === KIND.SLEEP ? "sleep" : "event";
}
