// Applies each committed entry to the reference model and to a Redis without faults, and compares the two.
import type { Redis } from "ioredis";
import { CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import { RedisApplier } from "../../../src/queue/redis/apply/applier.js";
import { NEVER_EXPIRES_MS, parseVariableKey } from "../../../src/queue/redis/keys.js";
import { pairsOf } from "../../../src/queue/redis/keyspace.js";
import { STEP, STEP_KIND } from "../../../src/queue/redis/records/layouts.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
  readPacked,
  readPackedSequence,
} from "../../../src/queue/redis/records/message-pack.js";
import {
  decodeRunState,
  definitionOf,
  type RunState,
} from "../../../src/queue/redis/records/run-state.js";
import { decodeResults } from "../../../src/queue/redis/records/transaction-results.js";
import type { CommittedEntry } from "../../../src/queue/state/committed-entry.js";
import { problemFrom } from "../../../src/rpc/transport/status.js";
import { EMPTY_KEYRING } from "../../../src/security/encryption/keyring.js";
import { KEYS } from "./lockstep-redis.js";
import type { Model } from "./model/model.js";
import { type Task, variableName } from "./model/tasks.js";
import { stateOf } from "./model/transactions.js";
import { check, checkEqual } from "./violation.js";

/** Returns the tasks, steps and variables that differ from the previous call, with "" for a deleted one. */
const READ_CHANGES = String.raw`
local before, now, changes = cmsgpack.unpack(redis.call("GET", "seen") or "\128"), {}, {}
for _, kind in ipairs({ "task:", "data:", "result:", "idempotent:\5" }) do
  local keys = redis.call("KEYS", ARGV[1] .. kind .. "*")
  for i, value in ipairs(keys[1] and redis.call("MGET", unpack(keys)) or {}) do now[keys[i]] = value end
end
for _, key in ipairs(redis.call("KEYS", ARGV[1] .. "steps:*")) do
  local records = {}
  repeat
    local record = redis.call("HGET", key, #records + 1)
    records[#records + 1] = record or nil
  until not record
  now[key] = table.concat(records)
end
local function add(key, value) changes[#changes + 1], changes[#changes + 2] = key, value end
for key, value in pairs(now) do if before[key] ~= value then add(key, value) end end
for key in pairs(before) do if not now[key] then add(key, "") end end
redis.call("SET", "seen", cmsgpack.pack(now))
return cmsgpack.pack(changes)`;

const STEPS_PREFIX = `${KEYS.prefix}steps:`;

/** Lists steps and then events. The model has neither links nor the marker that a retry leaves for workers. */
function describeSteps(packed: Buffer): string[] {
  const steps: string[] = [];
  const events: string[] = [];
  for (const record of readPackedSequence(packed).map((one) => asArray(one))) {
    const [kind, name] = [asNumber(record[STEP.KIND]), asText(record[STEP.NAME])];
    const text = `${name}=${asText(record[STEP.VALUE])}`;
    if (kind === STEP_KIND.EVENT) events.push(`event ${text}`);
    else if (kind !== STEP_KIND.LINK && !name.startsWith("taskmesh:retried:"))
      steps.push(`${kind} ${text}`);
  }
  return [...steps, ...events];
}

export class EntryChecker {
  readonly #applier: RedisApplier;
  readonly #states = new Map<string, RunState & { readonly data: string }>();
  /** Separately stored data and results, by key. */
  readonly #texts = new Map<string, string>();
  readonly #steps = new Map<string, string[]>();
  readonly #variables = new Map<string, { text: string; untilMs: number }>();

  constructor(
    readonly redis: Redis,
    readonly model: Model,
  ) {
    this.#applier = new RedisApplier({ redis, keys: KEYS });
  }

  async apply(entry: CommittedEntry): Promise<void> {
    const { index } = entry;
    // The entry's own batch holds large payloads as bytes.
    const batch = entry.batch && CommandBatch.decode(CommandBatch.encode(entry.batch).finish());
    // The log starts with a no-op, which caches the script. From then on, Redis runs these two in order.
    const [[outcome], changes] = await Promise.all([
      this.#applier.apply([entry]),
      this.redis.callBuffer("EVAL", READ_CHANGES, 0, KEYS.prefix),
    ]);
    if (batch === undefined) return;
    for (const [key, value] of pairsOf(asArray(readPacked(changes as Buffer))))
      this.#store(asText(key), asBytes(value));
    const calls = batch.commands.flatMap(({ kind }) =>
      kind?.$case === "transact" ? kind.value : [],
    );
    const results = outcome?.transactions?.map((packed) =>
      decodeResults(packed, EMPTY_KEYRING, problemFrom),
    );
    this.model.apply(index, batch, {
      isRemoved: (id) => !this.#states.has(id),
      isSuspended: (id) => this.#states.get(id)?.suspension !== undefined,
      isApplied: (call, position) => results?.[calls.indexOf(call)]?.[position]?.applied === true,
    });
    const { tasks } = this.model;
    for (const id of this.#states.keys())
      check(tasks.byId.has(id), "model", `${id} should not exist`);
    for (const task of tasks.byId.values()) this.#compare(task);
    for (const name of new Set([...tasks.variables.keys(), ...this.#variables.keys()])) {
      const [found, expected] = [this.#variables, tasks.variables].map((all) => {
        const { text, untilMs = 0 } = all.get(name) ?? {};
        return untilMs > batch.atMs
          ? `${text} until ${Math.min(untilMs, NEVER_EXPIRES_MS)}`
          : undefined;
      });
      checkEqual(found, expected, "model", `the variable ${name}`);
    }
  }

  #store(key: string, value: Buffer): void {
    if (key.startsWith(KEYS.task(""))) {
      const id = key.slice(KEYS.task("").length);
      if (value.length === 0) return void this.#states.delete(id);
      const state = decodeRunState(value);
      this.#states.set(id, { ...state, data: definitionOf(state).data });
    } else if (key.startsWith(KEYS.idempotent(""))) {
      const parts = parseVariableKey(key);
      const name = variableName(parts.queue, parts.taskId, parts.key);
      if (value.length === 0) return void this.#variables.delete(name);
      const [untilMs, fields] = readPackedSequence(value);
      this.#variables.set(name, { text: asText(asArray(fields)[1]), untilMs: asNumber(untilMs) });
    } else if (key.startsWith(STEPS_PREFIX)) {
      this.#steps.set(key.slice(STEPS_PREFIX.length), describeSteps(value));
    } else this.#texts.set(key, value.toString());
  }

  #compare(task: Task): void {
    const { id } = task;
    const state = this.#states.get(id);
    check(state !== undefined, "model", `${id} is missing, but should be ${task.status}`);
    const compare = (field: string, found: unknown, expected: unknown): void => {
      if (found !== expected) checkEqual(found, expected, "model", `the ${field} of ${id}`);
    };
    const { result, listing } = state;
    compare("status", TaskStatus[state.status].toLowerCase(), task.status);
    compare("attempt count", state.attempts, task.attempts);
    compare("priority", state.priority, task.priority);
    compare("data", state.data || this.#texts.get(KEYS.data(id)), task.data);
    compare(
      "result",
      result.kind === "inline" ? result.text : (this.#texts.get(KEYS.result(id)) ?? ""),
      task.result,
    );
    compare("list of steps", this.#steps.get(id) ?? [], [
      ...task.steps.recorded.map(({ kind, name, value }) => `${kind} ${name}=${value}`),
      ...Array.from(task.steps.events, ([wait, { value }]) => `event ${wait}=${value}`),
    ]);
    compare("external ID", listing?.externalId, task.externalId);
    if (task.status === "running")
      compare("owner", `${state.workerId} ${state.fence}`, `${task.workerId} ${task.fence}`);
    const isDelayed = task.status === "scheduled" && task.runAtMs > this.model.tasks.nowMs;
    if (isDelayed && task.runAtMs < Infinity) compare("start time", state.runAtMs, task.runAtMs);
    if (listing === undefined) return;
    compare("state", listing.state, stateOf(task));
    compare("rank", listing.rank, task.rank);
    compare("number of blocking children", listing.blockers, this.model.tasks.blockersOf(task));
  }
}
