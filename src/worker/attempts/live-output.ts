// Numbers the chunks of `ctx.stream`, drops those that only repeat an earlier run, and marks those that replace others.
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import { encodeChunk } from "../../contract/stream-chunk.js";
import type { PlacedAttempt } from "./executor/handler-place.js";
import type { HandlerRun } from "./handler-run.js";
import { jsonText } from "./outcome.js";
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

export class LiveOutput {
  /** Set while chunks are held back. The attempt must not be reported before it resolves. */
  holding: Promise<void> | undefined;
  readonly #attempt: PlacedAttempt;
  readonly #run: HandlerRun;
  readonly #held: Chunk[] = [];
  /** The try that last wrote under each name. */
  readonly #writers = new Map<string, StepTry | undefined>();
  #hasJournal: boolean | undefined;
  #count = 0;

  constructor(attempt: PlacedAttempt, run: HandlerRun) {
    this.#attempt = attempt;
    this.#run = run;
  }

  write(json: string): void {
    const workflow = this.#run.usedWorkflow;
    const scope = workflow?.scope;
    // A try that has timed out must not write into the output of the next.
    if (workflow?.isReplaying === true || scope?.step?.isLive === false) return;
    const isEarly = this.#attempt.assignment.resumed === true && !workflow?.ledger.response;
    if (isEarly && this.#hasJournal === undefined) this.holding ??= this.#readJournal();
    const chunk = { json, step: stepOf(scope), stepTry: scope?.step, isEarly };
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

  #send({ json, step, stepTry, isEarly }: Chunk): void {
    if (isEarly && this.#hasJournal === true) return;
    const restarted = this.#writers.has(step)
      ? this.#writers.get(step) !== stepTry
      : this.#attempt.assignment.resumed === true;
    this.#writers.set(step, stepTry);
    this.#attempt.listener.chunk(this.#count, encodeChunk({ json, step, restarted }));
    this.#count += 1;
  }
}

/** Names the code that runs again as a whole: a step, or what follows a call. */
function stepOf(scope: Scope | undefined): string {
  if (scope?.step !== undefined) return scope.step.step.name;
  return scope?.latest === undefined ? (scope?.prefix ?? "") : `after:${scope.latest.name}`;
}

/** @throws TypeError for a chunk that the mesh would reject */
export function chunkOf(value: unknown): string {
  const json = jsonText("ctx.stream: chunk", value, STREAM_LIMITS.chunkBytes);
  const fault = jsonFaultOf(json);
  if (fault === undefined) return json;
  throw new TypeError(`ctx.stream: ${["chunk", ...fault.path].join(".")} ${fault.problem}`);
}
