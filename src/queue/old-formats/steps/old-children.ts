// Decides what a replay may do with the children of an earlier release. They have no origin, so it finds them by their IDs
// or data.
import { createHash } from "node:crypto";
import { ULID_DIGITS } from "../../../contract/input/identifiers.js";
import { END, type History, jsonOf, split } from "./history.js";
import { childIdOf } from "./step-names.js";

/** Changed data shows in the first children of a plain handler too. */
const MAX_POSITIONS = 1_000;
const CHANGED_DATA = "after a retry, it has submitted a child with the same key and other data";

/** The value of a `submitted:` marker, from TypeScript or Python. */
type Submitted =
  | {
      readonly steps?: string[];
      readonly entries: { slot: string; id?: string; group?: string; variant?: string }[];
    }
  | [
      origin: [type: string, step: string | null, hasKey: boolean],
      [identity: string, id: string, isConfirmed: boolean][],
    ];

interface Submission {
  readonly isKeyed: boolean;
  /** The innermost step around it. */
  readonly step: string | undefined;
  readonly firstAt: number;
  readonly lastAt: number;
}

export class OldChildren {
  /** The children that others have replaced after a rollback. */
  readonly replaced = new Set<string>();
  readonly #history: History;
  readonly #taskId: string;
  readonly #submissions = new Map<string, Submission>();
  readonly #positionalIds = new Map<string, ReadonlySet<string>>();

  constructor(history: History, taskId: string) {
    this.#history = history;
    this.#taskId = taskId;
  }

  read(): void {
    this.#readSubmissions();
    this.#findReplaced();
  }

  /** No run submits the children of a finished step again. */
  isClaimable(id: string): boolean {
    const step = this.#submissions.get(id)?.step;
    return !this.replaced.has(id) && (step === undefined || !this.#history.result(step));
  }

  /** Whether the child has no key, and was submitted outside steps. */
  isRequired({ id, type }: { readonly id: string; readonly type: string }): boolean {
    const submission = this.#submissions.get(id);
    if (submission !== undefined) return !submission.isKeyed && submission.step === undefined;
    // A plain handler has no record of its children. TypeScript has numbered them, and Python has used their data.
    const ids =
      this.#positionalIds.get(type) ??
      new Set(Array.from({ length: MAX_POSITIONS }, (_, at) => this.#idOf(type, `#${at + 1}`)));
    this.#positionalIds.set(type, ids);
    return ids.has(id);
  }

  #idOf(type: string, identity: string): string {
    const digest = createHash("sha256")
      .update(JSON.stringify([this.#taskId, type, identity]))
      .digest();
    return (
      this.#taskId.slice(0, 10) +
      Array.from(digest.subarray(0, 16), (byte) => ULID_DIGITS[byte % 32]).join("")
    );
  }

  #readSubmissions(): void {
    const history = this.#history;
    const unkeyedSlots = new Set<string>();
    for (const marker of history.ofType("submitted")) {
      const value = jsonOf(marker) as Submitted;
      const add = (id: string, isKeyed: boolean, step: string | undefined): void => {
        const firstAt = this.#submissions.get(id)?.firstAt ?? marker.position;
        this.#submissions.set(id, { isKeyed, step, firstAt, lastAt: marker.position });
      };
      if (Array.isArray(value)) {
        const [[, step, hasKey], entries] = value;
        for (const [identity, id, isConfirmed] of entries) {
          if (id !== "" && !isConfirmed) history.reject(CHANGED_DATA);
          add(id || identity, hasKey, step ?? undefined);
        }
      } else {
        for (const { slot, id, group, variant } of value.entries) {
          if (variant !== undefined) history.reject(CHANGED_DATA);
          if (group !== undefined) unkeyedSlots.add(slot);
          if (id !== undefined) add(id, !unkeyedSlots.has(slot), value.steps?.[0]);
        }
      }
    }
  }

  /** Only the handler's key links a replacement to the child with that key, so such a task cannot be converted. */
  #findReplaced(): void {
    const history = this.#history;
    const newestAt = this.#submissions
      .values()
      .reduce((max, { firstAt }) => Math.max(max, firstAt), -1);
    const cancelled = new Set<string>();
    for (const { subject, position } of [...history.ofType("undone"), ...history.ofType("ended")]) {
      const step = split(subject)[1];
      const isCancelled = step.startsWith("cancelled:");
      const id = isCancelled ? split(step)[1] : childIdOf(step);
      if (id === undefined) continue;
      const retryAt = history.nextOf(position, "rolled-back", "retried");
      const { isKeyed = true, lastAt = -1 } = this.#submissions.get(id) ?? {};
      const keepsError =
        history.marker(`handled:${subject}`) !== undefined &&
        history.nextOf(position, "rerun") === END;
      if (newestAt < retryAt || lastAt > retryAt || keepsError) continue;
      if (isKeyed)
        history.reject(
          `after a rollback, another child may have replaced child ${id}, which has a key`,
        );
      (isCancelled ? cancelled : this.replaced).add(id);
    }
    // A retry continues a cancelled child.
    for (const id of cancelled) this.replaced.delete(id);
  }
}
