// Numbers the chunks of `ctx.stream`, drops those that only repeat an earlier run, and marks those that replace others.
import { encodeChunk, GAP_CHUNK, SHARED_STEP } from "../../contract/stream-chunk.js";
import type { PlacedAttempt } from "./executor/handler-place.js";
import type { HandlerRun } from "./handler-run.js";
import { SplitCharacters } from "./split-characters.js";
import type { Scope } from "./workflow/scope.js";
import type { StepTry } from "./workflow/step-try.js";

interface Chunk {
  readonly json: string;
  readonly step: string;
  /** Undefined outside steps. */
  readonly stepTry: StepTry | undefined;
  /** It precedes the first call of a resumed task, so it is replayed if the task has a journal. */
  readonly isEarly: boolean;
}

const GAP: Chunk = { json: GAP_CHUNK, step: "", stepTry: undefined, isEarly: false };

export class LiveOutput {
  /** Set while chunks are held back. The attempt must not be reported before it resolves. */
  holding: Promise<void> | undefined;
  readonly #attempt: PlacedAttempt;
  readonly #run: HandlerRun;
  readonly #held: Chunk[] = [];
  /** The try that last wrote under each name. */
  readonly #writers = new Map<string, StepTry | undefined>();
  readonly #characters = new SplitCharacters();
  #hasJournal: boolean | undefined;
  #count = 0;

  constructor(attempt: PlacedAttempt, run: HandlerRun) {
    this.#attempt = attempt;
    this.#run = run;
  }

  write(json: string): void {
    const workflow = this.#run.usedWorkflow;
    if (workflow?.isReplaying === true) return;
    const scope = workflow?.scope;
    if (workflow !== undefined) workflow.tries.onMixedRetry ??= () => this.#add(GAP);
    const owner = workflow?.tries.ownerOf(scope?.step) ?? { kind: "known", stepTry: undefined };
    if (owner.kind === "dropped") {
      if (owner.isMissed) this.#add(GAP);
      return;
    }
    const isEarly = this.#attempt.assignment.resumed === true && !workflow?.ledger.response;
    if (isEarly && this.#hasJournal === undefined) this.holding ??= this.#readJournal();
    if (owner.kind === "shared")
      this.#add({ json, step: SHARED_STEP, stepTry: undefined, isEarly });
    else
      this.#add({
        json,
        step: owner.stepTry?.step.name ?? placeOf(scope),
        stepTry: owner.stepTry,
        isEarly,
      });
  }

  #add(chunk: Chunk): void {
    if (this.holding === undefined) this.#send(chunk);
    else this.#held.push(chunk);
  }

  /** It does not use the workflow's read, whose failure would fail the task. */
  async #readJournal(): Promise<void> {
    const read = await this.#run.mesh.sync(false).catch(() => undefined);
    // Once the workflow has read the journal, this run may have added to it.
    const ledger = this.#run.usedWorkflow?.ledger;
    this.#hasJournal = ((ledger?.response ? ledger : read)?.calls.length ?? 0) > 0;
    this.holding = undefined;
    for (const chunk of this.#held.splice(0)) this.#send(chunk);
  }

  #send(chunk: Chunk): void {
    if (chunk.isEarly && this.#hasJournal === true) return;
    this.#attempt.listener.chunk(this.#count, chunk === GAP ? GAP_CHUNK : this.#encode(chunk));
    this.#count += 1;
  }

  #encode({ json, step, stepTry }: Chunk): string {
    const isResumed = this.#attempt.assignment.resumed === true && step !== SHARED_STEP;
    const restarted = this.#writers.has(step) ? this.#writers.get(step) !== stepTry : isResumed;
    this.#writers.set(step, stepTry);
    return encodeChunk({ json: this.#characters.join(json, step), step, restarted });
  }
}

/** Names the code outside steps that runs again as a whole: what follows a call. */
function placeOf(scope: Scope | undefined): string {
  if (scope?.step !== undefined) return placeOf(scope.parent);
  return scope?.latest === undefined ? (scope?.prefix ?? "") : `after:${scope.latest.name}`;
}
