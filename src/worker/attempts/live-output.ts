// Numbers the chunks of `ctx.stream`, and drops those that only repeat an earlier run.
import { jsonFaultOf } from "../../contract/input/json-text.js";
import { STREAM_LIMITS } from "../../contract/input/stream-limits.js";
import type { PlacedAttempt } from "./executor/handler-place.js";
import type { HandlerRun } from "./handler-run.js";
import { jsonText } from "./outcome.js";

interface Chunk {
  readonly json: string;
  /** It precedes the first call of a resumed task, so it is replayed if the task has a journal. */
  readonly isEarly: boolean;
}

export class LiveOutput {
  /** Set while chunks are held back. The attempt must not be reported before it resolves. */
  holding: Promise<void> | undefined;
  readonly #attempt: PlacedAttempt;
  readonly #run: HandlerRun;
  readonly #held: Chunk[] = [];
  #hasJournal: boolean | undefined;
  #count = 0;

  constructor(attempt: PlacedAttempt, run: HandlerRun) {
    this.#attempt = attempt;
    this.#run = run;
  }

  write(json: string): void {
    const workflow = this.#run.usedWorkflow;
    if (workflow?.isReplaying === true) return;
    const isEarly = this.#attempt.assignment.resumed === true && !workflow?.ledger.response;
    if (isEarly && this.#hasJournal === undefined) this.holding ??= this.#readJournal();
    if (this.holding === undefined) this.#send({ json, isEarly });
    else this.#held.push({ json, isEarly });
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

  #send({ json, isEarly }: Chunk): void {
    if (isEarly && this.#hasJournal === true) return;
    this.#attempt.listener.chunk(this.#count, json);
    this.#count += 1;
  }
}

/** @throws TypeError for a chunk that the mesh would reject */
export function chunkOf(value: unknown): string {
  const json = jsonText("ctx.stream: chunk", value, STREAM_LIMITS.chunkBytes);
  const fault = jsonFaultOf(json);
  if (fault === undefined) return json;
  throw new TypeError(`ctx.stream: ${["chunk", ...fault.path].join(".")} ${fault.problem}`);
}
