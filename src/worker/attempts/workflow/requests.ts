// Calls whose responses are not recorded. They are delivered in call order and before any other outcome, so their timing
// cannot change the path of a replay.
import { CallKind } from "../../../gen/mesh/v1/workflow.js";
import { MeshRequestError, type TaskResult } from "../handler.js";
import type { RelatedRequest } from "../mesh-requests.js";
import { Operation } from "./operation.js";
import type { Run } from "./run.js";
import type { Scope } from "./scope.js";
import { currentTurn } from "./turn.js";

export abstract class Request extends Operation {
  #respond: (() => void) | undefined;

  override get isOrdered(): boolean {
    return false;
  }

  /** Called whenever it is next. Returns the function that delivers its response, once there is one. */
  poll(): (() => void) | undefined {
    return this.#respond;
  }

  /** Only a rejection by the mesh reaches the handler. */
  protected await(response: Promise<unknown>): void {
    const { promise } = this;
    const onRejected = (error: unknown): void => {
      if (!(error instanceof MeshRequestError)) throw error;
      this.#respond = () => promise.reject(error);
    };
    this.run.track(
      response.then((value) => (this.#respond = () => promise.resolve(value)), onRejected),
    );
  }
}

class Read extends Request {
  readonly #send: () => Promise<unknown>;

  constructor(scope: Scope, send: () => Promise<unknown>) {
    super(scope, CallKind.UNSPECIFIED);
    this.#send = send;
  }

  override prepare(): undefined {}

  override admit(): void {
    this.run.turns.requests.push(this);
    this.await(this.#send());
  }
}

export function read<Value>(run: Run, send: () => Promise<Value>): Promise<Value> {
  const { scope } = run;
  if (scope.step === undefined) return run.call(new Read(scope, send)) as Promise<Value>;
  scope.isMarked ||= scope.turn.isOver;
  return send().finally(() => (scope.turn = currentTurn()));
}

/** Like `read`, for a request that a replay must not repeat. */
export function sendUnlessReplayed(run: Run, send: () => Promise<void>): Promise<void> {
  return read(run, () => (run.isReplaying ? Promise.resolve() : send()));
}

/** Lists up to `limit` tasks, and fetches their pages on demand. */
export async function* related(
  run: Run,
  relation: RelatedRequest["relation"],
  limit: number,
  maxIndex?: number,
): AsyncGenerator<TaskResult> {
  let cursor = "";
  for (let remaining = limit; remaining > 0;) {
    const request = { kind: "related", relation, cursor, maxIndex } as const;
    const page = await read(run, () => run.host.store.related(request));
    yield* page.results.slice(0, remaining);
    cursor = page.nextCursor;
    remaining = cursor === "" ? 0 : remaining - page.results.length;
  }
}
