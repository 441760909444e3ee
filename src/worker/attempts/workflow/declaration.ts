// Declares a handler as a workflow. A node and its handler module each load their own copy of the SDK, so the
// declaration reaches the runtime through registered symbols.
import type { HandledTask, HandlerContext, StepOptions, TaskHandler } from "../handler.js";
import { checkKeys, validatePolicy } from "../steps/step-arguments.js";

/** The defaults for the steps of a workflow, and how its own failures count. */
export interface WorkflowOptions extends Omit<StepOptions, "undo"> {
  /**
   * Count only consecutive failures against the task's `maxAttempts`: a run that commits a step or starts a wait
   * resets the count. Default: false.
   */
  readonly resetAttempts?: boolean | undefined;
}

/** Returns a promise if the task's steps must be read first. */
type Declare = (options: WorkflowOptions) => Promise<void> | undefined;

/** On a context. It works through any wrapper around the handler. */
export const DECLARE = Symbol.for("taskmesh.declareWorkflow");
/** On a handler. It makes the rules apply to the steps of its middleware too. */
const OPTIONS = Symbol.for("taskmesh.workflowOptions");

export interface Declarable {
  readonly [DECLARE]?: Declare;
}

/**
 * Makes a handler a workflow. Each step retries itself, by default with the task's `maxAttempts` and `backoff`, and
 * the handler sees only its final error. Repeated names are numbered. A child is identified by its key, or else by
 * its type and data. A task keeps the rules with which it started.
 *
 * @throws TypeError for an invalid option
 */
export function workflow<Task = HandledTask, Context = HandlerContext, Returned = unknown>(
  handler: (task: Task, context: Context) => Returned | Promise<Returned>,
  options: WorkflowOptions = {},
): (task: Task, context: Context) => Promise<Returned> {
  if (typeof handler !== "function")
    throw new TypeError("workflow takes a handler, and optionally the defaults of its steps");
  try {
    checkKeys("workflow: options", options, [
      "timeoutMs",
      "maxAttempts",
      "backoff",
      "resetAttempts",
    ]);
    const { resetAttempts = false, ...defaults } = options;
    if (typeof resetAttempts !== "boolean")
      throw new Error("workflow: resetAttempts must be true or false");
    validatePolicy(defaults, { maxAttempts: 1 });
  } catch (cause) {
    throw new TypeError((cause as Error).message.replace("ctx.step", "workflow"), { cause });
  }
  const declared = async (task: Task, context: Context): Promise<Returned> => {
    const declare = (context as Declarable | undefined)?.[DECLARE];
    if (declare === undefined)
      throw new TypeError("a workflow needs the context of a worker or node, or a fakeContext()");
    const reading = declare(options);
    if (reading !== undefined) await reading;
    return await handler(task, context);
  };
  return Object.assign(declared, { [OPTIONS]: options });
}

/** Undefined for a plain handler. */
export function workflowOptionsOf(handler: TaskHandler): WorkflowOptions | undefined {
  return (handler as { [OPTIONS]?: WorkflowOptions })[OPTIONS];
}
