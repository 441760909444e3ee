// Stores a state with any kind of key that the ledger guards, and lists the ways to damage a key.
import type { Redis } from "ioredis";
import { StepKind } from "../../../../src/gen/mesh/v1/steps.js";
import {
  KeyScope,
  OnParentFailure,
  type TaskDefinition,
} from "../../../../src/gen/mesh/v1/task.js";
import type { Change } from "../../../../src/gen/mesh/v1/transaction.js";
import { KEY_KINDS, type KeyKind } from "../../../../src/queue/redis/key-kinds.js";
import { MAX_EXACT_WAITS } from "../../../../src/queue/redis/records/run-state.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import * as command from "../../../support/queue/redis/applied-log.js";
import { changes, idOf, taskRef, transaction } from "../../../support/transactions.js";
import type { LoggedRedis } from "./stored-content.js";
import { QUEUE, transact } from "./transaction-log.js";

const { AT_MS, definition, submit } = command;
const LARGE = JSON.stringify("x".repeat(3_000));
/** More ancestors than one command updates, and more dependencies than a task tracks exactly. */
const CHAIN_LENGTH = MAX_EXACT_WAITS + 2;
/** The chain makes the state four times as large, so only these get it. */
const KINDS_OF_CHAIN = new Set<KeyKind | undefined>([
  KEY_KINDS.staleBranches,
  KEY_KINDS.failureDependents,
]);

/** Only earlier releases write `noticed`. */
export const GUARDED_KINDS = Object.values(KEY_KINDS).filter(
  (kind) => kind.guard !== undefined && kind !== KEY_KINDS.noticed,
);

export const DAMAGES: [string, (redis: Redis, key: string) => Promise<unknown>][] = [
  ["is missing", (redis, key) => redis.del(key)],
  ["has the wrong type", (redis, key) => redis.multi().del(key).rpush(key, "other").exec()],
  [
    "has lost a part",
    async (redis, key) => {
      const type = await redis.type(key);
      if (type === "hash") return redis.hdel(key, "usage", "job-2");
      return type === "zset" ? redis.zpopmin(key) : redis.set(key, "");
    },
  ],
];

/** Of the tasks in the chain, only the first is included. @throws if the state has no key of this kind */
export async function keysOf({ redis, log }: LoggedRedis, { name }: KeyKind): Promise<string[]> {
  const all = await redis.keys(log.keys.prefix + name.replace(/<\w+>/g, "*"));
  const keys = all.filter((key) => !/link[1-9]/.test(key)).sort();
  if (keys.length === 0) throw new Error(`add a key of the kind ${name} to storeState`);
  return keys;
}

export function step(taskId: string, name: string): command.CommandKind {
  const steps = [{ taskId, fence: 1, kind: StepKind.RUN, name, value: "1" }];
  return { $case: "recordSteps", value: { steps } };
}

/** A call of one client session. */
export function call(sequence: number, ...list: Change[]): command.CommandKind {
  return transact([transaction(QUEUE, list)], { session: "s", sequence });
}

export function child(
  id: string,
  parent: string,
  fields?: Partial<TaskDefinition>,
): TaskDefinition {
  return definition(id, { parent, joinsParent: true, joinsAncestors: true, ...fields });
}

/** `p` is pending, `s` scheduled, `r` running, `c` completed, `d` dead and `x` cancelled. Listed task 1 is completed. */
export async function storeState(log: command.AppliedLog, kind?: KeyKind): Promise<void> {
  log.version = SUPPORTED_VERSION;
  log.orderedQueues = ["default"];
  const chain = Array.from(
    { length: KINDS_OF_CHAIN.has(kind) ? CHAIN_LENGTH : 1 },
    (_, n) => `link${n}`,
  );
  await log.append([
    submit(
      definition("p", { data: LARGE, idempotencyKey: "i", concurrencyKey: "k" }),
      definition("s", { runAtMs: AT_MS + 1_000, uniqueKey: "u", deadlineMs: 9_000 }),
      definition("c", { data: LARGE }),
      "d",
      definition("x", { retention: { deadMs: 10 } }),
      definition("debounced", { debounce: { key: "b", delayMs: 5 }, runAtMs: AT_MS + 5 }),
      definition("after", { after: ["d", "r"], holdsDependencies: true }),
      "r",
      "plain-dead",
      definition("dead-head", { concurrencyKey: "blocked" }),
      child("bound", "dead-head", { onParentFailure: OnParentFailure.CANCEL }),
      child("of-c", "c"),
      child("of-r", "r"),
      child("duplicate", "r", { uniqueKey: "u", adoptsDuplicate: true }),
      ...chain.map((id, n) => (n === 0 ? id : child(id, `link${n - 1}`))),
      definition("wide", { after: chain, holdsDependencies: true }),
    ),
    submit("plain-cancelled", definition("counted", { countedByQueue: true, queueRetention: {} })),
    call(
      1,
      changes.list(1, {}, { uniqueKey: "job", keyScope: KeyScope.QUEUE }),
      changes.list(2, {}, { uniqueKey: "job-2", keyScope: KeyScope.QUEUE }),
      changes.list(4, {}, { uniqueKey: "job-4", keyScope: KeyScope.QUEUE }),
      changes.set("k", "v"),
      changes.increment("counter"),
      changes.set({ key: "own", owner: taskRef(idOf(1)) }, "v"),
    ),
    command.assign(["r", "c", "d", "plain-dead", "dead-head", "of-c", "of-r", "counted", idOf(1)]),
    step("r", "one"),
    step("c", "one"),
  ]);
  await log.append([
    command.finish(
      ...["of-c", "of-r", "c", "counted", idOf(1)].map((id) => command.completed(id, 1, LARGE)),
      command.dead("d", 1),
      command.dead("plain-dead", 1),
      command.dead("dead-head", 1),
    ),
    command.operate("op", AT_MS + 60_000, command.cancel("x")),
    command.cancel("plain-cancelled", ...chain),
  ]);
}
