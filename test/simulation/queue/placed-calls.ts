// Observes the calls of Transact that the leader places in an entry. The log does not hold their predicted results.
import type { TransactCommand } from "../../../src/gen/mesh/v1/command.js";
import {
  type TransactionCall,
  TransactionQueue,
} from "../../../src/queue/leader/scheduler/transaction-queue.js";

const calls = new WeakMap<TransactCommand, TransactionCall>();
const placed: TransactionCall[] = [];
const { prototype } = TransactionQueue;
const [add, take] = [Reflect.get(prototype, "add"), Reflect.get(prototype, "take")];

prototype.add = function (call) {
  calls.set(call.command, call);
  return add.call(this, call);
};

prototype.take = function (...args) {
  const commands = take.apply(this, args);
  placed.push(...commands.flatMap(({ kind }) => calls.get(kind?.value as TransactCommand) ?? []));
  return commands;
};

/** Returns those of the entry that is being proposed. */
export const takePlacedCalls = (): TransactionCall[] => placed.splice(0);
