// Handles calls of Transact. It validates their transactions, admits each session's calls in order, and responds
// with their predicted results or Redis's verdicts. Redis also detects a call that was sent before; see
// transaction-commands.lua.
import { createHash } from "node:crypto";
import { QueueError, requireThat } from "../../../contract/errors.js";
import type { SubmissionDefaults } from "../../../contract/input/define-task.js";
import { isOperationId, OPERATION_ID_RULE } from "../../../contract/input/identifiers.js";
import { ITEM_CREDIT_BYTES } from "../../../contract/input/request-limits.js";
import {
  CALL_ID_LENGTH,
  TRANSACTION_LIMITS as LIMITS,
} from "../../../contract/input/transaction-limits.js";
import { WRITER_FIELD } from "../../../contract/worker-protocol.js";
import type { LoggedTransaction } from "../../../gen/mesh/v1/command.js";
import type { TaskDefinition } from "../../../gen/mesh/v1/task.js";
import type { Problem } from "../../../gen/mesh/v1/task_service.js";
import {
  Transaction,
  type TransactionResult,
  type TransactRequest,
  type TransactResponse,
} from "../../../gen/mesh/v1/transaction.js";
import { EMPTY_KEYRING, type Keyring } from "../../../security/encryption/keyring.js";
import { decodeResults, rejectedResult } from "../../redis/records/transaction-results.js";
import {
  defineTransaction,
  Footprint,
  type TransactionContext,
} from "../../task/define-transaction.js";
import { endedByReport } from "../../state/assignment-rules.js";
import type { AssignmentTable } from "../../state/assignment-table.js";
import type { WorkerDirectory } from "../scheduler/worker-directory.js";
import { AdditionTurns, type AdditionTurnsParts } from "./addition-turns.js";
import type { Admission } from "./admission.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import { type FlowController, SMALL_SLICE_BYTES } from "./flow-controller.js";
import { type KeyProberParts, probeKeys } from "./key-prober.js";
import type { Reserve } from "./reserve.js";
import type { KnownTypes } from "./known-types.js";
import type { RedisProgress } from "../redis-pipeline/redis-progress.js";
import { queueResetOf } from "../scheduler/queue-resets.js";
import type { SpeculativeState } from "../scheduler/speculative-state.js";
import { holdMsOf, type TransactionCall } from "../scheduler/transaction-queue.js";
import type { VariableQuota } from "./variable-quota.js";
import type { Verdicts } from "../redis-pipeline/verdicts.js";

const RETRY = { retryAfterMs: 100 };
/** How long a call waits for the one before it, which may never arrive. */
const TURN_TIMEOUT_MS = 1_000;
/** A session that is forgotten only has to send its calls again. */
const MAX_SESSIONS = 10_000;
const MIN_SECRET_LENGTH = 32;
const CALL_IDS = new RegExp(`^([0-9a-f]{${CALL_ID_LENGTH}}){1,${LIMITS.callIds}}$`);
const REJECTED: LoggedTransaction = { queue: "", conditions: [], ending: undefined, changes: [] };

export interface TransactionsParts
  extends KeyProberParts, Pick<AdditionTurnsParts, "monotonicMs" | "slackMs"> {
  readonly admission: Pick<Admission, "admitWrite" | "admitOperation">;
  readonly flowControl: Pick<FlowController, "enqueue">;
  readonly proposer: Pick<EntryProposer, "transact">;
  readonly progress: Pick<RedisProgress, "state">;
  readonly speculativeState: Pick<SpeculativeState, "withPlacement">;
  readonly table: Pick<AssignmentTable, "get">;
  readonly workers: Pick<WorkerDirectory, "get">;
  readonly types: Pick<KnownTypes, "accepts" | "rejectionMessage">;
  readonly quota: Pick<VariableQuota, "check">;
  /** Default: Redis is never full. */
  readonly reserve?: Pick<Reserve, "admit">;
  readonly verdicts: Verdicts;
  readonly defaults: SubmissionDefaults;
  readonly keyring?: Keyring | undefined;
}

/** The calls of one session in this term, by name. See `namesOf`. */
interface Session {
  /** The latest calls that were queued. */
  readonly queued: string[];
  /** The calls that wait to be proposed. */
  readonly arrived: Set<string>;
  /** Wakes the call that waits for its turn, by the call before it. */
  readonly waiters: Map<string, () => void>;
}

export class Transactions {
  readonly #parts: TransactionsParts;
  /** Ordered by last use. */
  readonly #sessions = new Map<string, Session>();
  readonly #additionTurns: AdditionTurns;

  constructor(parts: TransactionsParts) {
    this.#parts = parts;
    this.#additionTurns = new AdditionTurns(parts);
  }

  /**
   * @param toProblem converts the error of a single transaction
   * @throws QueueError if the whole call failed. With a session, it is safe to resend.
   */
  async transact(
    request: TransactRequest,
    toProblem: (error: QueueError) => Problem,
  ): Promise<TransactResponse> {
    const { proposer, verdicts, keyring = EMPTY_KEYRING } = this.#parts;
    const { sequence, settledThrough } = request;
    this.#checkCall(request);
    const sessionId = storedSessionOf(request);
    const callIds = sessionId === "" ? undefined : request.callIds;
    const footprint = new Footprint();
    const defined = this.#defineAll(request, footprint);
    const transactions = defined.map((one) => (one instanceof QueueError ? REJECTED : one));
    const creditBytes = ITEM_CREDIT_BYTES * Math.max(1, footprint.submissions) + footprint.bytes;
    // Like reports, the calls with which workers start and end attempts bypass the window.
    const isProgress =
      footprint.submissions === 0 &&
      creditBytes <= SMALL_SLICE_BYTES &&
      request.transactions.every(
        ({ attempt, mayWait }) => attempt !== undefined || mayWait === true,
      );
    const command = { session: sessionId, sequence, settledThrough, callIds, transactions };
    const resets = request.transactions.flatMap(({ resets: only }, position) =>
      only === undefined || transactions[position] === REJECTED
        ? []
        : queueResetOf(command, position, only),
    );
    if (resets.length > 0) {
      requireThat(sessionId !== "", "session", "is required for a transaction with resets");
      this.#parts.admission.admitOperation();
    }
    const call: TransactionCall = {
      command,
      footprint,
      resets,
      // A call that is held in the window would delay the calls behind it.
      holdMs: isProgress ? holdMsOf(request.transactions) : 0,
    };

    const session = sessionId === "" ? undefined : this.#sessionOf(sessionId);
    let release: () => void;
    const [previous, name] = namesOf(sequence, callIds);
    session?.arrived.add(name);
    try {
      const probing = probeKeys(this.#parts, transactions);
      if (probing !== undefined) call.keyedAdditions = await probing;
      if (
        session !== undefined &&
        sequence - 1 > settledThrough &&
        !session.queued.includes(previous)
      )
        await waitForTurn(session, previous);
      release = await this.#admit(call, isProgress ? undefined : creditBytes);
    } finally {
      session?.arrived.delete(name);
    }
    const isNeeded = (): boolean => call.results === undefined;
    const verdict = verdicts.of(
      proposer.transact(call).finally(release),
      isNeeded,
      footprint.bytes,
    );
    if (session !== undefined) {
      if (session.queued.push(name) > LIMITS.callsInFlight) session.queued.shift();
      session.waiters.get(name)?.();
    }
    for (const { queue, ending } of transactions)
      if (ending !== undefined) this.#additionTurns.recordEndedAttempt(queue);

    const respond = this.#responderFor(transactions);
    const { outcome } = await verdict;
    if (call.results !== undefined) return respond(call.results);
    const packed = outcome?.transactions?.[call.position ?? -1];
    if (packed === undefined)
      throw new QueueError("outcome_unknown", "Redis did not confirm the transactions", RETRY);
    const results = decodeResults(packed, keyring, toProblem).map((result, position) => {
      const error = defined[position];
      // Any other verdict is that of an earlier try, which was admitted before a limit was reached.
      const { rejected } = result;
      if (rejected?.code !== "overloaded") return result;
      if (error instanceof QueueError) return rejectedResult(toProblem(error));
      // Redis does not record why an earlier try was rejected, so an attempt must not give up.
      return request.transactions[position]?.writer
        ? rejectedResult({ ...rejected, field: WRITER_FIELD })
        : result;
    });
    return respond(results);
  }

  /**
   * Waits until the call may be proposed. Returns a function to call once it is committed or has failed.
   * @param creditBytes undefined if the call bypasses the window
   */
  async #admit(
    { command: { session, transactions }, footprint }: TransactionCall,
    creditBytes: number | undefined,
  ): Promise<() => void> {
    const { submissions, bytes } = footprint;
    const isLargeAddition = submissions > 0 && bytes > submissions * SMALL_SLICE_BYTES;
    const endTurn = isLargeAddition
      ? await this.#additionTurns.take(transactions[0]?.queue ?? "", submissions)
      : undefined;
    try {
      const slices = creditBytes === undefined ? [] : [creditBytes];
      const release = await this.#parts.flowControl.enqueue(
        { sender: session, mayOvertake: true },
        slices,
      )[0];
      return () => {
        release?.();
        endTurn?.();
      };
    } catch (error) {
      endTurn?.();
      throw error;
    }
  }

  /** Call it before the attempts end, while the table still names their workers. */
  #responderFor(
    transactions: readonly LoggedTransaction[],
  ): (results: TransactionResult[]) => TransactResponse {
    const { table, workers, pending, now } = this.#parts;
    const attempts = transactions.map(({ ending }) => ending && endedByReport(table, ending.value));
    return (verdicts) => {
      const nowMs = Math.floor(now());
      const results = verdicts.map((result, position) => {
        const attempt = result.applied ? attempts[position] : undefined;
        const lastFence = attempt && workers.get(attempt.nodeId)?.lastFence;
        if (attempt === undefined || lastFence === undefined) return result;
        return {
          ...result,
          outlook: { lastFence, drained: pending.isDrained(attempt.assignment.queue, nowMs) },
        };
      });
      return { results, nowMs };
    };
  }

  #checkCall({ session, secretSession, sequence, settledThrough, callIds }: TransactRequest): void {
    const { progress, admission } = this.#parts;
    if (session !== "") {
      requireThat(isOperationId(session), "session", OPERATION_ID_RULE);
      requireThat(
        secretSession !== true || session.length >= MIN_SECRET_LENGTH,
        "session",
        `must have at least ${MIN_SECRET_LENGTH} characters if secretSession is set: use a random UUID`,
      );
      const isInWindow =
        sequence > settledThrough && sequence <= settledThrough + LIMITS.callsInFlight;
      requireThat(
        isInWindow,
        "sequence",
        `must be 1 to ${LIMITS.callsInFlight} above settledThrough`,
      );
      const idsRule = `must be 1 to ${LIMITS.callIds} IDs of ${CALL_ID_LENGTH} lowercase hexadecimal digits`;
      requireThat(callIds === undefined || CALL_IDS.test(callIds), "callIds", idsRule);
    }
    // Without Redis no verdict would arrive, and every resend would add to the log.
    if (progress.state.kind !== "in-sync") {
      const message = "transactions cannot be applied until Redis is available";
      throw new QueueError("redis_unavailable", message, RETRY);
    }
    admission.admitWrite();
  }

  #defineAll(
    { transactions, within }: TransactRequest,
    footprint: Footprint,
  ): (LoggedTransaction | QueueError)[] {
    const { now, defaults, quota, reserve } = this.#parts;
    const context: TransactionContext = {
      nowMs: now(),
      defaults,
      within: within?.queues,
      completeTask: this.#completeTask,
    };
    const defined = transactions.map((transaction) => {
      const submissionsBefore = footprint.submissions;
      footprint.items += 1;
      footprint.growth.length = 0;
      try {
        const logged = defineTransaction(transaction, context, footprint);
        for (const { queue, key } of footprint.growth) if (key !== "") quota.check(queue);
        // While Redis is full, the other transactions of the call may be what frees memory.
        if (logged.ending === undefined) {
          reserve?.admit({
            writer: transaction.writer && { ...transaction.writer, within },
            tasks: footprint.submissions - submissionsBefore,
            values: footprint.growth,
            bytes: () => Transaction.encode(transaction).finish().length,
          });
        }
        return logged;
      } catch (error) {
        if (error instanceof QueueError) return error;
        throw error;
      }
    });
    for (const measure of ["submissions", "items", "bytes"] as const) {
      if (footprint[measure] <= LIMITS[measure]) continue;
      const message = `transactions has ${footprint[measure]} ${measure}: send at most ${LIMITS[measure]} per call`;
      throw new QueueError("too_many_items", message, { field: "transactions" });
    }
    return defined;
  }

  readonly #completeTask = (task: TaskDefinition, acceptsUnknownType: boolean): TaskDefinition => {
    const { types, speculativeState } = this.#parts;
    if (!acceptsUnknownType && !types.accepts(task.type, task.queue))
      throw new QueueError("unknown_type", types.rejectionMessage(task.type), { field: "type" });
    return task.retention === undefined ? speculativeState.withPlacement(task) : task;
  };

  #sessionOf(id: string): Session {
    const session = this.#sessions.get(id) ?? {
      queued: [],
      arrived: new Set(),
      waiters: new Map(),
    };
    this.#sessions.delete(id);
    this.#sessions.set(id, session);
    if (this.#sessions.size > MAX_SESSIONS)
      this.#sessions.delete(this.#sessions.keys().next().value ?? "");
    return session;
  }
}

/**
 * Qualifies a session's name with its caller's queues, unless the name is a secret. Otherwise, a caller who reused the
 * name would get another caller's results, or make its calls count as repeats. A name cannot contain the separator.
 */
function storedSessionOf({ session, secretSession, within }: TransactRequest): string {
  if (session === "") return session;
  if (secretSession === true) return `${session}\t*`;
  const scope = within && createHash("sha256").update(within.queues.toSorted().join());
  return `${session}\t${scope?.digest("base64url") ?? ""}`;
}

/** Names a call and the one before it. Copies of a process have the same sequences, but not the same call IDs. */
function namesOf(sequence: number, callIds: string | undefined): [previous: string, own: string] {
  if (callIds === undefined) return [String(sequence - 1), String(sequence)];
  return [callIds.slice(-2 * CALL_ID_LENGTH, -CALL_ID_LENGTH), callIds.slice(-CALL_ID_LENGTH)];
}

/** Resolves once the previous call of the session is queued. @throws QueueError "overloaded" */
function waitForTurn({ arrived, waiters }: Session, previous: string): Promise<void> {
  return new Promise((resolve, reject) => {
    const wake = (): void => {
      clearTimeout(timer);
      waiters.delete(previous);
      resolve();
    };
    const expire = (): void => {
      const isCurrent = waiters.get(previous) === wake;
      // The earlier call is only waiting. A rejection would make the client send this one again.
      if (isCurrent && arrived.has(previous)) {
        timer = setTimeout(expire, TURN_TIMEOUT_MS);
        return;
      }
      if (isCurrent) waiters.delete(previous);
      reject(new QueueError("overloaded", "an earlier call of this client has not arrived", RETRY));
    };
    let timer = setTimeout(expire, TURN_TIMEOUT_MS);
    waiters.set(previous, wake);
  });
}
