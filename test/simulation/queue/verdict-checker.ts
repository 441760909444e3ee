// Compares the verdicts of a Redis without faults with the leader's predictions, and with the responses to calls.
import type { TransactCommand } from "../../../src/gen/mesh/v1/command.js";
import type { TransactionResult, TransactRequest } from "../../../src/gen/mesh/v1/transaction.js";
import type { TransactionCall } from "../../../src/queue/leader/scheduler/transaction-queue.js";
import type { Coverage } from "./coverage.js";
import { check, checkEqual } from "./violation.js";

type Results = readonly TransactionResult[];

interface FirstTry {
  readonly index: number;
  readonly term: number;
  readonly results: Results;
  wasPredicted: boolean;
}

/** Only the leader knows the outlook and the reason for a rejection. A prediction omits a report's optional fields. */
const comparable = (results: Results) =>
  results.map(({ rejected, reports, ...rest }) => ({
    ...rest,
    outlook: undefined,
    reports: reports.map((report) => ({ omitsValue: undefined, ...report })),
    isRejected: rejected !== undefined,
  }));

export class VerdictChecker {
  /** The last entry whose verdict a client has received from Redis. */
  reportedIndex = 0;
  /** The calls of each session, in the order of their sequences. */
  readonly #sessions = new Map<string, { settledThrough: number; readonly calls: FirstTry[] }>();

  constructor(readonly coverage: Coverage) {}

  /** Call it for each call of a committed entry, even if no client waits for its response. */
  checkCommitted(
    { command, results: predicted }: TransactionCall,
    { index, term }: Pick<FirstTry, "index" | "term">,
    results: Results,
  ): void {
    const { sequence, settledThrough } = command;
    const session = this.#sessions.get(command.session) ?? { settledThrough: 0, calls: [] };
    const isAwaited = command.session === "" || sequence > session.settledThrough;
    // Redis forgets the results of a call once its caller has them.
    const expected = isAwaited ? results : (session.calls[sequence - 1]?.results ?? []);
    if (predicted !== undefined) {
      this.coverage.count("predicted verdict");
      checkEqual(
        comparable(predicted),
        comparable(expected),
        "prediction",
        `the result of ${nameOf(command)}`,
      );
    }
    if (results.some(({ rejected }) => rejected)) this.coverage.count("rejected transaction");
    if (command.session === "") return;
    this.#sessions.set(command.session, session);
    session.settledThrough = Math.max(session.settledThrough, settledThrough);
    check(
      sequence <= session.calls.length + 1,
      "order",
      `${nameOf(command)} overtook an earlier call`,
    );
    const first = (session.calls[sequence - 1] ??= { index, term, results, wasPredicted: false });
    first.wasPredicted ||= predicted !== undefined;
    if (first.term < term) this.coverage.count("resend to a new leader");
    if (!isAwaited) this.coverage.count("resend of a settled call");
  }

  checkResponse(request: TransactRequest, results: Results): void {
    const session = this.#sessions.get(`${request.session}\t${request.secretSession ? "*" : ""}`);
    if (request.sequence <= (session?.settledThrough ?? 0)) return;
    const first = session?.calls[request.sequence - 1];
    check(first !== undefined, "response", `${nameOf(request)} returned, but is not committed`);
    checkEqual(
      comparable(results),
      comparable(first.results),
      "response",
      `the result of ${nameOf(request)}`,
    );
    if (!first.wasPredicted) this.reportedIndex = Math.max(this.reportedIndex, first.index);
  }
}

const nameOf = ({ session, sequence }: Pick<TransactCommand, "session" | "sequence">): string =>
  `call ${sequence} of session "${session}"`;
