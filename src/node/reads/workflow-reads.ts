// Serves a task's journal on any node: to its worker, with the outcomes of its children, and to operators.
import {
  attemptFinishedError,
  QueueError,
  requireThat,
  taskNotFound,
} from "../../contract/errors.js";
import { stringOf } from "../../contract/input/json-parts.js";
import type { RequestOf } from "../../contract/operations.js";
import { idOf } from "../../contract/workflow/journal.js";
import { childRulesOf } from "../../contract/workflow/known-children.js";
import { type ReplayState, replayStateOf } from "../../contract/workflow/replay-state.js";
import { stoppedChildReason } from "../../contract/workflow/stops.js";
import type { ListTaskStepsRequest, ListTaskStepsResponse } from "../../gen/mesh/v1/steps.js";
import { TaskStatus } from "../../gen/mesh/v1/task.js";
import {
  type Call,
  CallKind,
  CallStatus,
  type ListKnownChildrenRequest,
  type ListKnownChildrenResponse,
  type ReadyOutcome,
  type ReceivedEvent,
  type Stop,
  type SyncWorkflowRequest,
  type SyncWorkflowResponse,
} from "../../gen/mesh/v1/workflow.js";
import { throwApiError } from "../../queue/redis/api-errors.js";
import { chunksOf } from "../../queue/redis/keyspace.js";
import type { TaskReader } from "../../queue/redis/reader.js";
import {
  type InvokedChild,
  invokedChildren,
  outcomeOfChildren,
  stoppedChildren,
} from "../../queue/redis/steps/awaited-children.js";
import {
  outcomeOfChild,
  outcomeWithoutChild,
  stopAtInvocation,
  type Verdict,
  verdictOn,
} from "../../queue/redis/steps/invocations.js";
import { cursorAt, decodePosition, firstPage } from "../../queue/redis/steps/journal-pages.js";
import type { StoredJournal } from "../../queue/redis/steps/journal-reader.js";
import { readMarks } from "../../queue/redis/steps/mark-reader.js";
import { fromStepError } from "../../queue/redis/steps/retry-rules.js";
import { listSteps } from "../../queue/redis/steps/step-listing.js";
import { submissionIndex } from "../../queue/state/committed-entry.js";
import { checkFromStep } from "../../queue/task/step-rules.js";
import type { WorkflowReads } from "../api/handlers.js";

const PAGE_ITEMS = 5_000;
/** Changes to children that are in flight together share log entries. */
const CHANGES_IN_FLIGHT = 100;

/** Calls that the leader serves. */
export interface LeaderCalls {
  readonly cancel: (request: RequestOf<"cancelTask">) => Promise<unknown>;
  readonly retry: (request: RequestOf<"retryTask">) => Promise<unknown>;
}

export interface WorkflowReadsParts {
  readonly reader: TaskReader;
  /** Resolves with a log index once Redis has everything that was acknowledged. */
  readonly waitForAcknowledged: () => Promise<number>;
  readonly leader: LeaderCalls;
  /** The log time. */
  readonly now: () => number;
}

/** The children of a journal's open invocations, once the mesh has cancelled or retried those that need it. */
interface Invocations {
  /** By the name of the call. */
  readonly children: ReadonlyMap<string, JudgedChild>;
  readonly stop: Stop | undefined;
}

type JudgedChild = InvokedChild & { readonly verdict: Verdict };
type Item = Call | ReceivedEvent;

export class NodeWorkflowReads implements WorkflowReads {
  readonly #parts: WorkflowReadsParts;

  constructor(parts: WorkflowReadsParts) {
    this.#parts = parts;
  }

  /** @throws QueueError "already_ended", "forbidden" if a value cannot be decrypted, or a transient one */
  sync(request: SyncWorkflowRequest): Promise<SyncWorkflowResponse> {
    // Read before the journal, so that the response has every event that was acknowledged by then.
    const nowMs = Math.floor(this.#parts.now());
    return this.#read(async (index) => {
      const { length, offset } = decodePosition(request.cursor);
      const stored = await this.#journalOfAttempt(request, length);
      const state = replayStateOf(stored.journal, stored.events, stored.id);
      const recordedStop = await recordedStopOf(stored);
      const invocations = recordedStop
        ? { children: new Map(), stop: recordedStop }
        : await this.#direct(stored, request);
      const items = [...(request.isRefresh ? pendingCalls(state) : state.calls), ...state.events];
      const candidates = firstPage<Item>(
        items.slice(offset),
        PAGE_ITEMS,
        ({ name, value }) => name.length + stored.values.bytesOf(value),
      );
      const page = invocations.stop
        ? candidates
        : await this.#withOutcomes(stored, candidates, invocations, { index, atMs: nowMs });
      const valueOf = await stored.values.load(page.map(({ value }) => value));
      if (stored.values.unopened !== undefined)
        throw new QueueError("forbidden", stored.values.unopened);
      const loaded = page.map((item) => ({ ...item, value: valueOf(item.value) }));
      return {
        ...state,
        calls: loaded.filter(isCall),
        events: loaded.filter((item) => "slot" in item),
        nextCursor: cursorAt(stored.length, offset + page.length, items.length),
        nowMs,
        knownEvents: stored.knownEvents,
        stop: invocations.stop,
        hasChildren: stored.state.options.children !== undefined || stored.links.size > 0,
      };
    });
  }

  /** @throws QueueError "already_ended", "invalid_cursor", or a transient one */
  knownChildren(request: ListKnownChildrenRequest): Promise<ListKnownChildrenResponse> {
    return this.#read(async () => {
      const { id, state, journal, links, oldChildren } = await this.#journalOfAttempt(request);
      const page = await this.#parts.reader.family.submitted(id, state.sequence, request.cursor);
      const children = page.children
        .filter((child) => oldChildren.isClaimable(child.id))
        .map(({ sequence, ...child }) => {
          const isKeyed = child.origin?.isKeyed === true;
          const rules = childRulesOf(journal, {
            ...child,
            isKeyed,
            index: submissionIndex(sequence),
          });
          const isRequired =
            rules.isRequired && (child.origin !== undefined || oldChildren.isRequired(child));
          return { ...child, ...rules, isRequired };
        });
      const shared =
        request.cursor === "" && links.size > 0 ? { ids: Object.fromEntries(links) } : undefined;
      return { children, nextCursor: page.nextCursor, shared };
    });
  }

  /** A page of a task's steps, or with a fence, its marks. */
  steps(request: ListTaskStepsRequest): Promise<ListTaskStepsResponse> {
    const { id, fence, cursor, fromStep } = request;
    return this.#read(async () => {
      if (fence !== 0) return this.#marks(id, fence);
      if (fromStep !== undefined) checkFromStep(fromStep);
      const { length, offset } = decodePosition(cursor);
      const stored = await this.#parts.reader.getJournal(id, length);
      if (stored === undefined) throw taskNotFound(id);
      const rejection = fromStep === undefined ? undefined : fromStepError(stored, fromStep);
      if (rejection !== undefined) throw rejection;
      return listSteps(stored, offset, fromStep);
    });
  }

  async #marks(id: string, fence: number): Promise<ListTaskStepsResponse> {
    const stored = requireAttempt(await readMarks(this.#parts.reader, id), id, fence);
    // The caller would otherwise repeat them.
    const rule = "must be 0 for a task with steps: upgrade the worker, or call SyncWorkflow";
    requireThat(!stored.hasSteps, "fence", rule);
    return { steps: stored.marks, nextCursor: "", failures: [], undone: [] };
  }

  async #read<T>(read: (index: number) => Promise<T>): Promise<T> {
    const { reader, waitForAcknowledged } = this.#parts;
    const index = await waitForAcknowledged();
    return reader.readAtIndex(index, () => read(index)).catch(throwApiError);
  }

  async #journalOfAttempt(
    { id, fence }: { id: string; fence: number },
    length?: number,
  ): Promise<StoredJournal> {
    return requireAttempt(await this.#parts.reader.getJournal(id, length), id, fence);
  }

  /** Cancels or retries the invoked children that need it, and finds the one that stops the task. */
  async #direct(stored: StoredJournal, request: SyncWorkflowRequest): Promise<Invocations> {
    const { reader } = this.#parts;
    const read = async (): Promise<JudgedChild[]> =>
      (await invokedChildren(reader, stored)).map((child) => ({
        ...child,
        verdict: verdictOn(stored, child, request.within?.queues),
      }));
    let children = await read();
    const stops: (Stop | undefined)[] = [];
    const changed = children.filter(({ verdict }) => verdict === "cancel" || verdict === "retry");
    for (const chunk of chunksOf(changed, CHANGES_IN_FLIGHT))
      stops.push(...(await Promise.all(chunk.map((child) => this.#change(request, child)))));
    if (changed.length > 0) children = await this.#read(read);
    const reachable = children.filter(({ verdict }) => verdict !== "unreachable");
    const [stoppedId] = await stoppedChildren(reader, stored, reachable);
    if (stoppedId !== undefined)
      stops.push({
        kind: CallKind.UNSPECIFIED,
        name: "",
        reason: stoppedChildReason(stoppedId),
        isRecorded: true,
      });
    if (!stored.journal.isRollingBack)
      stops.push(...children.map((child) => stopForVerdict(stored.id, child)));
    return {
      children: new Map(children.map((child) => [child.call.name, child])),
      stop: stops.find(Boolean),
    };
  }

  /** A retry also restores what was cancelled with the child. Returns a stop if it is rejected. */
  async #change(
    { id: parentId, fence: parentFence, within }: SyncWorkflowRequest,
    child: JudgedChild,
  ): Promise<Stop | undefined> {
    const { leader, reader } = this.#parts;
    const { id, call, verdict } = child;
    try {
      await (verdict === "cancel"
        ? leader.cancel({ id })
        : leader.retry({ id, parentFence, within, dependents: true, asOfMs: call.reopenedAtMs }));
      return undefined;
    } catch (error) {
      if (!(error instanceof QueueError)) throw error;
      if (verdict === "cancel" && error.code === "already_ended") return undefined;
      if (error.code !== "not_retryable") throw error;
      const isRetried =
        (await reader.getStates([id])).get(id)?.finishedAtMs !== child.state?.finishedAtMs;
      return isRetried
        ? undefined
        : stopAtInvocation(parentId, child, `cannot continue: ${error.message}`);
    }
  }

  /** Adds the outcomes that are ready. It shortens the page if the results of its children do not fit. */
  async #withOutcomes(
    stored: StoredJournal,
    items: readonly Item[],
    { children }: Invocations,
    now: { readonly index: number; readonly atMs: number },
  ): Promise<Item[]> {
    const { reader } = this.#parts;
    const childOf = (item: Item): JudgedChild | undefined =>
      isCall(item) && item.kind === CallKind.INVOKE ? children.get(item.name) : undefined;
    const finishedIds = items
      .map(childOf)
      .flatMap((child) => (child?.verdict === "finished" ? child.id : []));
    const results = new Map(
      (await reader.family.leadingResults(finishedIds)).map((result) => [result.id, result]),
    );
    const page: Item[] = [];
    for (const item of items) {
      const child = childOf(item);
      const wait =
        isCall(item) && item.kind === CallKind.CHILDREN
          ? stored.journal.find(item.kind, item.name)
          : undefined;
      let ready: ReadyOutcome | undefined;
      if (child?.verdict === "finished") {
        const result = results.get(child.id);
        if (result === undefined) break;
        if (result.unopened !== undefined) throw new QueueError("forbidden", result.unopened);
        ready = await outcomeOfChild(reader, child, result);
      } else if (child?.verdict === "abandoned" || child?.verdict === "unreachable")
        ready = outcomeWithoutChild(child, child.verdict === "unreachable", now.atMs);
      else if (wait?.status === CallStatus.OPEN && !stored.journal.isRollingBack)
        ready = await outcomeOfChildren(reader, stored, wait, now);
      page.push(ready === undefined ? item : { ...item, ready });
    }
    return page;
  }
}

/** @throws QueueError "already_ended" unless the task is running under this fence */
function requireAttempt<Stored extends Pick<StoredJournal, "state">>(
  stored: Stored | undefined,
  id: string,
  fence: number,
): Stored {
  if (stored?.state.status !== TaskStatus.RUNNING || stored.state.fence !== fence)
    throw attemptFinishedError(id, fence);
  return stored;
}

function isCall(item: Item): item is Call {
  return "status" in item;
}

/** The calls that are open, or are due to be undone. */
function pendingCalls({ calls, rollback }: ReplayState): Call[] {
  const due = new Set(rollback?.undos.map(({ kind, name }) => idOf(kind, name)));
  return calls.filter(
    ({ kind, name, status }) =>
      status === CallStatus.OPEN || kind === CallKind.UNDO || due.has(idOf(kind, name)),
  );
}

async function recordedStopOf({
  problem,
  journal: { stop },
  values,
}: StoredJournal): Promise<Stop | undefined> {
  if (problem !== undefined)
    return { kind: CallKind.UNSPECIFIED, name: "", reason: problem, isRecorded: true };
  if (stop === undefined) return undefined;
  const reason = stringOf((await values.load([stop.value]))(stop.value)) ?? "";
  return { kind: stop.fact.kind, name: stop.fact.name, reason, isRecorded: true };
}

function stopForVerdict(parentId: string, child: JudgedChild): Stop | undefined {
  if (child.verdict === "unreachable")
    return stopAtInvocation(
      parentId,
      child,
      "is outside the queues of the worker's token: add its queue to the token",
    );
  if (child.verdict !== "unadopted") return undefined;
  const problem = `has the key of task ${child.id}, which this task cannot wait for: let that finish, or use another key`;
  return stopAtInvocation(parentId, child, problem);
}
