// A running handler's requests to the mesh, and their responses. Both are plain data, because they may cross
// threads and processes.
import { createHash } from "node:crypto";
import {
  AttemptAborted,
  type AwaitedResult,
  type ChildCounts,
  type ChildTask,
  MeshRequestError,
  NonRetryableError,
  type TaskResult,
} from "./handler.js";
import type { NewStep, StepStore, StoredStep } from "./step-log.js";
import type { StopOrder } from "./stop-order.js";

export type MeshRequest =
  | ChildRequest
  | ExistingRequest
  /** Lists the task's children of a type. */
  | { readonly kind: "siblings"; readonly type: string }
  | ResultsRequest
  | RelatedRequest
  | { readonly kind: "childCounts"; readonly relation: Offspring }
  | { readonly kind: "steps" }
  | { readonly kind: "record"; readonly step: NewStep };

export type Offspring = "children" | "descendants";

export interface OffspringCounts {
  readonly counts: ChildCounts;
  /** For descendants: the log index at which they were counted. */
  readonly index?: number | undefined;
  /** Why the counts omit some tasks, if they do. */
  readonly incomplete?: string | undefined;
}

/** Requests one page of results. */
export interface RelatedRequest {
  readonly kind: "related";
  readonly relation: Offspring | "dependencies";
  readonly cursor: string;
  /** Omits the descendants that were submitted after this log index. */
  readonly maxIndex?: number | undefined;
}

export interface RelatedPage {
  readonly kind: "related";
  readonly results: readonly (Omit<TaskResult, "result"> & { readonly resultJson: string })[];
  /** Empty on the last page. */
  readonly nextCursor: string;
}

export interface ChildRequest {
  readonly kind: "submit";
  readonly type: string;
  readonly dataJson: string;
  /** `ChildOptions` without `key`. Dates are strings. */
  readonly optionsJson: string;
  /** Distinguishes the child from the handler's other children of its type. It is the same in every attempt. */
  readonly child: string;
  /** An earlier run submitted the child, so only its ID is needed. */
  readonly exists?: true;
}

/** Looks up children without submitting them. */
export interface ExistingRequest {
  readonly kind: "existing";
  readonly type: string;
  /** See `ChildRequest.child`. */
  readonly children: readonly string[];
}

export interface ExistingChild {
  /** The `shortDigest` of its data. */
  readonly digest: string;
  readonly createdAtMs: number;
}

export interface Sibling extends Pick<ExistingChild, "digest"> {
  readonly id: string;
}

export function shortDigest(text: string): string {
  return createHash("sha256").update(text).digest("base64url").slice(0, 8);
}

/** Requests the results of the task's dependencies. */
export interface ResultsRequest {
  readonly kind: "results";
}

export interface StoredResult extends Omit<AwaitedResult, "result"> {
  /** JSON text. Empty if there is no result. */
  readonly resultJson: string;
}

/** Each request gets exactly one response. */
export type MeshAnswer =
  | { readonly kind: "submitted"; readonly id: string }
  /** Null for a child that does not exist, or whose data cannot be read. */
  | { readonly kind: "existing"; readonly children: readonly (ExistingChild | null)[] }
  | { readonly kind: "siblings"; readonly children: readonly Sibling[] }
  | { readonly kind: "results"; readonly results: readonly StoredResult[] }
  | RelatedPage
  | ({ readonly kind: "childCounts" } & OffspringCounts)
  | {
      readonly kind: "steps";
      readonly steps: readonly StoredStep[];
      /** The fence of the previous run if it was suspended, or else 0. Undefined from an older node. */
      readonly suspendedFence?: number | undefined;
    }
  | { readonly kind: "recorded" }
  | {
      readonly kind: "refused";
      /** An HTTP API error code. See docs/reference/http-api.md. */
      readonly code: string;
      readonly message: string;
      /** The invalid field. Empty if there is none. */
      readonly field: string;
      /** 0 if unknown. */
      readonly retryAfterMs: number;
    };

/** The response to a request whose attempt has been aborted. */
export const NOT_ASKED_ANY_MORE: MeshAnswer = {
  kind: "refused",
  code: "superseded",
  message: "the attempt is over",
  field: "",
  retryAfterMs: 0,
};

// MeshRequests implements the context's mesh calls in the handler's thread. It converts arguments to plain
// data, and responses to values or errors.

/** Captured because handlers may replace JSON.parse. */
const parse: (text: string) => unknown = JSON.parse;
/** Limits on an attempt's requests in flight. Further requests wait in the handler's thread, in call order. */
const MAX_IN_FLIGHT = 256;
const MAX_IN_FLIGHT_LENGTH = 8 * 1_048_576;

/** Keeps the run from being suspended while a request is in flight. */
type Track = (request: () => Promise<MeshAnswer>) => Promise<MeshAnswer>;

interface PendingRequest {
  readonly request: MeshRequest;
  readonly resolve: (answer: MeshAnswer) => void;
  next?: PendingRequest | undefined;
}

export class MeshRequests implements StepStore {
  readonly #order: StopOrder;
  readonly #ask: (request: MeshRequest) => Promise<MeshAnswer>;
  readonly #track: Track;
  readonly #inFlight = new Set<PendingRequest>();
  #inFlightLength = 0;
  /** The head and tail of the list of unsent requests. */
  #first: PendingRequest | undefined;
  #last: PendingRequest | undefined;

  constructor(
    order: StopOrder,
    ask: (request: MeshRequest) => Promise<MeshAnswer>,
    readonly isResumed: boolean,
    track: Track,
  ) {
    this.#order = order;
    this.#ask = ask;
    this.#track = track;
    order.signal.addEventListener("abort", () => this.#abandon(), { once: true });
  }

  get signal(): AbortSignal {
    return this.#order.signal;
  }

  async submit(request: ChildRequest): Promise<ChildTask> {
    const { id } = await this.#request("submitted", request);
    return { id };
  }

  async existing(
    type: string,
    children: readonly string[],
  ): Promise<readonly (ExistingChild | null)[]> {
    return (await this.#request("existing", { kind: "existing", type, children })).children;
  }

  async siblings(type: string): Promise<readonly Sibling[]> {
    return (await this.#request("siblings", { kind: "siblings", type })).children;
  }

  async list(): Promise<readonly StoredStep[]> {
    return (await this.#request("steps", { kind: "steps" })).steps;
  }

  async record(step: NewStep): Promise<void> {
    try {
      await this.#request("recorded", { kind: "record", step });
    } catch (cause) {
      if (!(cause instanceof MeshRequestError)) throw cause;
      if (cause.code === "already_ended") throw new AttemptAborted("superseded");
      if (cause.code !== "invalid_field" && cause.code !== "too_many_items") throw cause;
      throw new NonRetryableError(`step "${step.name}" cannot be stored: ${cause.message}`, {
        cause,
      });
    }
  }

  childCounts(relation: Offspring): Promise<OffspringCounts> {
    return this.#request("childCounts", { kind: "childCounts", relation });
  }

  async *related(
    relation: RelatedRequest["relation"],
    limit: number,
    maxIndex?: number,
  ): AsyncGenerator<TaskResult> {
    let cursor = "";
    for (let left = limit; left > 0;) {
      const page = await this.#request("related", { kind: "related", relation, cursor, maxIndex });
      for (const { resultJson, ...task } of page.results.slice(0, left)) {
        yield { ...task, result: resultJson === "" ? null : parse(resultJson) };
      }
      cursor = page.nextCursor;
      left = cursor === "" ? 0 : left - page.results.length;
    }
  }

  /** See `HandlerContext.results`. */
  async results(): Promise<readonly AwaitedResult[]> {
    const { results } = await this.#request("results", { kind: "results" });
    return results.map(({ resultJson, ...known }) => ({
      ...known,
      result: resultJson === "" ? null : parse(resultJson),
    }));
  }

  async #request<Kind extends MeshAnswer["kind"]>(
    kind: Kind,
    request: MeshRequest,
  ): Promise<Extract<MeshAnswer, { readonly kind: Kind }>> {
    const { signal } = this.#order;
    signal.throwIfAborted();
    const answer = await this.#track(() => this.#enqueue(request));
    signal.throwIfAborted();
    if (answer.kind === "refused") throw new MeshRequestError(answer);
    if (isOf(kind, answer)) return answer;
    throw new Error(`a request for ${kind} received a response of kind ${answer.kind}`);
  }

  #enqueue(request: MeshRequest): Promise<MeshAnswer> {
    return new Promise((resolve) => {
      const pending: PendingRequest = { request, resolve };
      if (this.#last === undefined) this.#first = pending;
      else this.#last.next = pending;
      this.#last = pending;
      this.#sendWaiting();
    });
  }

  #sendWaiting(): void {
    while (this.#inFlight.size < MAX_IN_FLIGHT && this.#inFlightLength < MAX_IN_FLIGHT_LENGTH) {
      const pending = this.#shift();
      if (pending === undefined) return;
      void this.#send(pending);
    }
  }

  #shift(): PendingRequest | undefined {
    const pending = this.#first;
    this.#first = pending?.next;
    if (this.#first === undefined) this.#last = undefined;
    return pending;
  }

  async #send(pending: PendingRequest): Promise<void> {
    const length = lengthOf(pending.request);
    this.#inFlight.add(pending);
    this.#inFlightLength += length;
    pending.resolve(await this.#ask(pending.request));
    this.#inFlight.delete(pending);
    this.#inFlightLength -= length;
    this.#sendWaiting();
  }

  #abandon(): void {
    for (const pending of this.#inFlight) pending.resolve(NOT_ASKED_ANY_MORE);
    while (this.#first !== undefined) this.#shift()?.resolve(NOT_ASKED_ANY_MORE);
  }
}

function lengthOf(request: MeshRequest): number {
  if (request.kind === "submit") return request.dataJson.length + request.optionsJson.length;
  return request.kind === "record" ? request.step.value.length : 0;
}

function isOf<Kind extends MeshAnswer["kind"]>(
  kind: Kind,
  answer: MeshAnswer,
): answer is Extract<MeshAnswer, { readonly kind: Kind }> {
  return answer.kind === kind;
}

// `OpenQuestions` tracks handler requests that await a response from another thread or process.

/** Identifies a request among those of one sender. */
export type QuestionNumber = number;

type Waiting = Pick<Map<QuestionNumber, (answer: MeshAnswer) => void>, "get" | "set" | "delete">;

export class OpenQuestions {
  readonly #waiting: Waiting;
  #last: QuestionNumber = 0;

  /** @param waiting an empty map. Pass one from another realm if handlers could modify Map. */
  constructor(waiting: Waiting = new Map()) {
    this.#waiting = waiting;
  }

  /** @param send sends the request with this ID */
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
