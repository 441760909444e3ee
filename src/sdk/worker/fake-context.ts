// Runs a handler in a unit test, without a mesh.
import { Readable } from "node:stream";
import type { ChildOptions } from "../../contract/task-types/index.js";
import { StepKind, StepStatus } from "../../gen/mesh/v1/steps.js";
import {
  type AbortReason,
  AttemptAborted,
  type AwaitedResult,
  type FinishedChildren,
  type HandledTask,
  type HandlerContext,
  RetryAfterError,
  type TaskResult,
} from "../../worker/attempts/handler.js";
import type { LogLevel } from "../../worker/attempts/log-line.js";
import { DEFAULT_MAX_RESULT_BYTES, resultOf } from "../../worker/attempts/outcome.js";
import {
  Steps,
  type StepStore,
  type StoredStep,
  TaskSnoozed,
} from "../../worker/attempts/steps.js";
import type { Handler } from "./handlers.js";

export interface FakeContextOptions {
  /** Attempt number. Default: 1. */
  readonly attempt?: number | undefined;
  /** Default: 3. */
  readonly maxAttempts?: number | undefined;
  readonly fence?: number | undefined;
  /** Results of the task's dependencies. Default: none. */
  readonly results?: readonly AwaitedResult[] | undefined;
  /** Results of steps that have already run, by name. */
  readonly steps?: Readonly<Record<string, unknown>> | undefined;
  /** Values of events, by name. A wait for any other event times out, or throws if it has no timeout. */
  readonly events?: Readonly<Record<string, unknown>> | undefined;
  /** Outcomes of the children, in submission order. Default: each completes with null. */
  readonly children?: readonly Partial<TaskResult>[] | undefined;
}

/** A test context that records the handler's calls. */
export interface FakeContext extends HandlerContext {
  /** Every value of `progress`, in order. */
  readonly progressed: readonly number[];
  readonly lines: readonly FakeLine[];
  /** Submitted child tasks, in order, with the ids `child-1`, `child-2` and so on. */
  readonly submitted: readonly SubmittedChild[];
  /** Stored step results, by name. Running the handler again with this context replays them. */
  readonly steps: Readonly<Record<string, unknown>>;
  /** Milliseconds of each sleep, by name. Sleeps return immediately. */
  readonly sleeps: Readonly<Record<string, number>>;
  /** Aborts the handler's signal. Default reason: "cancelled". */
  readonly abort: (reason?: AbortReason) => void;
}

export interface FakeLine {
  readonly level: LogLevel;
  readonly message: string;
  readonly fields: Readonly<Record<string, unknown>>;
}

export interface SubmittedChild {
  readonly type: string;
  /** The data as the child's handler would receive it. */
  readonly data: unknown;
  readonly options: ChildOptions;
}

const TASK: Omit<HandledTask, "data" | "attempt"> = {
  id: "test",
  type: "test",
  queue: "default",
  priority: 5,
  metadata: {},
};

class MemorySteps implements StepStore {
  readonly steps: Record<string, unknown>;
  readonly sleeps: Record<string, number> = {};
  readonly #events: Readonly<Record<string, unknown>>;
  readonly #signal: AbortSignal;

  constructor({ steps, events = {} }: FakeContextOptions, signal: AbortSignal) {
    this.steps = { ...steps };
    this.#events = events;
    this.#signal = signal;
  }

  find(kind: StepKind, name: string, durationMs?: number): Promise<StoredStep | undefined> {
    this.#signal.throwIfAborted();
    const found = (status: StepStatus, value?: unknown): Promise<StoredStep> =>
      Promise.resolve({ kind, name, status, value: JSON.stringify(value) });
    if (kind === StepKind.SLEEP) {
      this.sleeps[name] = durationMs ?? 0;
      return found(StepStatus.COMPLETED);
    }
    const values = kind === StepKind.RUN ? this.steps : this.#events;
    if (Object.hasOwn(values, name)) return found(StepStatus.COMPLETED, values[name]);
    if (kind === StepKind.RUN) return Promise.resolve(undefined);
    if (durationMs !== undefined) return found(StepStatus.TIMED_OUT);
    throw new Error(
      `the handler would wait forever for event "${name}"; add it to fakeContext({ events })`,
    );
  }

  record: StepStore["record"] = ({ name, value }) => {
    this.steps[name] = value === "" ? undefined : JSON.parse(value);
    return Promise.resolve();
  };
}

/** For each fake context, the function that runs a handler as a new run of its task. */
const runners = new WeakMap<HandlerContext, (code: () => unknown) => Promise<unknown>>();

export function fakeContext({
  attempt = 1,
  fence = 1,
  maxAttempts = 3,
  results = [],
  children = [],
  ...stored
}: FakeContextOptions = {}): FakeContext {
  const controller = new AbortController();
  const progressed: number[] = [];
  const lines: FakeLine[] = [];
  const submitted: SubmittedChild[] = [];
  const at =
    (level: LogLevel) =>
    (message: string, fields: Readonly<Record<string, unknown>> = {}): void =>
      void lines.push({ level, message, fields });
  const store = new MemorySteps(stored, controller.signal);
  let steps = new Steps(store, TASK.type, () => undefined);
  /** By identity, so that a second run does not count its children again. */
  const distinct = new Map<string, string>();
  const positions = new Map<string, number>();
  const context: FakeContext = {
    ...{ attempt, maxAttempts, fence, progressed, lines, submitted },
    isLastAttempt: attempt >= maxAttempts,
    isSuspended: false,
    steps: store.steps,
    sleeps: store.sleeps,
    signal: controller.signal,
    progress: (percent) => void progressed.push(percent),
    log: { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") },
    retryAfter: (ms, message) => {
      throw new RetryAfterError(ms, message);
    },
    submit: (type, data = null, options = {}) => {
      submitted.push({ type, data: throughJson(data), options });
      const group = JSON.stringify([type, options.key ?? [steps.scope?.name]]);
      const position = options.key === undefined ? (positions.get(group) ?? 0) + 1 : 0;
      positions.set(group, position);
      distinct.set(`${group} ${position}`, type);
      return Promise.resolve({ id: `child-${submitted.length}` });
    },
    results: () => Promise.resolve(results),
    abort: (reason = "cancelled") => controller.abort(new AttemptAborted(reason)),
    iterateResults: () =>
      iterate(
        results.map(({ id, status, result }) => ({
          id,
          status,
          result,
          type: TASK.type,
          error: null,
        })),
      ),
    step: (name, run) => steps.step(name, run),
    sleep: (name, ms) => steps.sleep(name, ms),
    waitForEvent: (name, options) => steps.waitForEvent(name, options),
    waitForChildren: () =>
      steps.waitForChildren(() =>
        Promise.resolve(finishedChildren([...distinct.values()], children)),
      ),
    snooze: (ms) => steps.snooze(ms),
  };
  runners.set(
    context,
    (code) =>
      new Promise((resolve, reject) => {
        const run = new Steps(store, TASK.type, ({ snoozeMs = 0 }) =>
          reject(new TaskSnoozed(snoozeMs)),
        );
        steps = run;
        positions.clear();
        new Promise((settle) => settle(code())).finally(() => run.drain()).then(resolve, reject);
      }),
  );
  return context;
}

function finishedChildren(
  types: readonly string[],
  outcomes: readonly Partial<TaskResult>[],
): FinishedChildren {
  const total = Math.max(types.length, outcomes.length);
  const all = Array.from({ length: total }, (_, index): TaskResult => ({
    id: `child-${index + 1}`,
    type: types[index] ?? TASK.type,
    status: "completed",
    result: null,
    error: null,
    ...outcomes[index],
  }));
  const count = (status: TaskResult["status"]): number =>
    all.filter((child) => child.status === status).length;
  return {
    total,
    completed: count("completed"),
    dead: count("dead"),
    cancelled: count("cancelled"),
    results: () => iterate(all),
  };
}

function iterate(results: readonly TaskResult[]): AsyncIterable<TaskResult> {
  return Readable.from(results);
}

/**
 * Runs a handler once and returns its result. The data and result are round-tripped through
 * JSON, as they are in a mesh.
 *
 * @throws whatever the handler throws; TypeError for a result that the mesh would reject; an error
 *   named TaskSnoozed, with `snoozeMs`, if the handler snoozes
 */
export async function runHandler<Data, Returned>(
  handler: Handler<Data, Returned>,
  data: Data,
  context: HandlerContext = fakeContext(),
): Promise<Returned> {
  const sent = throughJson(data) as Data;
  const run = (): unknown => handler({ ...TASK, attempt: context.attempt, data: sent }, context);
  const returned = await (runners.get(context)?.(run) ?? run());
  const result = resultOf(returned, DEFAULT_MAX_RESULT_BYTES);
  if (result.kind === "result") return JSON.parse(result.json) as Returned;
  throw new TypeError(result.failure.error?.message);
}

function throughJson(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value ?? null));
}
