// What the engine needs from its surroundings: a worker, or the test harness.
import type { Suspension } from "../../../gen/mesh/v1/steps.js";
import type { Fact, SyncWorkflowResponse } from "../../../gen/mesh/v1/workflow.js";
import type { ChildTask, TaskResult } from "../handler.js";
import type { ChildRequest, KnownChildList, RelatedRequest } from "../mesh-requests.js";
import type { StepDefaults } from "./arguments.js";
import type { Operation } from "./operation.js";

/** The mesh, as one attempt sees it. Its calls wait out an outage. */
export interface WorkflowStore {
  /** Aborted when the attempt is. */
  readonly signal: AbortSignal;
  /** Returns all pages as one. */
  sync(isRefresh: boolean): Promise<SyncWorkflowResponse>;
  /** Resolves once the fact is durable. */
  record(fact: Fact, value: string): Promise<unknown>;
  knownChildren(): Promise<KnownChildList>;
  submit(request: ChildRequest): Promise<ChildTask>;
  related(request: RelatedRequest): Promise<{ results: TaskResult[]; nextCursor: string }>;
}

/** How a run has ended before its handler did. */
export type Ending =
  | { readonly kind: "suspended"; readonly suspension: Suspension }
  | { readonly kind: "failed"; readonly error: unknown };

export interface RunHost {
  readonly store: WorkflowStore;
  readonly taskId: string;
  /** The task's `maxAttempts` and `backoff`. */
  readonly defaults: StepDefaults;
  /** Whether the task may have a journal. */
  readonly isResumed: boolean;
  readonly keepsSlot: boolean;
  /** @param identity distinguishes the child from the task's other children of its type */
  childId(type: string, identity: string): string;
  /** Whether to hand the task back instead of starting a step. */
  shouldYield(): boolean;
  /** Wraps each try of a step. */
  aroundStep(name: string, run: () => Promise<unknown>): Promise<unknown>;
  /** Waits out a backoff in place. Resolves early if the signal is aborted. */
  pause(delayMs: number, signal: AbortSignal): Promise<void>;
  /** The ending is durable, and no step is running. */
  onEnded(ending: Ending): void;
  /** Sends a fact of a run whose attempt has already been reported. */
  recordLate(fact: Fact, value: string): void;
  /** Whether the calling code is middleware. */
  isMiddleware?(): boolean;
  /** Middleware has made a call after the run has ended. */
  onMiddlewareCall?(): void;
  /** Called for each call, before it has an effect. */
  onAdmitted?(operation: Operation): void;
  /** Returns true if the wait is over already, so that the run continues. */
  skipWait?(suspension: Suspension): boolean;
}
