// Applies each committed entry to the reference model and to a Redis without faults, and compares the two.
import type { Redis } from "ioredis";
import { CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import { TaskStatus } from "../../../src/gen/mesh/v1/task.js";
import type { TransactionResult } from "../../../src/gen/mesh/v1/transaction.js";
import { NEVER_EXPIRES_MS, parseVariableKey } from "../../../src/queue/redis/keys.js";
import { Fact, FactType } from "../../../src/gen/mesh/v1/workflow.js";
import { STEP, STEP_KIND } from "../../../src/queue/redis/records/layouts.js";
import {
  asArray,
  asBytes,
  asNumber,
  asText,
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
import { applyWithoutFaults } from "./faultless-redis.js";
import { KEYS } from "./lockstep-redis.js";
import type { Model, Proposal } from "./model/model.js";
import { type Task, variableName } from "./model/tasks.js";
import { stateOf } from "./model/transactions.js";
import { check, checkEqual } from "./violation.js";

const STEPS_PREFIX = `${KEYS.prefix}steps:`;

/** Lists steps and then events. The model has neither links nor the marker that a retry leaves for workers. */
function describeSteps(packed: Buffer): string[] {
  const steps: string[] = [];
  const events: string[] = [];
  for (const record of readPackedSequence(packed).map((one) => asArray(one))) {
    const [kind, name] = [asNumber(record[STEP.KIND]), asText(record[STEP.NAME])];
    const value = record[STEP.VALUE];
    if (kind === STEP_KIND.FACT) {
      const bytes = typeof value === "number" ? value : asBytes(value).length;
      steps.push(describeFact(Fact.decode(asBytes(record[STEP.FACT])), bytes));
      continue;
    }
    const text = `${name}=${asText(value)}`;
    if (kind === STEP_KIND.EVENT) events.push(`event ${text}`);
    else if (kind !== STEP_KIND.LINK && !name.startsWith("taskmesh:retried:"))
      steps.push(`${kind} ${text}`);
  }
  return [...steps, ...events];
}

const describeFact = ({ type, name }: Fact, valueBytes: number): string =>
  `${FactType[type]} ${name} ${valueBytes}`;

export class EntryChecker {
  readonly #states = new Map<string, RunState & { readonly data: string }>();
  /** Separately stored data and results, by key. */
  readonly #texts = new Map<string, string>();
  readonly #steps = new Map<string, string[]>();
  readonly #variables = new Map<string, { text: string; untilMs: number }>();

  constructor(
    readonly redis: Redis,
    readonly model: Model,
  ) {}

  /** Returns the results of each call of Transact. */
  async apply(entry: CommittedEntry, proposal: Proposal): Promise<TransactionResult[][]> {
    const { index } = entry;
    // The entry's own batch holds large payloads as bytes.
    const batch = entry.batch && CommandBatch.decode(CommandBatch.encode(entry.batch).finish());
    const { outcome, changes } = await applyWithoutFaults(this.redis, entry);
    if (batch === undefined) return [];
    for (const [key, value] of changes) this.#store(key.toString(), value);
    const calls = batch.commands.flatMap(({ kind }) =>
      kind?.$case === "transact" ? kind.value : [],
    );
    const results = (outcome?.transactions ?? []).map((packed) =>
      decodeResults(packed, EMPTY_KEYRING, problemFrom),
    );
    const expected = this.model.apply(
      index,
      batch,
      {
        isRemoved: (id) => !this.#states.has(id),
        isSuspended: (id) => this.#states.get(id)?.suspension !== undefined,
        alertsOf: (id) =>
          [...this.#states.values()].map(definitionOf).filter(({ alertFor }) => alertFor === id),
        isApplied: (call, position) => results[calls.indexOf(call)]?.[position]?.applied === true,
      },
      proposal,
    );
    checkEqual(outcome?.contradictions ?? [], [], "model", `what contradicts entry ${index}`);
    for (const [call, outcomes] of expected) {
      const found = results[calls.indexOf(call)]?.map(({ applied, number, reports, rejected }) => ({
        applied,
        number,
        tags: reports.map(({ tag }) => tag),
        isRejected: rejected !== undefined,
      }));
      checkEqual(found, outcomes, "model", `the verdict of call ${call.sequence}`);
    }
    this.#compareAll(batch.atMs);
    for (const { kind } of batch.commands)
      for (const { taskId, sequence } of kind?.$case === "assign" ? kind.value.assignments : []) {
        // An assignee finds the data of a listed task by its sequence.
        const stored = this.#states.get(taskId)?.sequence;
        checkEqual(sequence, stored, "assignment", `the sequence of ${taskId}`);
      }
    return results;
  }

  #compareAll(nowMs: number): void {
    const { tasks } = this.model;
    for (const id of this.#states.keys())
      check(tasks.byId.has(id), "model", `${id} should not exist`);
    const blocked = tasks
      .where(({ link }) => link?.blocks === true)
      .map(({ link }) => link?.parent);
    for (const task of tasks.byId.values())
      this.#compare(task, blocked.filter((parent) => parent === task).length);
    for (const name of new Set([...tasks.variables.keys(), ...this.#variables.keys()])) {
      const [found, expected] = [this.#variables, tasks.variables].map((all) => {
        const { text, untilMs = 0 } = all.get(name) ?? {};
        return untilMs > nowMs ? { text, untilMs: Math.min(untilMs, NEVER_EXPIRES_MS) } : undefined;
      });
      if (found?.text !== expected?.text || found?.untilMs !== expected?.untilMs)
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

  #compare(task: Task, blockers: number): void {
    const { id } = task;
    const state = this.#states.get(id);
    check(state !== undefined, "model", `${id} is missing, but should be ${task.status}`);
    const compare = (field: string, found: unknown, expected: unknown): void => {
      if (found !== expected) checkEqual(found, expected, "model", `the ${field} of ${id}`);
    };
    const { result, listing } = state;
    compare("status", TaskStatus[state.status].toLowerCase(), task.status);
    if (!task.isFinished)
      compare(
        "undos",
        state.options.hasUndos === true,
        task.steps.hasUndos && !task.steps.isRollingBack,
      );
    compare("hold on the key", state.options.holdsKey === true, task.holdsKey);
    compare("attempt count", state.attempts, task.attempts);
    compare("priority", state.priority, task.priority);
    compare("data", state.data || this.#texts.get(KEYS.data(id)), task.data);
    compare(
      "result",
      result.kind === "inline" ? result.text : (this.#texts.get(KEYS.result(id)) ?? ""),
      task.result,
    );
    if (this.#steps.has(id) || task.steps.recorded.length + task.steps.events.size > 0)
      compare("list of steps", this.#steps.get(id) ?? [], [
        ...task.steps.recorded.map(({ kind, name, value, fact }) =>
          fact ? describeFact(fact, value.length) : `${kind} ${name}=${value}`,
        ),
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
    compare("number of blocking children", listing.blockers, blockers);
  }
}
