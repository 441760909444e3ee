// Runs a handler in a unit test, without a mesh.
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import type { ChildOptions } from "../../contract/task-types/index.js";
import {
  type AbortReason,
  AttemptAborted,
  type AwaitedResult,
  type ChildTask,
  type EventOptions,
  type FinishedChildren,
  type HandledTask,
  type HandlerContext,
  RetryAfterError,
  type StepContext,
  type StepOptions,
  type TaskResult,
} from "../../worker/attempts/handler.js";
import type { LogLevel } from "../../worker/attempts/log-line.js";
import { stringifyField } from "../../contract/input/json-text.js";
import type { AsJson } from "../../contract/task-types/index.js";
import { resultOf } from "../../worker/attempts/outcome.js";
import type { StepLog } from "../../worker/attempts/steps/step-log.js";
import {
  finishedChildren,
  type ChildrenWait,
  type Positioned,
} from "../../worker/attempts/steps/children-wait.js";
import type { Steps } from "../../worker/attempts/steps/steps.js";
import { type Declarable, DECLARE } from "../../worker/attempts/workflow/declaration.js";
import { progressOf } from "../../worker/attempts/progress.js";
import type { Handler } from "./handlers.js";
import { MemorySteps } from "./memory-steps.js";
import { SimulatedRuns } from "./simulated-runs.js";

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
  /** Outcomes of further descendants, which follow the children in a wait for descendants. Default: none. */
  readonly descendants?: readonly Partial<TaskResult>[] | undefined;
}

/** A test context that records the handler's calls. */
export interface FakeContext extends HandlerContext {
  /** Every number passed to `progress`, in order. */
  readonly progressed: readonly number[];
  /** Every value that a mesh would show as `progressData`. An invalid value adds a warning to `lines`. */
  readonly progressData: readonly unknown[];
  readonly lines: readonly FakeLine[];
  /** Submitted child tasks, in order, with the ids `child-1`, `child-2` and so on. */
  readonly submitted: readonly SubmittedChild[];
  /** Stored step results, by name. Running the handler again with this context replays them. */
  readonly steps: Readonly<Record<string, unknown>>;
  /** Milliseconds of each sleep, by name. Sleeps take no time. */
  readonly sleeps: Readonly<Record<string, number>>;
  /** What a mesh would report as `unsafe-replay`. Each also emits the warning `TASKMESH_UNSAFE_REPLAY`. */
  readonly notices: readonly { kind: string; name: string; message: string }[];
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

const FAKE_TASK: Omit<HandledTask, "data" | "attempt"> = {
  id: "test",
  type: "test",
  queue: "default",
  priority: 5,
  metadata: {},
};

/** For each fake context, the function that runs a handler as a new attempt of its task. */
const runners = new WeakMap<HandlerContext, (code: () => unknown) => Promise<unknown>>();

export function fakeContext({
  attempt = 1,
  fence = 1,
  maxAttempts = 3,
  results = [],
  children = [],
  descendants = [],
  ...stored
}: FakeContextOptions = {}): FakeContext {
  const controller = new AbortController();
  const progressed: number[] = [];
  const progressData: unknown[] = [];
  const lines: FakeLine[] = [];
  const logAt =
    (level: LogLevel) =>
    (message: string, fields: Readonly<Record<string, unknown>> = {}): void =>
      void lines.push({ level, message, fields });
  const store = new MemorySteps(stored.steps ?? {}, stored.events ?? {}, controller.signal);
  const fakeChildren = new FakeChildren(children, descendants);
  const task = {
    ...FAKE_TASK,
    keyId: randomUUID(),
    maxAttempts,
    isLastAttempt: attempt >= maxAttempts,
  };
  const runs = new SimulatedRuns(store, task, () => fakeChildren.beginRun());
  const prepare = (type: string, data: unknown, options: ChildOptions): PrepareChild =>
    fakeChildren.prepare(runs.steps, { type, data: jsonRoundTrip(data), options });
  const context: FakeContext & Declarable = {
    ...{
      attempt,
      maxAttempts,
      fence,
      progressed,
      progressData,
      lines,
      submitted: fakeChildren.submitted,
    },
    isLastAttempt: attempt >= maxAttempts,
    isSuspended: false,
    steps: store.steps,
    sleeps: store.sleeps,
    notices: store.notices,
    signal: controller.signal,
    progress: (value) => {
      const progress = progressOf(value);
      if (progress.kind === "invalid") logAt("warn")(progress.warning);
      else if (progress.data !== undefined) progressData.push(JSON.parse(progress.data));
      if (typeof value === "number") progressed.push(value);
    },
    log: { debug: logAt("debug"), info: logAt("info"), warn: logAt("warn"), error: logAt("error") },
    retryAfter: (ms, message) => {
      throw new RetryAfterError(ms, message);
    },
    submit: (type, data = null, options = {}) =>
      runs.steps.request(`submit "${type}"`, prepare(type, data, options)),
    invoke: (type, data = null, options = {}) =>
      runs.steps.invoke(fakeChildren, type, options, prepare(type, data, options)),
    patched: (name) => runs.steps.patched(name),
    results: () => Promise.resolve(results),
    abort: (reason = "cancelled") => controller.abort(new AttemptAborted(reason)),
    iterateResults: () =>
      iterate(
        results.map(({ id, status, result }) => ({
          id,
          status,
          result,
          type: FAKE_TASK.type,
          error: null,
        })),
      ),
    step: <Result>(
      name: string,
      run: (step: StepContext) => Result,
      options?: StepOptions<never>,
    ) => runs.steps.step(name, run, options),
    sleep: (name, ms) => runs.steps.sleep(name, ms),
    waitForEvent: (name: string, options?: EventOptions) => runs.steps.waitForEvent(name, options),
    waitForChildren: (options) =>
      runs.steps.waitForChildren(options, (all) => fakeChildren.wait(runs.steps.run.log, all)),
    snooze: (ms) => runs.steps.snooze(ms),
    [DECLARE]: (defaults) => runs.steps.declareWorkflow(defaults),
  };
  runners.set(context, (code) => {
    fakeChildren.beginAttempt();
    return runs.attempt(code);
  });
  return context;
}

type PrepareChild = () => () => Promise<ChildTask>;

class FakeChildren {
  readonly submitted: SubmittedChild[] = [];
  readonly #outcomes: readonly Partial<TaskResult>[];
  readonly #descendants: readonly Partial<TaskResult>[];
  /**
   * The type of each child, keyed by its identity, so that a second attempt does not count its children again.
   */
  readonly #types = new Map<string, string>();
  /** The IDs of this attempt's children, and of those that precede the current replay. */
  readonly #ids = new Map<string, string>();
  #replayedIds = new Map<string, string>();
  readonly #positions = new Map<string, number>();
  #waitCount = 0;

  constructor(
    outcomes: readonly Partial<TaskResult>[],
    descendants: readonly Partial<TaskResult>[],
  ) {
    this.#outcomes = outcomes;
    this.#descendants = descendants;
  }

  beginAttempt(): void {
    this.#ids.clear();
  }

  beginRun(): void {
    this.#replayedIds = new Map(this.#ids);
    this.#positions.clear();
    this.#waitCount = 0;
  }

  outcomes(): Promise<TaskResult[]> {
    const types = this.submitted.map(({ type }) => type);
    const results = resultsOf("child", types, this.#outcomes);
    return Promise.resolve(results.map((one, index) => ({ ...one, id: `child-${index + 1}` })));
  }

  hasOpenChildren(): Promise<boolean> {
    return Promise.resolve(false);
  }

  prepare(steps: Steps, child: SubmittedChild): PrepareChild {
    const { type, data, options } = child;
    return () => {
      if (steps.workflow !== undefined) {
        // An invoked child's ID is requested before its submission.
        const ids: Record<string, string> = {};
        const submit = ({ child: key }: { child: string }) =>
          Promise.resolve({ id: (ids[key] ??= this.#add(child, undefined, key)) });
        return steps.workflow.children.prepare(
          { submit, existing: () => Promise.resolve([]), resumeChild: () => Promise.resolve() },
          type,
          data,
          options,
        );
      }
      stringifyField("data", data);
      const id = this.#add(child, steps.run.functions.scope?.name);
      return () => Promise.resolve({ id });
    };
  }

  /** Returns the child's ID. */
  #add(child: SubmittedChild, step: string | undefined, key = child.options.key): string {
    const group = JSON.stringify([child.type, key ?? [step]]);
    const position = key === undefined ? (this.#positions.get(group) ?? 0) + 1 : 0;
    this.#positions.set(group, position);
    const identity = `${group} ${position}`;
    this.#types.set(identity, child.type);
    const id = this.#replayedIds.get(identity) ?? `child-${this.submitted.push(child)}`;
    this.#ids.set(identity, id);
    return id;
  }

  /** As in a mesh, a replay does not see the children submitted after the wait. */
  wait(log: StepLog, descendants: boolean): ChildrenWait<FinishedChildren> {
    const name = `children:${(this.#waitCount += 1)}`;
    return async (): Promise<Positioned<FinishedChildren>> => {
      const marker = log.findMarker(name);
      const types = [...this.#types.values()].slice(0, Number(marker?.value ?? Infinity));
      const position = marker?.position ?? (await log.appendMarker(name, String(types.length)));
      const furtherDescendants = descendants ? resultsOf("descendant", [], this.#descendants) : [];
      return {
        position,
        value: summarizeChildren([
          ...resultsOf("child", types, this.#outcomes),
          ...furtherDescendants,
        ]),
      };
    };
  }
}

function resultsOf(
  idPrefix: string,
  types: readonly string[],
  outcomes: readonly Partial<TaskResult>[],
): TaskResult[] {
  const total = Math.max(types.length, outcomes.length);
  return Array.from({ length: total }, (_, index): TaskResult => ({
    id: `${idPrefix}-${index + 1}`,
    type: types[index] ?? FAKE_TASK.type,
    status: "completed",
    result: null,
    error: null,
    ...outcomes[index],
  }));
}

function summarizeChildren(all: readonly TaskResult[]): FinishedChildren {
  const count = (status: TaskResult["status"]): number =>
    all.filter((child) => child.status === status).length;
  const counts = {
    total: all.length,
    completed: count("completed"),
    dead: count("dead"),
    cancelled: count("cancelled"),
  };
  return finishedChildren(counts, () => iterate(all));
}

function iterate(results: readonly TaskResult[]): AsyncIterable<TaskResult> {
  return Readable.from(results);
}

/**
 * Runs one attempt of a handler and returns its result. As in a mesh, the data and result pass
 * through JSON, and the handler is replayed after each sleep or wait for an event.
 *
 * @throws whatever the handler throws; TypeError for data or a result that the mesh would reject; an error
 *   named TaskSnoozed, with `snoozeMs`, if the handler snoozes
 */
export async function runHandler<Data, Returned>(
  handler: Handler<Data, Returned>,
  data: Data,
  context: HandlerContext = fakeContext(),
): Promise<AsJson<Returned>> {
  const task = { ...FAKE_TASK, attempt: context.attempt, createdAt: new Date() };
  const run = (): unknown => handler({ ...task, data: jsonRoundTrip(data) as Data }, context);
  const returned = await (runners.get(context)?.(run) ?? run());
  const result = resultOf(returned);
  if (result.kind === "result") return JSON.parse(result.json) as AsJson<Returned>;
  throw new TypeError(result.failure.error?.message);
}

function jsonRoundTrip(value: unknown): unknown {
  return JSON.parse(stringifyField("data", value) ?? "null");
}
