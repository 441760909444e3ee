// Identifies and submits the children of a workflow, and records them in `submitted:` markers.
//
// A child's ID is recorded with the task's next write, so a child with a key costs no commit of its own. An identity
// that depends on data is recorded before its submission, because a replay with other data could not find that child.
// A retry from a step discards the later markers, which detaches their children.
import { createHash } from "node:crypto";
import { childStepOf } from "../../../contract/marker-names.js";
import type { ChildOptions } from "../../../contract/task-types/index.js";
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import { AttemptAborted, type ChildTask } from "../handler.js";
import type { Inference } from "../inference/inference.js";
import { type ChildRequest, type MeshRequests, shortDigest } from "../mesh-requests.js";
import { labelFor, ReplayDivergedError } from "../replay/calls.js";
import { never, type RunState } from "../replay/run-state.js";
import { endOfMicrotasks } from "../replay/turns.js";
import { childRequestOf, parseResult, splitChildOptions } from "../steps/step-arguments.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StepScope } from "../steps/step-function.js";
import type { StoredStep } from "../steps/step-log.js";
import { unobserved } from "../steps/timer-hook.js";
import type { Trace } from "./patches.js";
import type { Effect } from "./recorded-path.js";
import { contains } from "./retry-gaps.js";
import {
  cancelledStepOf,
  findUndone,
  fateOfFailure,
  undoneAt,
  type UndoneResult,
} from "./undo-record.js";

/** Keeps a marker below the size limit of a step. */
const MAX_MARKER_ENTRIES = 1_000;
const DIGEST_LENGTH = 16;

type ChildStore = Pick<MeshRequests, "submit" | "existing" | "resumeChild">;

/** Receives the ID of an invoked child before its submission, which waits for any marker that this writes. */
export type OnInvoking = (id: string) => void;

/** What is known about a child. Later entries of its `slot` add to earlier ones. */
interface Entry {
  /** The digest of its type and identity. */
  readonly slot: string;
  /** For a child without a key: the digest of its type and step. */
  readonly group?: string;
  /** For a key that a detached child has too: the digest of the data that distinguishes them. */
  readonly variant?: string;
  readonly id?: string;
}

interface Marker {
  /** The steps in which the children were submitted, innermost first. */
  readonly steps: readonly string[];
  readonly entries: Entry[];
}

/** The calls without a key for one type, in one try of a step or outside steps. */
interface Claims {
  readonly group: string;
  readonly unclaimed: Set<string>;
  /** By the digest of their data. */
  readonly counts: Map<string, number>;
}

interface ChildCall {
  readonly request: ChildRequest;
  readonly slot: string;
  readonly steps: readonly string[];
  readonly claims: Claims | undefined;
  readonly onInvoking: OnInvoking | undefined;
}

export interface Submission extends Required<Effect> {
  /** Unlike the slot, it stays the same if the child is replaced. */
  readonly identity: string;
  readonly dataJson: string;
}

/** Sends a request of the handler. A workflow's submission also names its child. */
export type PreparedRequest<Value> = ((onInvoking?: OnInvoking) => Promise<Value>) & {
  readonly child?: Submission;
};

export class ChildRecord {
  /** The markers of the children outside steps. */
  readonly traces: Trace[] = [];
  /** The latest retry from a step. Without one, no child is detached. */
  readonly lastRetry: StoredStep | undefined;
  /** The children by ID, with their positions in the task's steps. New ones follow all stored steps. */
  readonly positions = new Map<string, number>();
  readonly submitting = new Set<Promise<unknown>>();
  readonly #run: RunState;
  readonly #inference: Inference | undefined;
  readonly #markWorkflow: () => void;
  readonly #entries = new Map<string, Entry>();
  /** The recorded slots of each group. */
  readonly #groups = new Map<string, string[]>();
  readonly #claims = new WeakMap<StepScope | this, Map<string, Claims>>();
  /** The position of the last child of each outermost step, by the key of its call. */
  readonly #lastInStep = new Map<string, number>();
  readonly #reached = new Set<string>();
  readonly #ambiguousSteps = new Set<string>();
  /** By slot: the IDs in its `invoked:` markers, and the position of its last entry. */
  readonly #invoked = new Map<string, string[]>();
  readonly #recordedAt = new Map<string, number>();
  readonly #unwritten: Marker[] = [];
  #lastClaimed = -1;
  /** Keeps submissions in call order, although only some wait for a write. */
  #identified: Promise<unknown> | undefined;

  constructor(run: RunState, inference: Inference | undefined, markWorkflow: () => void) {
    this.#inference = inference;
    this.#run = run;
    this.#markWorkflow = markWorkflow;
    const retries = Array.from(run.log.markers("retried:"), ([, marker]) => marker);
    this.lastRetry = retries.at(-1);
    for (const [, { position, fence, value = "" }] of run.log.markers("submitted:")) {
      const { steps, entries } = JSON.parse(value) as Marker;
      if (
        this.#wasDiscarded(
          steps[0],
          retries.find((retry) => retry.position > position),
        )
      )
        continue;
      entries.forEach((entry, index) => this.#remember(entry, position + index / entries.length));
      const name = steps.at(-1);
      const isReached = (): boolean => this.#reached.has(entries.at(-1)?.slot ?? "");
      if (name === undefined) this.traces.push({ position, fence, isReached });
      else this.#lastInStep.set(`1 ${labelFor({ kind: StepKind.RUN, name })}`, position);
    }
    for (const [id, { value }] of run.log.markers("invoked:")) {
      const slot = String(parseResult(value));
      this.#invoked.set(slot, [...(this.#invoked.get(slot) ?? []), id]);
    }
  }

  /** The position of the next new child. */
  get nextPosition(): number {
    return this.#run.log.steps.length + this.positions.size;
  }

  /** Whether this run has passed the submission of a child that is recorded after that position. */
  hasPassedChildAfter(position: number): boolean {
    const { calls } = this.#run;
    return (
      this.#lastClaimed > position ||
      [...this.#lastInStep].some(
        ([key, last]) => last > position && calls.wasCalled(key) && !calls.open.has(key),
      )
    );
  }

  has(slot: string): boolean {
    return this.#entries.get(slot)?.id !== undefined;
  }

  positionOf(slot: string): number | undefined {
    return this.positions.get(this.#entries.get(slot)?.id ?? "");
  }

  /** The results of the children that have had this slot, and were undone. */
  undoneIn(type: string, slot: string): UndoneResult[] {
    const ids = this.#invoked.get(slot) ?? [];
    return ids.flatMap((id) => findUndone(this.#run.log, childStepOf(type, id)) ?? []);
  }

  isAmbiguousIn(step: string): boolean {
    return this.#ambiguousSteps.has(step);
  }

  /** Assigns the child's identity, and returns the function that submits it. */
  prepare(
    store: ChildStore,
    type: string,
    data: unknown,
    options?: ChildOptions,
  ): PreparedRequest<ChildTask> {
    const { key, submitOptions } = splitChildOptions(type, options);
    const steps: string[] = [];
    for (let { scope } = this.#run.functions; scope !== undefined; scope = scope.parent)
      steps.push(scope.name);
    let request = childRequestOf(type, `key ${key}`, data, submitOptions);
    const claims = key === undefined ? this.#claimsFor(type) : undefined;
    if (claims !== undefined) {
      const digest = dataDigestOf(request);
      const occurrence = (claims.counts.get(digest) ?? 0) + 1;
      claims.counts.set(digest, occurrence);
      request = { ...request, child: `data ${claims.group} ${digest} #${occurrence}` };
    }
    let slot = digestOf(JSON.stringify([type, request.child]));
    const identity = slot;
    while (this.#isReplaced(type, slot)) {
      this.#reached.add(slot);
      request = { ...request, child: `again ${request.child}` };
      slot = digestOf(JSON.stringify([type, request.child]));
    }
    if (this.#isReverted(type, slot)) this.#entries.delete(slot);
    // The task may have been cancelled before it recorded this child.
    const id = this.#run.log.isRollingBack ? this.#invoked.get(slot)?.at(-1) : undefined;
    if (id !== undefined && !this.has(slot) && !findUndone(this.#run.log, childStepOf(type, id)))
      this.#entries.set(slot, { slot, id });
    claims?.unclaimed.delete(slot);
    this.#reached.add(slot);
    const send = (onInvoking?: OnInvoking): Promise<ChildTask> => {
      const submission = this.#submit(store, { request, slot, steps, claims, onInvoking });
      this.submitting.add(submission);
      return submission.finally(() => this.submitting.delete(submission));
    };
    return Object.assign(send, {
      child: { name: type, slot, identity, dataJson: request.dataJson },
    });
  }

  /** Starts to write the new entries. They are durable before the handler's next effect. */
  write(): void {
    const run = this.#run;
    this.#markWorkflow();
    for (const marker of this.#unwritten.splice(0))
      run.beforeNextEffect(run.log.appendNumbered("submitted:", JSON.stringify(marker)), "a child");
  }

  async #submit(store: ChildStore, call: ChildCall): Promise<ChildTask> {
    const { slot, steps } = call;
    let id = this.#entries.get(slot)?.id;
    if (id === undefined) {
      const identifying = this.#identify(store, call);
      await (this.#identified = unobserved
        .allSettled([this.#identified, identifying])
        .then(() => undefined));
      const request = await identifying;
      // An abandoned run waits for the functions of its steps, so a call inside a step must settle.
      if (this.#run.isAbandoned) {
        for (const step of steps) this.#ambiguousSteps.add(step);
        return steps.length === 0 ? never() : Promise.reject(new AttemptAborted("superseded"));
      }
      const isInvoked = call.onInvoking !== undefined;
      try {
        ({ id } = await store.submit({ ...request, waitsOutOutage: true, isInvoked }));
        if (undoneAt(this.#run.log, cancelledStepOf(id)) >= 0) await store.resumeChild(id);
      } catch (error) {
        if (!(error instanceof AttemptAborted) || this.#run.options.store.signal.aborted)
          throw error;
        // The worker does not know yet that it has lost the task, so a fallback could still start.
        this.#run.diverge(error);
        return never();
      }
      this.#run.log.hasProgressed = true;
      this.#add(steps, { slot, id });
    }
    this.#lastClaimed = Math.max(this.#lastClaimed, this.positions.get(id) ?? -1);
    return { id };
  }

  /** Resolves once every later run would give the call the same child. */
  async #identify(store: ChildStore, call: ChildCall): Promise<ChildRequest> {
    const entry = this.#entries.has(call.slot) ? undefined : await this.#identityOf(store, call);
    const isNew = entry !== undefined && !this.#entries.has(call.slot);
    if (isNew) this.#add(call.steps, entry);
    const variant = this.#entries.get(call.slot)?.variant;
    let { request } = call;
    if (variant) request = { ...request, child: `${variant} ${request.child}` };
    while (call.onInvoking !== undefined && !this.#run.isAbandoned) {
      const { id } = await store.submit({ ...request, exists: true });
      if (!(await this.#isSpent(store, request, id))) {
        call.onInvoking(id);
        break;
      }
      request = { ...request, child: `after ${request.child}` };
    }
    if (isNew) {
      await endOfMicrotasks();
      this.write();
    }
    this.#markWorkflow();
    await this.#run.recordRaces();
    return request;
  }

  /** Whether a rollback has undone this child, or has cancelled it with other data. Otherwise it can continue. */
  async #isSpent(store: ChildStore, request: ChildRequest, id: string): Promise<boolean> {
    const { log } = this.#run;
    if (undoneAt(log, childStepOf(request.type, id)) >= 0) return true;
    return undoneAt(log, cancelledStepOf(id)) >= 0 && (await hasOtherData(store, request));
  }

  /** The entry that must precede the submission of a new child, if it needs one. */
  async #identityOf(
    store: ChildStore,
    { request, slot, claims }: ChildCall,
  ): Promise<Entry | undefined> {
    if (claims === undefined) {
      if (this.lastRetry === undefined) return undefined;
      return (await hasOtherData(store, request))
        ? { slot, variant: dataDigestOf(request) }
        : { slot };
    }
    // The other calls of this turn may claim the remaining children.
    await endOfMicrotasks();
    if (claims.unclaimed.size === 0) return { slot, group: claims.group };
    const [unclaimed = ""] = claims.unclaimed;
    this.#run.diverge(this.#unmatchedError(request, this.positionOf(unclaimed)));
    return undefined;
  }

  /** @param position that of an earlier child which no call has claimed */
  #unmatchedError(request: ChildRequest, position: number | undefined): Error {
    const explained = this.#inference?.kept.unmatchedError(request.type, position);
    if (explained !== undefined) return explained;
    return new ReplayDivergedError(
      `a child of type "${request.type}" has new data, while an earlier child of that type has not been submitted again, ` +
        "so it could be that child or another. Give each child a { key }, such as the ID of its row",
    );
  }

  #isReplaced(type: string, slot: string): boolean {
    const id = this.#entries.get(slot)?.id;
    return id !== undefined && fateOfFailure(this.#run.log, type, id) === "replaced";
  }

  /** Whether an earlier rollback has undone or cancelled the slot's child. The call then counts as new. */
  #isReverted(type: string, slot: string): boolean {
    const { log } = this.#run;
    const id = this.#entries.get(slot)?.id ?? this.#invoked.get(slot)?.at(-1) ?? "";
    if (fateOfFailure(log, type, id) === "kept") return false;
    const from = this.#recordedAt.get(slot) ?? Infinity;
    const to = log.isRollingBack ? log.lastPositionOf("rollback:") : Infinity;
    return [childStepOf(type, id), cancelledStepOf(id)].some((step) =>
      contains({ from, to }, undoneAt(log, step)),
    );
  }

  #claimsFor(type: string): Claims {
    const { scope } = this.#run.functions;
    const byType = this.#claims.get(scope ?? this) ?? new Map<string, Claims>();
    const group = digestOf(JSON.stringify([type, scope?.name]));
    const claims = byType.get(type) ?? {
      group,
      unclaimed: new Set(
        this.#groups
          .get(group)
          ?.filter((slot) => !this.#isReplaced(type, slot) && !this.#isReverted(type, slot)),
      ),
      counts: new Map<string, number>(),
    };
    this.#claims.set(scope ?? this, byType.set(type, claims));
    return claims;
  }

  /** The markers of a step's children precede the step's own record, so a retry from that step leaves them. */
  #wasDiscarded(step: string | undefined, retry: StoredStep | undefined): boolean {
    if (step === undefined || retry === undefined) return false;
    const { log } = this.#run;
    const first = log.findMarker(`failed:${tryIdOf(step, 1)}`) ?? log.find(StepKind.RUN, step);
    return first === undefined || first.position > retry.position;
  }

  #add(steps: readonly string[], entry: Entry): void {
    this.#remember(entry, this.nextPosition);
    const marker = this.#unwritten.findLast((one) => one.steps[0] === steps[0]);
    if (marker !== undefined && marker.entries.length < MAX_MARKER_ENTRIES)
      marker.entries.push(entry);
    else this.#unwritten.push({ steps, entries: [entry] });
  }

  #remember(entry: Entry, position: number): void {
    const { slot, group, id } = entry;
    // An entry without an ID starts the record of a child, also in a slot that a rollback has freed.
    this.#entries.set(slot, { ...(id !== undefined && this.#entries.get(slot)), ...entry });
    this.#recordedAt.set(slot, position);
    if (id !== undefined && !this.positions.has(id)) this.positions.set(id, position);
    if (group !== undefined && this.#groups.get(group)?.push(slot) === undefined)
      this.#groups.set(group, [slot]);
  }
}

async function hasOtherData(store: ChildStore, request: ChildRequest): Promise<boolean> {
  const [stored] = await store.existing(request.type, [request.child]);
  return Boolean(stored && stored.digest !== shortDigest(request.dataJson));
}

function digestOf(text: string): string {
  return createHash("sha256").update(text).digest("base64url").slice(0, DIGEST_LENGTH);
}

/** It does not depend on the order of properties. */
function dataDigestOf({ dataJson }: ChildRequest): string {
  const sorted = (_: string, value: unknown): unknown =>
    typeof value === "object" && value !== null && !Array.isArray(value)
      ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)))
      : value;
  return digestOf(JSON.stringify(JSON.parse(dataJson || "null", sorted)));
}
