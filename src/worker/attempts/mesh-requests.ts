// A running handler's requests to the mesh, and their responses. Both are plain data, because they may cross
// threads and processes.
import type {
  ChildOrigin,
  Fact,
  KnownChild,
  SyncWorkflowResponse,
} from "../../gen/mesh/v1/workflow.js";
import type { TraceCarrier } from "../../platform/tracing/trace-context.js";
import {
  AttemptAborted,
  type AwaitedResult,
  type ChildTask,
  MeshRequestError,
  type TaskResult,
} from "./handler.js";
import type { StopOrder } from "./stop-order.js";

export type MeshRequest =
  | ChildRequest
  /** Requests the results of the task's dependencies. */
  | { readonly kind: "results" }
  | RelatedRequest
  | { readonly kind: "sync"; readonly isRefresh: boolean }
  | { readonly kind: "children" }
  | { readonly kind: "record"; readonly fact: Fact; readonly value: string }
  | BlockRequest
  | MemoryRequest;

/** Blocks a named limit. */
export interface BlockRequest {
  readonly kind: "block";
  readonly name: string;
  readonly forMs: number;
}

/** A full Redis has rejected a client's write. The attempt responds after a pause, or hands its task back. */
export interface MemoryRequest {
  readonly kind: "memory";
  readonly canWait: boolean;
}

/** Requests one page of results. */
export interface RelatedRequest {
  readonly kind: "related";
  readonly relation: "children" | "descendants" | "dependencies";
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
  /** It is the same in every attempt, so a resend creates no duplicate. */
  readonly id: string;
  readonly key: string | undefined;
  readonly origin: ChildOrigin;
  /** The span that submits the child. Default: the span that the mesh creates for the attempt. */
  readonly trace?: TraceCarrier | undefined;
  /** The child must not arrive after the attempt has ended, because a rollback could miss it. */
  readonly isInvoked?: boolean;
}

export interface KnownChildList {
  readonly children: readonly KnownChild[];
  /** By the ID of a submission, the task that has matched its unique key. */
  readonly shared: Readonly<Record<string, string>>;
}

export interface StoredResult extends Omit<AwaitedResult, "result"> {
  /** JSON text. Empty if there is no result. */
  readonly resultJson: string;
}

/** Each request gets exactly one response. */
export type MeshResponse =
  | { readonly kind: "submitted"; readonly id: string }
  | { readonly kind: "results"; readonly results: readonly StoredResult[] }
  | RelatedPage
  | { readonly kind: "synced"; readonly state: SyncWorkflowResponse }
  | ({ readonly kind: "children" } & KnownChildList)
  | { readonly kind: "recorded" }
  | { readonly kind: "blocked" }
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

interface PendingRequest {
  readonly request: MeshRequest;
  readonly resolve: (response: MeshResponse) => void;
  next?: PendingRequest | undefined;
}

export class MeshRequests {
  readonly #stopOrder: StopOrder;
  readonly #sendRequest: (request: MeshRequest) => Promise<MeshResponse>;
  readonly #inFlight = new Set<PendingRequest>();
  #inFlightLength = 0;
  /** The head and tail of the list of unsent requests. */
  #first: PendingRequest | undefined;
  #last: PendingRequest | undefined;

  constructor(stopOrder: StopOrder, sendRequest: (request: MeshRequest) => Promise<MeshResponse>) {
    this.#stopOrder = stopOrder;
    this.#sendRequest = sendRequest;
    stopOrder.signal.addEventListener("abort", () => this.#abandon(), { once: true });
  }

  get signal(): AbortSignal {
    return this.#stopOrder.signal;
  }

  async submit(request: ChildRequest): Promise<ChildTask> {
    const { id } = await this.#request("submitted", request);
    return { id };
  }

  async sync(isRefresh: boolean): Promise<SyncWorkflowResponse> {
    return (await this.#request("synced", { kind: "sync", isRefresh })).state;
  }

  knownChildren(): Promise<KnownChildList> {
    return this.#request("children", { kind: "children" });
  }

  record(fact: Fact, value: string): Promise<unknown> {
    return this.#request("recorded", { kind: "record", fact, value });
  }

  async block(request: BlockRequest): Promise<void> {
    // The mesh would take 0 for the end of a block that another task has set.
    if (request.forMs > 0) await this.#request("blocked", request);
  }

  waitForMemory(canWait: boolean): Promise<unknown> {
    return this.#request("waited", { kind: "memory", canWait });
  }

  async related(request: RelatedRequest): Promise<{ results: TaskResult[]; nextCursor: string }> {
    const { results, nextCursor } = await this.#request("related", request);
    return { results: results.map(withResult), nextCursor };
  }

  /** See `HandlerContext.results`. */
  async results(): Promise<readonly AwaitedResult[]> {
    return (await this.#request("results", { kind: "results" })).results.map(withResult);
  }

  async #request<Kind extends MeshResponse["kind"]>(
    kind: Kind,
    request: MeshRequest,
  ): Promise<Extract<MeshResponse, { readonly kind: Kind }>> {
    const { signal } = this.#stopOrder;
    signal.throwIfAborted();
    const response = await this.#enqueue(request);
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
  return request.kind === "record" ? request.value.length : 0;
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
