// What a running handler asks of the mesh, and what it is told: plain data, as it may cross threads and processes.
import type { ChildOptions } from "../../contract/task-types/index.js";
import { type AwaitedResult, type ChildTask, MeshRequestError } from "./handler.js";
import { DEFAULT_MAX_RESULT_BYTES, jsonText } from "./outcome.js";
import type { StopOrder } from "./stop-order.js";

export type MeshRequest = ChildRequest | ResultsRequest;

export interface ChildRequest {
  readonly kind: "submit";
  readonly type: string;
  readonly dataJson: string;
  /** `ChildOptions` without `key`; dates are text. */
  readonly optionsJson: string;
  /** Tells the task from others of its type that the handler submits, in every attempt alike. */
  readonly child: string;
}

/** Of the tasks that the handler's task has waited for. */
export interface ResultsRequest {
  readonly kind: "results";
}

export interface StoredResult extends Omit<AwaitedResult, "result"> {
  /** JSON text; empty: none. */
  readonly resultJson: string;
}

/** Each request has one. */
export type MeshAnswer =
  | {
      readonly kind: "submitted";
      readonly id: string;
    }
  | { readonly kind: "results"; readonly results: readonly StoredResult[] }
  | {
      readonly kind: "refused";
      /** As over HTTP: docs/reference/http-api.md. */
      readonly code: string;
      readonly message: string;
      /** Empty: none is at fault. */
      readonly field: string;
      /** 0: not known. */
      readonly retryAfterMs: number;
    };

/** Whoever asked is to stop: nothing is done for it any more. */
export const NOT_ASKED_ANY_MORE: MeshAnswer = {
  kind: "refused",
  code: "superseded",
  message: "the attempt is over",
  field: "",
  retryAfterMs: 0,
};

// What a handler can ask of the mesh by its context, in whichever thread it runs: arguments are made plain data
// here, and answers are errors or values again.

/** Handlers may change JSON for themselves. */
const parse: (text: string) => unknown = JSON.parse;
/** Requests of an attempt that are under way at a time: others wait in the handler's thread. */
export const MAX_REQUESTS_UNDER_WAY = 64;

export class MeshRequests {
  readonly #order: StopOrder;
  readonly #ask: (request: MeshRequest) => Promise<MeshAnswer>;
  /** Tasks submitted so far by their type, those with a key left out. */
  readonly #submitted = Object.create(null) as Record<string, number | undefined>;
  /** The last request of each lane; none rejects. */
  readonly #lanes: (Promise<void> | undefined)[] = [];
  #count = 0;

  constructor(order: StopOrder, ask: (request: MeshRequest) => Promise<MeshAnswer>) {
    this.#order = order;
    this.#ask = ask;
  }

  /** See `HandlerContext.submit`. */
  async submit(type: string, data: unknown, options: ChildOptions = {}): Promise<ChildTask> {
    // Null means omitted. It is dropped here because JSON also turns NaN and invalid dates into null.
    const given = Object.entries(options).filter(([, value]) => value !== null);
    const { key, ...others }: ChildOptions = Object.fromEntries(given);
    if (typeof type !== "string") throw new TypeError("type must be a string");
    if (key !== undefined && typeof key !== "string") throw new TypeError("key must be a string");
    const child = key === undefined ? `#${this.#next(type)}` : `key ${key}`;
    const { id } = await this.#request("submitted", {
      ...{ kind: "submit", type, child },
      dataJson: jsonText("data", data, DEFAULT_MAX_RESULT_BYTES),
      optionsJson: jsonText("options", others, DEFAULT_MAX_RESULT_BYTES),
    });
    return { id };
  }

  /** See `HandlerContext.results`. */
  async results(): Promise<readonly AwaitedResult[]> {
    const { results } = await this.#request("results", { kind: "results" });
    return results.map(({ resultJson, ...known }) => ({
      ...known,
      result: resultJson === "" ? null : parse(resultJson),
    }));
  }

  #next(type: string): number {
    const number = (this.#submitted[type] ?? 0) + 1;
    this.#submitted[type] = number;
    return number;
  }

  async #request<Kind extends MeshAnswer["kind"]>(
    kind: Kind,
    request: MeshRequest,
  ): Promise<Extract<MeshAnswer, { readonly kind: Kind }>> {
    const lane = this.#count % MAX_REQUESTS_UNDER_WAY;
    this.#count += 1;
    const answered = this.#inTurn(this.#lanes[lane], request);
    this.#lanes[lane] = settled(answered);
    const answer = await answered;
    if (answer.kind === "refused") throw new MeshRequestError(answer);
    if (isOf(kind, answer)) return answer;
    throw new Error(`a request for ${kind} was answered with ${answer.kind}`);
  }

  /** @throws AttemptAborted once the attempt is to stop, whoever could answer */
  async #inTurn(before: Promise<void> | undefined, request: MeshRequest): Promise<MeshAnswer> {
    await before;
    const { signal } = this.#order;
    signal.throwIfAborted();
    return new Promise((resolve, reject) => {
      const stop = (): void => reject(signal.reason as Error);
      signal.addEventListener("abort", stop, { once: true });
      void this.#ask(request).then((answer) => {
        signal.removeEventListener("abort", stop);
        resolve(answer);
      });
    });
  }
}

function isOf<Kind extends MeshAnswer["kind"]>(
  kind: Kind,
  answer: MeshAnswer,
): answer is Extract<MeshAnswer, { readonly kind: Kind }> {
  return answer.kind === kind;
}

async function settled(request: Promise<unknown>): Promise<void> {
  try {
    await request;
  } catch {
    // Told to whoever made it.
  }
}

// Requests of handlers that have gone to another thread or process and wait for their answers.

/** Names a request among those of one side. */
export type QuestionNumber = number;

type Waiting = Pick<Map<QuestionNumber, (answer: MeshAnswer) => void>, "get" | "set" | "delete">;

export class OpenQuestions {
  readonly #waiting: Waiting;
  #last: QuestionNumber = 0;

  /** @param waiting an empty map, of a realm that no handler can change where that matters */
  constructor(waiting: Waiting = new Map()) {
    this.#waiting = waiting;
  }

  /** @param send hands the request over, under this number */
  ask(send: (question: QuestionNumber) => void): Promise<MeshAnswer> {
    this.#last += 1;
    const question = this.#last;
    return new Promise((resolve) => {
      this.#waiting.set(question, resolve);
      send(question);
    });
  }

  answered(question: QuestionNumber, answer: MeshAnswer): void {
    const resolve = this.#waiting.get(question);
    this.#waiting.delete(question);
    resolve?.(answer);
  }
}
