// Runs a handler in a unit test, without a mesh.
import type { ChildOptions } from "../../contract/task-types/index.js";
import {
  type AbortReason,
  AttemptAborted,
  type AwaitedResult,
  type HandledTask,
  type HandlerContext,
  RetryAfterError,
} from "../../worker/attempts/handler.js";
import type { LogLevel } from "../../worker/attempts/log-line.js";
import { DEFAULT_MAX_RESULT_BYTES, resultOf } from "../../worker/attempts/outcome.js";
import type { Handler } from "./handlers.js";

export interface FakeContextOptions {
  /** Attempt number. Default: 1. */
  readonly attempt?: number | undefined;
  readonly fence?: number | undefined;
  /** Results of the task's dependencies. Default: none. */
  readonly results?: readonly AwaitedResult[] | undefined;
}

/** A test context that records the handler's calls. */
export interface FakeContext extends HandlerContext {
  /** Every value of `progress`, in order. */
  readonly progressed: readonly number[];
  readonly lines: readonly FakeLine[];
  /** Submitted child tasks, in order, with the ids `child-1`, `child-2` and so on. */
  readonly submitted: readonly SubmittedChild[];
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

export function fakeContext({
  attempt = 1,
  fence = 1,
  results = [],
}: FakeContextOptions = {}): FakeContext {
  const controller = new AbortController();
  const progressed: number[] = [];
  const lines: FakeLine[] = [];
  const submitted: SubmittedChild[] = [];
  const at =
    (level: LogLevel) =>
    (message: string, fields: Readonly<Record<string, unknown>> = {}): void =>
      void lines.push({ level, message, fields });
  return {
    ...{ attempt, fence, progressed, lines, submitted },
    signal: controller.signal,
    progress: (percent) => void progressed.push(percent),
    log: { debug: at("debug"), info: at("info"), warn: at("warn"), error: at("error") },
    retryAfter: (ms, message) => {
      throw new RetryAfterError(ms, message);
    },
    submit: (type, data = null, options = {}) => {
      submitted.push({ type, data: throughJson(data), options });
      return Promise.resolve({ id: `child-${submitted.length}` });
    },
    results: () => Promise.resolve(results),
    abort: (reason = "cancelled") => controller.abort(new AttemptAborted(reason)),
  };
}

/**
 * Runs a handler once and returns its result. The data and result are round-tripped through
 * JSON, as they are in a mesh.
 *
 * @throws whatever the handler throws; TypeError for a result that the mesh would reject
 */
export async function runHandler<Data, Returned>(
  handler: Handler<Data, Returned>,
  data: Data,
  context: HandlerContext = fakeContext(),
): Promise<Returned> {
  const sent = throughJson(data) as Data;
  const returned = await handler({ ...TASK, attempt: context.attempt, data: sent }, context);
  const result = resultOf(returned, DEFAULT_MAX_RESULT_BYTES);
  if (result.kind === "result") return JSON.parse(result.json) as Returned;
  throw new TypeError(result.kind === "failure" ? result.failure.error?.message : result.reason);
}

function throughJson(value: unknown): unknown {
  return JSON.parse(JSON.stringify(value ?? null));
}
