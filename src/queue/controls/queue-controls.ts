// Validates queue settings from clients, applies their defaults and proposes them to the log.
import {
  hasKeyLimits,
  NO_KEY_LIMITS,
  ORDERED_CONCURRENCY_RULE,
} from "../../contract/input/concurrency-keys.js";
import { QueueError, requireThat } from "../../contract/errors.js";
import { isName, NAME_RULE } from "../../contract/input/identifiers.js";
import { QUEUE_LIMITS as MAX } from "../../contract/input/request-limits.js";
import type { ConfigureQueueCommand } from "../../gen/mesh/v1/command.js";
import type { Operation } from "../../gen/mesh/v1/operation.js";
import {
  QueueControls as Controls,
  type PerKeyLimits,
  type QueueLimits,
} from "../../gen/mesh/v1/queue.js";
import {
  hasRetention,
  limitPathsOf,
  checkLimitPaths,
  LIMIT_PATHS,
} from "../../contract/resources/queue.js";
import { checkedRetention, checkType } from "../../contract/input/define-task.js";
import {
  DEFAULT_WEIGHT,
  MAX_CONFIGURED_QUEUES,
  NO_LIMITS,
  type QueueTable,
  isEqualLimits,
  mergeLimits,
} from "../state/queue-table.js";
import type { OperationLog, OperationOutcome } from "../state/operation-table.js";
import { AdditionsInFlight } from "./additions-in-flight.js";
import { checkConcurrency, checkWeight, resolvedRate, resolvedSpacedRate } from "./limit-rules.js";

const MAX_NOTICE_LENGTH = 256;

type QueueOperations = Pick<OperationLog, "run" | "reject">;

export class QueueControls {
  readonly #table: QueueTable;
  readonly #operations: QueueOperations;
  readonly #additions = new AdditionsInFlight();

  constructor(table: QueueTable, operations: QueueOperations) {
    this.#table = table;
    this.#operations = operations;
  }

  /** The queue's settings, or the defaults if it has none. */
  get(name: string): Controls {
    return (
      this.#table.get(name) ?? { name, paused: false, limits: NO_LIMITS, configured: undefined }
    );
  }

  /**
   * Changes the limits that `paths` names, or else those that `limits` sets. A paused queue stays paused.
   *
   * @throws QueueError "invalid_field", "too_many_items", "overloaded"
   */
  async setLimits(
    operation: Operation | undefined,
    name: string,
    limits: QueueLimits | undefined,
    paths?: string,
    type?: string,
  ): Promise<Controls> {
    const only = paths ?? pathsSetIn(limits);
    requireThat(
      only !== "",
      "limits",
      "must set a limit: omitted ones stay, unless `only` names them",
    );
    checkLimitPaths(only, "only");
    const resolved = resolvedLimits(limits);
    // A changed limit must also suit those that are kept.
    if (only.includes("perKey."))
      resolvedLimits(mergeLimits(this.#table.limitsOf(name), resolved, only));
    const command = {
      name,
      paused: undefined,
      limits: resolved,
      configured: undefined,
      only,
      type,
    };
    return decodeControls(await this.#configure(operation, command));
  }

  /**
   * See `PauseQueueRequest` and `ResumeQueueRequest`.
   * @throws QueueError "invalid_field", "too_many_items", "overloaded"
   */
  async pause(
    operation: Operation | undefined,
    name: string,
    paused: boolean,
    { type, notice }: Pick<ConfigureQueueCommand, "type" | "notice"> = {},
  ): Promise<{ controls: Controls; published?: boolean }> {
    const noticeRule = `must have at most ${MAX_NOTICE_LENGTH} characters`;
    requireThat((notice ?? "").length <= MAX_NOTICE_LENGTH, "notice", noticeRule);
    const controls = this.get(name);
    if (!paused && type !== undefined && controls.paused && controls.onlyFor?.paused !== type)
      return { controls };
    const command = { name, paused, limits: undefined, configured: undefined, notice };
    const outcome = await this.#configure(operation, paused ? { ...command, type } : command);
    return { controls: decodeControls(outcome), published: outcome.known.note.length > 0 };
  }

  /** Removes all of the queue's settings, and those that keys have in it. @param rejection why that is not possible */
  async clear(
    operation: Operation | undefined,
    name: string,
    rejection?: QueueError,
  ): Promise<void> {
    const only = LIMIT_PATHS.filter((path) => !path.includes(".")).join();
    const value = { name, paused: false, limits: NO_LIMITS, configured: undefined, only };
    await (rejection === undefined
      ? this.#operations.run(operation, {
          $case: "configureQueue",
          value: { ...value, removesKeys: true },
        })
      : this.#operations.reject(operation, rejection));
  }

  async #configure(
    operation: Operation | undefined,
    command: ConfigureQueueCommand,
  ): Promise<OperationOutcome> {
    const { name, type } = command;
    requireThat(isName(name), "name", NAME_RULE);
    if (type !== undefined) checkType(type);
    const table = {
      size: this.#table.size,
      has: (one: string) => this.#table.get(one) !== undefined,
    };
    if (this.#additions.exceeds(table, [name], MAX_CONFIGURED_QUEUES))
      return this.#operations.reject(operation, tableFullError());
    return this.#additions.during([name], () =>
      this.#operations.run(operation, { $case: "configureQueue", value: command }),
    );
  }
}

/** On the wire, 0 and false are omitted values, and an empty group removes all of its limits. */
function pathsSetIn({
  concurrency,
  rate,
  weight,
  perKey,
  retention,
  workerWaitMs,
}: QueueLimits = NO_LIMITS): string {
  const keyLimits = hasKeyLimits(perKey)
    ? {
        concurrency: perKey?.concurrency || undefined,
        rate: perKey?.rate,
        ordered: perKey?.ordered || undefined,
      }
    : perKey && null;
  return limitPathsOf({
    concurrency: concurrency || undefined,
    rate,
    weight: weight || undefined,
    perKey: keyLimits,
    retention: hasRetention(retention) ? retention : retention && null,
    workerWaitMs,
  });
}

function decodeControls({ known }: OperationOutcome): Controls {
  return Controls.decode(known.answer);
}

function tableFullError(): QueueError {
  const message = `the limit of ${MAX_CONFIGURED_QUEUES} configured queues has been reached: resume some, or remove their limits`;
  return new QueueError("too_many_items", message, { field: "name" });
}

/**
 * Validates the limits and applies the defaults.
 * @throws QueueError "invalid_field"
 */
function resolvedLimits(limits: QueueLimits = NO_LIMITS): QueueLimits {
  const { concurrency, rate, workerWaitMs } = limits;
  const weight = limits.weight === 0 ? DEFAULT_WEIGHT : limits.weight;
  checkConcurrency(concurrency, "concurrency");
  checkWeight(weight);
  const isWaitWithinLimit = (workerWaitMs ?? 0) <= MAX.workerWaitMs;
  requireThat(isWaitWithinLimit, "workerWaitMs", `must be at most ${MAX.workerWaitMs}`);
  const perKey = limits.perKey && resolvedPerKey(limits.perKey);
  const retention = checkedRetention(limits.retention);
  for (const field of ["completedCount", "deadCount"] as const) {
    const isCountWithinLimit = (retention?.[field] ?? 0) <= MAX.retainedTasks;
    requireThat(isCountWithinLimit, `retention.${field}`, `must be at most ${MAX.retainedTasks}`);
  }
  return {
    concurrency,
    rate: rate && resolvedRate(rate, "rate"),
    weight,
    perKey,
    retention,
    workerWaitMs,
  };
}

function resolvedPerKey({ concurrency, rate, ordered }: PerKeyLimits): PerKeyLimits {
  const field = "perKey.concurrency";
  checkConcurrency(concurrency, field);
  requireThat(!ordered || concurrency <= 1, field, ORDERED_CONCURRENCY_RULE);
  return { concurrency, rate: rate && resolvedSpacedRate(rate, "perKey.rate"), ordered };
}

// Queue limits from the configuration are written to the log only when the configuration changes. Until then,
// limits set at run time stay in effect, even across leader changes.

/** Marks a queue that was removed from the configuration. */
const UNCONFIGURED: QueueLimits = { ...NO_LIMITS, weight: 0 };

/** Returns the commands that bring the queue table in line with the configuration. */
export function configuredChanges(
  table: Pick<QueueTable, "get" | "all">,
  configuration: ReadonlyMap<string, QueueLimits>,
): readonly ConfigureQueueCommand[] {
  const changes: ConfigureQueueCommand[] = [];
  for (const [name, configuredLimits] of configuration) {
    const limits = resolvedLimits({
      ...configuredLimits,
      perKey: hasKeyLimits(configuredLimits.perKey) ? configuredLimits.perKey : undefined,
      retention: hasRetention(configuredLimits.retention) ? configuredLimits.retention : undefined,
    });
    const previous = table.get(name)?.configured;
    if (previous !== undefined && isEqualLimits(previous, limits)) continue;
    // Keep a rule that was set only at run time.
    const perKey = limits.perKey ?? (previous?.perKey && NO_KEY_LIMITS);
    const retention = limits.retention ?? (previous?.retention && {});
    const workerWaitMs = limits.workerWaitMs ?? (previous?.workerWaitMs && 0);
    changes.push({
      name,
      paused: undefined,
      limits: { ...limits, perKey, retention, workerWaitMs },
      configured: limits,
    });
  }
  for (const { name, limits = NO_LIMITS, configured } of table.all()) {
    if (configured === undefined || configuration.has(name)) continue;
    // Keep limits that were changed at run time.
    const isUnchanged = isEqualLimits(limits, configured);
    const emptyRules = {
      perKey: configured.perKey && NO_KEY_LIMITS,
      retention: configured.retention && {},
      workerWaitMs: configured.workerWaitMs && 0,
    };
    const remainingLimits = isUnchanged ? { ...NO_LIMITS, ...emptyRules } : undefined;
    changes.push({ name, paused: undefined, limits: remainingLimits, configured: UNCONFIGURED });
  }
  return changes;
}
