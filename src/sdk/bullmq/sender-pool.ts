// Keeps a queue's bulk additions from delaying the other queues of the process. A sender keeps all its transactions in
// order, and all queues normally share one. A queue that has much to send uses its own until it has caught up.
import type { Transaction, TransactionResult } from "../../gen/mesh/v1/transaction.js";
import { totalWeightOf, type TransactionSender } from "../../rpc/calls/transaction-sender.js";
import { UnavailableError } from "../../rpc/calls/client-errors.js";
import { OutageClock } from "../../rpc/transport/outage-clock.js";
import { startTimer } from "../../worker/attempts/real-time.js";

/** How much one queue may have in the shared sender, in bytes. */
const MAX_SHARED_WEIGHT = 256 * 1_024;
/** A sender is reused, because the leader predicts nothing for a new session. */
const MAX_SPARE_SENDERS = 16;

type Sender = Pick<TransactionSender, "send">;

/** The unfinished transactions of one queue. */
interface Sequence {
  sender: Sender;
  count: number;
  weight: number;
  /** Those that wait for the earlier ones in the shared sender, in order. */
  readonly held: Set<() => void>;
  sharedCount: number;
}

export class SenderPool {
  readonly #createSender: () => Sender;
  readonly #outage: OutageClock;
  readonly #shared: Sender;
  readonly #spares: Sender[] = [];
  readonly #sequences = new Map<string, Sequence>();

  constructor(createSender: () => Sender, outage = OutageClock.FIXED) {
    this.#outage = outage;
    this.#createSender = createSender;
    this.#shared = createSender();
  }

  /** Transactions with the same `orderKey` apply in call order. See `TransactionSender.send`. */
  async send(
    orderKey: string,
    transaction: Transaction,
    timeoutMs: number,
  ): Promise<TransactionResult> {
    const sequence = this.#sequences.get(orderKey) ?? {
      sender: this.#shared,
      count: 0,
      weight: 0,
      held: new Set(),
      sharedCount: 0,
    };
    const weight = totalWeightOf(transaction);
    this.#sequences.set(orderKey, sequence);
    sequence.count += 1;
    sequence.weight += weight;
    if (sequence.sender === this.#shared && sequence.weight > MAX_SHARED_WEIGHT)
      sequence.sender = this.#spares.pop() ?? this.#createSender();
    const isShared = sequence.sender === this.#shared;
    if (isShared) sequence.sharedCount += 1;
    try {
      return await (isShared || sequence.sharedCount === 0
        ? sequence.sender.send(transaction, timeoutMs)
        : sendLater(sequence, transaction, timeoutMs, this.#outage));
    } finally {
      sequence.count -= 1;
      sequence.weight -= weight;
      if (isShared) sequence.sharedCount -= 1;
      if (sequence.sharedCount === 0) for (const send of sequence.held) send();
      if (sequence.count === 0) this.#close(orderKey, sequence);
    }
  }

  #close(orderKey: string, { sender }: Sequence): void {
    this.#sequences.delete(orderKey);
    if (sender !== this.#shared && this.#spares.length < MAX_SPARE_SENDERS)
      this.#spares.push(sender);
  }
}

/** The wait counts toward the timeout, because the transactions ahead may wait out a whole outage. */
function sendLater(
  { sender, held }: Sequence,
  transaction: Transaction,
  timeoutMs: number,
  outage: OutageClock,
): Promise<TransactionResult> {
  const sinceMs = performance.now();
  return new Promise((resolve, reject) => {
    const send = (): void => {
      held.delete(send);
      stopTimer();
      resolve(sender.send(transaction, timeoutMs, sinceMs));
    };
    const expire = (): void => {
      if (outage.leftMs(-Infinity, timeoutMs) > 0) {
        stopTimer = startTimer(timeoutMs, expire);
        return;
      }
      held.delete(send);
      reject(
        new UnavailableError(
          "overloaded",
          `not sent: the queue's earlier calls had no response for ${timeoutMs} ms`,
        ),
      );
    };
    let stopTimer = startTimer(timeoutMs, expire);
    held.add(send);
  });
}
