// Tests with seeded logs that transactions never break the apply script, and that their effect depends only on the log.
import type { Redis } from "ioredis";
import { expect, it } from "vitest";
import { KeyScope, TaskState, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { Change, Condition } from "../../../../src/gen/mesh/v1/transaction.js";
import { type AuditFinding, RedisAudit } from "../../../../src/queue/redis/audit.js";
import { type DumpPiece, RedisDump } from "../../../../src/queue/redis/dump.js";
import { RedisRestorer } from "../../../../src/queue/redis/restorer.js";
import { uniqueKeyOf } from "../../../../src/queue/state/definition-rules.js";
import type { CommittedEntry } from "../../../../src/queue/state/committed-entry.js";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { seededRandom } from "../../../../src/rpc/links/link-table.js";
import {
  changes as change,
  childOf,
  conditions as is,
  ending,
  idOf,
  outcomes,
  placements,
  taskRef,
  transaction,
} from "../../../support/transactions.js";
import * as command from "../../../support/queue/redis/applied-log.js";
import { splitLog } from "./random-log.js";
import { type LoggedRedis, withTwoRedis } from "./stored-content.js";
import { QUEUE, transact, TransactionLog } from "./transaction-log.js";

const SEEDS = Array.from(
  { length: Number(process.env["TRANSACTION_SEEDS"] ?? 20) },
  (_, n) => n + 1,
);
const ENTRIES = 60;
const TASKS = 7;
const LARGE = JSON.stringify("x".repeat(3_000));
const { PENDING, COMPLETED, DEAD, CANCELLED, DELAYED } = TaskState;

const freshRedis = withTwoRedis();
const signal = new AbortController().signal;

/** Generates commands over a few tasks and keys, so that they interact. */
class LogGenerator {
  atMs = command.AT_MS;
  readonly #random: () => number;
  readonly #fences = new Map<string, number>();

  /** The first entry of the latest mesh version. */
  readonly #upgradeIndex: number;

  constructor(seed: number) {
    this.#random = seededRandom(seed);
    this.#upgradeIndex = this.#pick(0, 0, ENTRIES / 4, Infinity);
  }

  below(limit: number): number {
    return Math.floor(this.#random() * limit);
  }

  entry(index: number): CommittedEntry {
    this.atMs += this.below(10);
    const commands = this.#some(3, () => this.#command(index));
    return command.entry(
      index,
      commands,
      this.atMs,
      index < this.#upgradeIndex ? undefined : SUPPORTED_VERSION,
    );
  }

  #pick<T>(...values: T[]): T {
    return values[this.below(values.length)] as T;
  }

  #maybe<T>(value: T): T | undefined {
    return this.below(3) === 0 ? value : undefined;
  }

  #some<T>(most: number, make: () => T): T[] {
    return Array.from({ length: 1 + this.below(most) }, make);
  }

  #id = (): string => idOf(this.below(TASKS));
  #ref = () =>
    taskRef(
      this.#pick<Parameters<typeof taskRef>[0]>(
        this.#id(),
        this.#id(),
        { link: "link" },
        { uniqueKey: "u" },
      ),
    );
  #variable = () => ({ key: this.#pick("a", "n", "link"), owner: this.#maybe(this.#ref()) });
  #json = (): string => this.#pick(LARGE, `[${LARGE}]`, String(this.below(100)));

  #command(index: number): command.CommandKind {
    const id = this.#id();
    const call = (list: ReturnType<typeof transaction>[], session = "") => {
      const sequence = 1 + Math.floor(index / 2);
      return transact(list, { session, sequence, settledThrough: sequence - 1 }, this.atMs);
    };
    const plain = () =>
      transaction(QUEUE, [change.increment("number"), ...this.#changes()], {
        conditions: this.#maybe([this.#condition()]) ?? [],
      });
    const run = (): command.CommandKind => {
      const fence = this.#fences.get(id);
      if (fence === undefined) {
        this.#fences.set(id, index);
        return command.assign([id]);
      }
      this.#fences.delete(id);
      const { completed, dead, failed } = outcomes;
      const outcome = this.#pick<ReturnType<typeof completed | typeof dead | typeof failed>>(
        completed(this.#json()),
        completed(LARGE),
        dead("d"),
        failed("f"),
      );
      const end = ending(id, fence, this.below(8) === 0 ? undefined : outcome);
      return call([transaction(QUEUE, this.#changes(), end)]);
    };
    const status = this.#pick(TaskStatus.COMPLETED, TaskStatus.DEAD, TaskStatus.CANCELLED);
    const native = () =>
      this.#pick(
        ...[command.promote(5), command.cancel(id), command.retry(id), command.drop(id)],
        command.submit(command.definition(id, { runAtMs: this.atMs })),
        command.submit(command.definition(id, { after: [this.#id()], holdsDependencies: true })),
        command.expire(5, { status, endedBeforeMs: this.atMs - 30, maxCount: 5 }),
        command.settle(),
      );
    const transactions = () => call(this.#some(2, plain), this.#pick("", "s"));
    return this.#pick(run, run, run, transactions, transactions, native)();
  }

  #condition(): Condition {
    const state = this.#pick(PENDING, COMPLETED, DELAYED);
    const condition = this.#pick(
      is.task({ ...this.#ref(), states: this.#maybe([state]) ?? [] }),
      is.task(this.#ref(), { blocked: true }),
      is.variable(this.#variable(), { atLeast: this.#maybe(1) }),
      is.anyTask(state),
    );
    return this.#pick(condition, is.not(condition));
  }

  #changes(): Change[] {
    return this.#some(3, () => this.#change());
  }

  #change(): Change {
    const placement = this.#pick(
      ...[undefined, undefined, placements.front, placements.back, placements.at(this.atMs + 15)],
      placements.park({ forChildren: true, notice: "woke", delayMs: this.#pick(0, 10) }),
      placements.park({ held: true, front: true }),
    );
    const parentage = this.#maybe(childOf(this.#ref(), { onFailure: this.below(4) }));
    const listing = { rank: this.below(3), placement, parentage };
    const keyed = this.#maybe({ uniqueKey: "u", keyScope: KeyScope.QUEUE });
    const finished = placements.finished(
      this.atMs - 5,
      this.#pick("completed", "dead"),
      this.#json(),
    );
    const submitted = this.below(6) === 0 ? { ...listing, placement: finished } : listing;
    // A key that ends with the external ID is indexed differently.
    const named = keyed && this.#pick({}, { externalId: "u" }, { externalId: "u" });
    const submit = () => {
      const list = this.#maybe("other");
      const request = { data: this.#json(), requires: list ? [list] : [], ...keyed };
      return change.list(this.below(TASKS), { ...submitted, ...named, list }, request);
    };
    const fields = { data: this.#maybe(this.#json()), priority: this.#maybe(this.below(2)) };
    const value = this.#pick<Parameters<typeof change.set>[1]>("text", 1, this.#ref(), undefined);
    return this.#pick(
      ...[submit, submit, submit],
      () => change.submit({ id: this.#id(), concurrencyKey: this.#maybe("k"), ...keyed }),
      () => change.submit({ id: "01K0000000000001" }, { numbered: true, ...listing }),
      () => change.edit(this.#id(), { ...fields, externalId: this.#maybe("late") }),
      () => change.edit(this.#ref(), { ...listing, detaches: this.below(4) === 0 }),
      () => change.edit(this.#ref(), { placement: placements.release, parentage }),
      () => this.#pick(change.cancel(this.#ref()), change.delete(this.#ref(), this.below(2) === 0)),
      () => change.trim({ state: this.#pick(COMPLETED, DEAD, CANCELLED), keep: this.below(3) }),
      () => change.set(this.#variable(), value, { ttlMs: this.#maybe(20) }),
      () => change.publish("notice", { subject: this.#ref(), withResult: true, withNumber: true }),
      () => this.#pick(change.reportTask(this.#ref()), change.reportVariable(this.#variable())),
      () => change.branch([this.#condition()], this.#changes(), this.below(2) === 0),
    )();
  }
}

function logOf(generator: LogGenerator): CommittedEntry[] {
  return Array.from({ length: ENTRIES }, (_, n) => generator.entry(n + 1));
}

/** Every key but those that match, with its value. */
async function contentOf(redis: Redis, omitted = /^$/): Promise<Record<string, unknown>> {
  const keys = (await redis.keys("*")).filter((key) => !omitted.test(key));
  const read = async (key: string): Promise<[string, unknown]> => {
    const type = await redis.type(key);
    if (type === "zset") return [key, await redis.zrange(key, 0, "-1", "WITHSCORES")];
    if (key.endsWith(":listed-keys")) return [key, await redis.hgetall(key)];
    const bytes = await (type === "string" ? redis.getBuffer(key) : redis.dumpBuffer(key));
    return [key, bytes?.toString("latin1")];
  };
  return Object.fromEntries(await Promise.all(keys.map(read)));
}

async function findingsOf({ redis, log }: LoggedRedis): Promise<AuditFinding[]> {
  const findings: AuditFinding[] = [];
  const audit = new RedisAudit({ redis, keys: log.keys, onFinding: (one) => findings.push(one) });
  await audit.checkAll(signal);
  await audit.checkCounts(signal);
  expect(await log.applier.scrubber.findDamage()).toEqual([]);
  return findings;
}

/** Takes a snapshot of `source` while `advance` applies more entries, and restores it in a new Redis. */
async function restoredCopy(source: LoggedRedis, advance: () => Promise<unknown>) {
  const dump = await RedisDump.begin({
    ...source,
    keys: source.log.keys,
    maxItemsPerPiece: 2,
    rejectsDamage: true,
  });
  if (dump === undefined) throw new Error("the dump did not begin");
  const content: DumpPiece[] = [];
  await advance();
  for await (const piece of dump.pieces()) {
    content.push(piece);
    await advance();
  }
  const copy = await freshRedis(1);
  await new RedisRestorer(copy.redis, copy.log.keys).restore(
    { index: dump.index, term: 1, content, hasCompletedTasks: true },
    { foundIndex: 0, leaderTerm: 1, signal },
  );
  return copy;
}

it.each(SEEDS)("log %i gives the same bytes and outcomes however it is split", async (seed) => {
  const generator = new LogGenerator(seed);
  const log = logOf(generator);
  const [single, batched] = [await freshRedis(0), await freshRedis(1)];
  const apply = async ({ log: { applier } }: LoggedRedis, lengths: number[]) => {
    const all = [];
    for (const piece of splitLog(log, lengths)) all.push(...(await applier.apply(piece)));
    return all;
  };

  expect(await apply(batched, [2 + generator.below(30), 7])).toEqual(await apply(single, [1]));
  expect(await contentOf(batched.redis)).toEqual(await contentOf(single.redis));
  expect(await findingsOf(batched)).toEqual([]);
});

it.each(SEEDS)("log %i gives the same state after a snapshot that it overlapped", async (seed) => {
  const generator = new LogGenerator(-seed);
  const log = logOf(generator);
  const index = 20 + generator.below(20);
  const source = await freshRedis(0);
  await source.log.applier.apply(log.slice(0, index));
  const rest = log.slice(index);

  const copy = await restoredCopy(source, async () => {
    const entries = rest.splice(0, generator.below(6));
    if (entries.length > 0) await source.log.applier.apply(entries);
  });
  if (rest.length > 0) await source.log.applier.apply(rest);
  await copy.log.applier.apply(log.slice(index));

  const notInSnapshots = /:(events|applied|large-events|settings)$/;
  const expected = await contentOf(source.redis, notInSnapshots);
  expect(await contentOf(copy.redis, notInSnapshots)).toEqual(expected);
  expect(await findingsOf(copy)).toEqual([]);
});

it.each(SEEDS)("log %i has the same effect with the layouts of mesh version 7", async (seed) => {
  const log = logOf(new LogGenerator(1_000 + seed));
  const keyed = command.definition("new", { uniqueKey: "u", keyScope: KeyScope.QUEUE });
  const observe = async ({ log: { applier, reader } }: LoggedRedis, version: number) => {
    const seen = [];
    for (const piece of splitLog(log, [4])) {
      const entries = piece.map(({ batch, ...rest }) => ({
        ...rest,
        batch: batch && { ...batch, version },
      }));
      seen.push(
        await applier.apply(entries),
        await reader.getTasks(Array.from({ length: TASKS }, (_, n) => idOf(n))),
        await reader.uniqueKeyOwners([uniqueKeyOf(keyed)]),
        await reader.newestWithKey([keyed]),
        await reader.listIds({ uniqueKey: "u", limit: TASKS, waitLimitMs: 60_000 }),
      );
    }
    return seen;
  };

  expect(await observe(await freshRedis(0), SUPPORTED_VERSION)).toEqual(
    await observe(await freshRedis(1), 7),
  );
});

it("a snapshot keeps a large result that a later entry copies and then deletes", async () => {
  const mesh = new TransactionLog(await freshRedis(0));
  await mesh.run([change.list(0), change.list(1)]);
  await mesh.finish(1, outcomes.completed(LARGE));
  const later = [[change.edit(idOf(1), { parentage: childOf(idOf(0)) }), change.delete(idOf(1))]];

  const copy = await restoredCopy(mesh.store, () =>
    Promise.all(later.splice(0).map((one) => mesh.run(one))),
  );
  await copy.log.applier.apply(mesh.store.log.entries.slice(-1));
  expect(await new TransactionLog(copy).variables(0)).toEqual({ "result/1": LARGE });
});
