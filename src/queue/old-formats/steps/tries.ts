// Converts the results and failed tries of steps, invocations and undos. The markers of a try share "<number>:<step>".
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import {
  END,
  type History,
  jsonOf,
  justBefore,
  type Marker,
  numbered,
  type Row,
  split,
  unnumbered,
} from "./history.js";
import { pythonDigest, pythonRepr } from "./python-digest.js";
import type { PythonOrder } from "./python-order.js";
import type { StepNames } from "./step-names.js";
import { KIND } from "./records.js";

/** Whether the step's next try has followed, the handler has received the error, or a retry has discarded it. */
type Fate = "repeated" | "unseen" | "seen" | "discarded";

/** The fields of a stored error that the conversion reads. Only Python has stored the last three. */
interface StoredError {
  readonly name?: string;
  readonly unstored?: string;
  /** The digests of the calls with which the handler has continued. */
  readonly next?: string;
  readonly later?: readonly string[];
}

export class Tries {
  readonly #history: History;
  readonly #order: PythonOrder;
  readonly #names: StepNames;
  readonly #amendments = new Map<string, StoredError>();

  constructor(history: History, order: PythonOrder, names: StepNames) {
    this.#history = history;
    this.#order = order;
    this.#names = names;
    for (const fields of history
      .ofType("amended")
      .map((one) => jsonOf(one) as StoredError & { id: string }))
      this.#amendments.set(fields.id, { ...this.#amendments.get(fields.id), ...fields });
  }

  convert(): void {
    const history = this.#history;
    const steps = new Map<string, Marker[]>();
    for (const marker of history.ofType("failed")) {
      const step = this.#names.unmarked(split(marker.subject)[1]);
      if (steps.get(step)?.push(marker) === undefined) steps.set(step, [marker]);
    }
    const fates = new Map(Array.from(steps, ([step, tries]) => [step, this.#fatesOf(step, tries)]));
    for (const { kind, name } of history.calls)
      if (kind === KIND.RUN && !steps.has(name)) steps.set(name, []);
    for (const [step, tries] of steps) this.#convertStep(step, tries, fates.get(step) ?? []);
  }

  #convertStep(step: string, tries: readonly Marker[], fates: readonly Fate[]): void {
    const history = this.#history;
    const result = history.result(step);
    let call = this.#names.callOf(step);
    let callCount = 1;
    tries.forEach((marker, at) => {
      const [fate, next] = [fates[at], tries[at + 1] ?? result];
      // A journal resets the count of tries only when it reopens a failure.
      const isReset =
        fate === "discarded" &&
        fates[at + 1] !== "discarded" &&
        (next === undefined || next !== result);
      const isFinal =
        fate === "seen" || fate === "unseen" || (isReset && !this.#isCutShort(marker));
      const backoff =
        fate === "repeated" ? history.marker(`backoff:${marker.subject}`, KIND.SLEEP) : undefined;
      const rank = isFinal && next === undefined ? this.#rankOf(step, marker) : marker.position;
      history.addOutcome(
        rank,
        marker,
        {
          ...call,
          type: isFinal ? FactType.FAILED : FactType.TRY_FAILED,
          durationMs: marker.durationMs ?? 0,
          wakeAtMs: backoff && backoff.atMs + (backoff.durationMs ?? 0),
          isUncertain: this.#mayHaveEffect(marker),
        },
        call.kind === CallKind.INVOKE ? childFailureOf(marker, step) : marker.value,
      );
      if (fate === "seen") history.add(rank, marker, { ...call, type: FactType.SEEN });
      if (isReset) history.retryBefore(next?.position ?? END + 2, marker);
      // A plain handler has called a failed step again under the same name.
      if (fate === "seen" && !history.isWorkflow)
        call = { ...call, name: numbered(step, (callCount += 1)) };
    });
    if (result === undefined) return;
    const fields = { ...call, type: FactType.COMPLETED, durationMs: result.durationMs ?? 0 };
    history.addOutcome(this.#rankOf(step, result), result, fields, result.value);
  }

  /** An outcome stays before the next rollback or retry, which depends on it. */
  #rankOf(step: string, { position }: Row): number {
    const rank = this.#order.rankOf(KIND.RUN, step);
    if (rank === undefined || rank < position) return position;
    return Math.min(
      rank,
      justBefore(this.#history.nextOf(position, "rollback", "undone", "rolled-back", "retried")),
    );
  }

  #fatesOf(step: string, tries: readonly Marker[]): Fate[] {
    if (!this.#history.isWorkflow) return this.#plainFatesOf(step, tries);
    const fates = tries.map((marker, at) => this.#workflowFateOf(step, marker, tries[at + 1]));
    return fates.fill("discarded", 0, fates.lastIndexOf("discarded") + 1);
  }

  #workflowFateOf(step: string, { subject, position }: Marker, nextTry: Row | undefined): Fate {
    const history = this.#history;
    const [final, handled, ended] = ["final", "handled", "ended"].map((type) =>
      history.marker(`${type}:${subject}`),
    );
    if (handled === undefined) return ended ? "discarded" : final ? "unseen" : "repeated";
    // TypeScript has also discarded an error after a rollback if only other branches had followed it.
    const retries = ended?.value === "true" ? ["rerun", "rolled-back"] : ["rerun"];
    const retryAt = ended === undefined ? END : history.nextOf(ended.position, ...retries);
    if (retryAt === END) return "seen";
    const reactions = history.calls.filter(
      (row) => position < row.position && row.position < retryAt,
    );
    for (const { name } of reactions) this.#names.detours.add(name);
    const isRenumbered =
      reactions.some(({ name }) => unnumbered(name)[1] > 1 || history.result(numbered(name, 2))) ||
      history.calls.some(({ name }) => unnumbered(name)[0].endsWith(`@${unnumbered(step)[0]}`));
    if (isRenumbered || (nextTry ?? history.result(step)) === undefined)
      history.reject(
        `a retry has discarded the error of step "${step}", which later calls had followed`,
      );
    return "discarded";
  }

  /** A plain handler has received every error that its step's own policy did not repeat. */
  #plainFatesOf(step: string, tries: readonly Marker[]): Fate[] {
    const history = this.#history;
    const ownCall = pythonDigest(`step ${pythonRepr(step)}`);
    const hasBackoff = ({ subject }: Marker): boolean =>
      history.marker(`backoff:${subject}`, KIND.SLEEP) !== undefined;
    const fates = tries.map((marker): Fate => {
      const { subject } = marker;
      if (history.marker(`rethrown:${subject}`)) return "discarded";
      const { next = "", later = [] } = {
        ...this.#errorOf(marker),
        ...this.#amendments.get(subject),
      };
      if (
        later.length > 0 ||
        (history.marker(`unclear:${subject}`) && !history.marker(`caught:${subject}`))
      )
        history.reject(
          `its record does not show whether the handler caught the error of step "${step}"`,
        );
      return hasBackoff(marker) || next.startsWith(ownCall) ? "repeated" : "seen";
    });
    // Python has not stored a short backoff, so such tries look like those of a loop in the handler.
    if (fates.includes("repeated") && fates.includes("seen") && !tries.some(hasBackoff))
      history.reject(`its record does not show how often the handler called step "${step}"`);
    return fates;
  }

  /** Whether the death that started the active rollback has ended the step's tries. */
  #isCutShort({ subject, position }: Marker): boolean {
    const history = this.#history;
    const isCurrent =
      position > history.lastOf("rolled-back") && position < history.lastOf("rollback");
    return isCurrent && history.isRollingBack && history.marker(`final:${subject}`) === undefined;
  }

  #mayHaveEffect(marker: Marker): boolean {
    const { name, unstored } = this.#errorOf(marker);
    const isUnstored =
      this.#history.marker(`unstored:${marker.fence}:0:${split(marker.subject)[1]}`) !== undefined;
    return name === "StepTimeoutError" || unstored !== undefined || isUnstored;
  }

  /** TypeScript has stored a thrown string as such. */
  #errorOf(marker: Marker): StoredError {
    const error = jsonOf(marker) as StoredError | string | null;
    return typeof error === "string" ? {} : (error ?? {});
  }
}

/** Turns either SDK's ChildFailedError into the value of a ReadyOutcome. */
function childFailureOf(marker: Marker, step: string): string {
  const [, type, id] = /^child:(.+):([^:#]+)/s.exec(step) ?? [];
  const { errorName, message = "" } = jsonOf(marker) as { errorName?: string; message?: string };
  const [, status = "dead", text] = / is (dead|cancelled|gone)(?:: (.*))?$/s.exec(message) ?? [];
  const [name, rest] = errorName === undefined ? split(text ?? "") : [errorName, ` ${text}`];
  return JSON.stringify({
    id,
    type,
    status,
    error: text === undefined ? null : { name, message: rest.slice(1) },
  });
}
