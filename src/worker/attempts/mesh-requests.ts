// A running handler's requests to the mesh, and their responses. Both are plain data, because they may cross
// threads and processes.
import { createHash } from "node:crypto";
import type { TraceCarrier } from "../../platform/tracing/trace-context.js";
import {
  AttemptAborted,
  type AwaitedResult,
  type ChildCounts,
  type ChildTask,
  MeshRequestError,
  NonRetryableError,
  type TaskResult,
} from "./handler.js";
import type { NewStep, StepStore, StoredStep } from "./steps/step-log.js";
import type { StopOrder } from "./stop-order.js";

export type MeshRequest =
  | ChildRequest
  | ExistingRequest
  /** Lists the task's children of a type. */
  | { readonly kind: "siblings"; readonly type: string }
  /** Requests the results of the task's dependencies. */
  | { readonly kind: "results"; readonly waitsOutOutage?: boolean }
  /** Requests the current state of some children. The response is one page. */
  | { readonly kind: "outcomes"; readonly ids: readonly string[] }
  | StopRequest
  /** Retries a child that a rollback has left dead or cancelled, unless that has already happened. */
  | { readonly kind: "resume"; readonly id: string }
  | RelatedRequest
  | { readonly kind: "childCounts"; readonly relation: DescendantRelation }
  | { readonly kind: "steps"; readonly isLinearizable?: boolean }
  | { readonly kind: "record"; readonly step: NewStep }
  | MemoryRequest;

/** A full Redis has rejected a client's write. The attempt responds after a pause, or hands its task back. */
export interface MemoryRequest {
  readonly kind: "memory";
  readonly canWait: boolean;
}

/** Cancels an invoked child for a rollback. */
export interface StopRequest {
  readonly kind: "stop";
  readonly id: string;
  /** Lets a child finish its current run, unless it can roll itself back. */
  readonly sparesRunning: boolean;
}

export type ChildState =
  | { readonly state: "spared" | "rolling-back" | "open-descendants" | "forbidden" | "missing" }
  /** It is cancelled: in the middle of a run, after work that nothing has undone, or without a remaining effect. */
  | { readonly state: "interrupted" | "started" | "cancelled" }
  | { readonly state: "completed"; readonly resultJson: string }
  | {
      readonly state: "dead";
      readonly error: TaskResult["error"];
      /** It has committed steps that nothing has undone, or died in the middle of a run. */
      readonly hasEffects: boolean;
      /** A retry would replay no outcome, so it differs from a new child only by keeping its idempotency keys. */
      readonly canContinue: boolean;
    }
  | { readonly state: "rollback-failed"; readonly failedId: string };

export type StoppedChild = ChildState & Pick<TaskResult, "id" | "type">;

export type DescendantRelation = "children" | "descendants";

export interface DescendantCounts {
  readonly counts: ChildCounts;
  /** For descendants: the log index at which they were counted. */
  readonly index?: number | undefined;
  /** Why the counts omit some tasks, if they do. */
  readonly incomplete?: string | undefined;
}

/** Requests one page of results. */
export interface RelatedRequest {
  readonly kind: "related";
  readonly relation: DescendantRelation | "dependencies";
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
  /** `ChildOptions` without `key`, and with `isDefined` if the application defines the type. Dates are strings. */
  readonly optionsJson: string;
  /** Distinguishes the child from the handler's other children of its type. It is the same in every attempt. */
  readonly child: string;
  /** The span that submits the child. Default: the span that the mesh creates for the attempt. */
  readonly trace?: TraceCarrier | undefined;
  /** Only the child's ID is needed, as if an earlier run had submitted it. */
  readonly exists?: true;
  /** The child must not arrive after the attempt has ended, because a rollback could miss it. */
  readonly isInvoked?: boolean;
  /** Retry for as long as the attempt lasts. A workflow must not act on an error that a replay would not get. */
  readonly waitsOutOutage?: boolean;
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

export interface Sibling extends ExistingChild {
  readonly id: string;
}

export function shortDigest(text: string): string {
  return createHash("sha256").update(text).digest("base64url").slice(0, 8);
}

export interface StoredResult extends Omit<AwaitedResult, "result"> {
  /** JSON text. Empty if there is no result. */
  readonly resultJson: string;
}

/** Each request gets exactly one response. */
export type MeshResponse =
  | { readonly kind: "submitted"; readonly id: string }
  /** Null for a child that does not exist, or whose data cannot be read. */
  | { readonly kind: "existing"; readonly children: readonly (ExistingChild | null)[] }
  | { readonly kind: "siblings"; readonly children: readonly Sibling[] }
  | { readonly kind: "results"; readonly results: readonly StoredResult[] }
  | RelatedPage
  | ({ readonly kind: "childCounts" } & DescendantCounts)
  | {
      readonly kind: "steps";
      readonly steps: readonly StoredStep[];
      /** The fence of the previous run if it was suspended, or else 0. */
      readonly suspendedFence?: number | undefined;
    }
  | { readonly kind: "stopped"; readonly child: StoppedChild }
  | { readonly kind: "recorded" }
  | { readonly kind: "waited" }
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
export const ABORTED_RESPONSE: MeshResponse = {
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
type TrackRequest = (request: () => Promise<MeshResponse>) => Promise<MeshResponse>;

interface PendingRequest {
  readonly request: MeshRequest;
  readonly resolve: (response: MeshResponse) => void;
  next?: PendingRequest | undefined;
}

export class MeshRequests implements StepStore {
  /** Whether the task's previous run was suspended. It is known once the steps have been read. */
  followsSuspension = false;
  readonly #stopOrder: StopOrder;
  readonly #sendRequest: (request: MeshRequest) => Promise<MeshResponse>;
  readonly #track: TrackRequest;
  readonly #inFlight = new Set<PendingRequest>();
  #inFlightLength = 0;
  /** The head and tail of the list of unsent requests. */
  #first: PendingRequest | undefined;
  #last: PendingRequest | undefined;

  constructor(
    stopOrder: StopOrder,
    sendRequest: (request: MeshRequest) => Promise<MeshResponse>,
    readonly isResumed: boolean,
    track: TrackRequest,
  ) {
    this.#stopOrder = stopOrder;
    this.#sendRequest = sendRequest;
    this.#track = track;
    stopOrder.signal.addEventListener("abort", () => this.#abandon(), { once: true });
  }

  get signal(): AbortSignal {
    return this.#stopOrder.signal;
  }

  async submit(request: ChildRequest): Promise<ChildTask> {
    const { id } = await this.#request("submitted", request);
    return { id };
  }

  async stopChild(id: string, sparesRunning: boolean): Promise<StoppedChild> {
    return (await this.#request("stopped", { kind: "stop", id, sparesRunning })).child;
  }

  resumeChild(id: string): Promise<unknown> {
    return this.#request("submitted", { kind: "resume", id });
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

  async list(isLinearizable = false): Promise<readonly StoredStep[]> {
    const request = { kind: "steps", ...(isLinearizable && { isLinearizable }) } as const;
    const { steps, suspendedFence = 0 } = await this.#request("steps", request);
    this.followsSuspension ||= suspendedFence > 0;
    return steps;
  }

  async record(step: NewStep): Promise<void> {
    try {
      await this.#request("recorded", { kind: "record", step });
    } catch (cause) {
      if (!(cause instanceof MeshRequestError)) throw cause;
      if (cause.code !== "invalid_field" && cause.code !== "too_many_items") throw cause;
      throw new NonRetryableError(`step "${step.name}" cannot be stored: ${cause.message}`, {
        cause,
      });
    }
  }

  waitForMemory(canWait: boolean): Promise<unknown> {
    return this.#request("waited", { kind: "memory", canWait });
  }

  childCounts(relation: DescendantRelation): Promise<DescendantCounts> {
    return this.#request("childCounts", { kind: "childCounts", relation });
  }

  async hasOpenChildren(): Promise<boolean> {
    const { total, completed, dead, cancelled } = (await this.childCounts("children")).counts;
    return completed + dead + cancelled < total;
  }

  async outcomes(ids: readonly string[]): Promise<TaskResult[]> {
    return (await this.#request("related", { kind: "outcomes", ids })).results.map(withResult);
  }

  async *related(
    relation: RelatedRequest["relation"],
    limit: number,
    maxIndex?: number,
  ): AsyncGenerator<TaskResult> {
    let cursor = "";
    for (let remaining = limit; remaining > 0;) {
      const page = await this.#request("related", { kind: "related", relation, cursor, maxIndex });
      for (const task of page.results.slice(0, remaining)) yield withResult(task);
      cursor = page.nextCursor;
      remaining = cursor === "" ? 0 : remaining - page.results.length;
    }
  }

  /** See `HandlerContext.results`. */
  async results(waitsOutOutage: boolean): Promise<readonly AwaitedResult[]> {
    const request = { kind: "results", ...(waitsOutOutage && { waitsOutOutage }) } as const;
    return (await this.#request("results", request)).results.map(withResult);
  }

  async #request<Kind extends MeshResponse["kind"]>(
    kind: Kind,
    request: MeshRequest,
  ): Promise<Extract<MeshResponse, { readonly kind: Kind }>> {
    const { signal } = this.#stopOrder;
    signal.throwIfAborted();
    const response = await this.#track(() => this.#enqueue(request));
    signal.throwIfAborted();
    if (response.kind === "refused" && response.code === "already_ended")
      throw new AttemptAborted("superseded");
    if (response.kind === "refused") throw new MeshRequestError(response);
    if (isResponseOfKind(kind, response)) return response;
    throw new Error(`a request for ${kind} received a response of kind ${response.kind}`);
  }

  #enqueue(request: MeshRequest): Promise<MeshResponse> {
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
      this.#send(pending);
    }
  }

  #shift(): PendingRequest | undefined {
    const pending = this.#first;
    this.#first = pending?.next;
    if (this.#first === undefined) this.#last = undefined;
    return pending;
  }

  #send(pending: PendingRequest): void {
    const length = lengthOf(pending.request);
    this.#inFlight.add(pending);
    this.#inFlightLength += length;
    void this.#sendRequest(pending.request).then((response) => {
      pending.resolve(response);
      this.#inFlight.delete(pending);
      this.#inFlightLength -= length;
      this.#sendWaiting();
    });
  }

  #abandon(): void {
    for (const pending of this.#inFlight) pending.resolve(ABORTED_RESPONSE);
    while (this.#first !== undefined) this.#shift()?.resolve(ABORTED_RESPONSE);
  }
}

function withResult<Stored extends { readonly resultJson: string }>({
  resultJson,
  ...fields
}: Stored): Omit<Stored, "resultJson"> & { readonly result: unknown } {
  return { ...fields, result: resultJson === "" ? null : parse(resultJson) };
}

function lengthOf(request: MeshRequest): number {
  if (request.kind === "submit") return request.dataJson.length + request.optionsJson.length;
  return request.kind === "record" ? request.step.value.length : 0;
}

function isResponseOfKind<Kind extends MeshResponse["kind"]>(
  kind: Kind,
  response: MeshResponse,
): response is Extract<MeshResponse, { readonly kind: Kind }> {
  return response.kind === kind;
}

// `PendingRequests` tracks handler requests that await a response from another thread or process.

/** Identifies a request among those of one sender. */
export type RequestId = number;

type Resolver = (response: MeshResponse) => void;

interface ResolverMap extends Pick<Map<RequestId, Resolver>, "get" | "delete"> {
  set(requestId: RequestId, resolve: Resolver): unknown;
}

export class PendingRequests {
  readonly #resolvers: ResolverMap;
  #last: RequestId = 0;

  /** @param resolvers an empty map. Pass one from another realm if handlers could modify Map. */
  constructor(resolvers: ResolverMap) {
    this.#resolvers = resolvers;
  }

  /** @param send sends the request with this ID */
  sendRequest(send: (requestId: RequestId) => void): Promise<MeshResponse> {
    this.#last += 1;
    const requestId = this.#last;
    return new Promise((resolve) => {
      this.#resolvers.set(requestId, resolve);
      send(requestId);
    });
  }

  handleResponse(requestId: RequestId, response: MeshResponse): void {
    const resolve = this.#resolvers.get(requestId);
    this.#resolvers.delete(requestId);
    resolve?.(response);
  }
}
