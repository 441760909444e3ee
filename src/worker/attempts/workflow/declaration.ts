// Declares a handler as a workflow. A node and its handler module each load their own copy of the SDK, so the
// declaration reaches the runtime through registered symbols.
import type { HandledTask, HandlerContext, StepOptions } from "../handler.js";
import { checkKeys, validatePolicy } from "./arguments.js";

/** The defaults for the steps of a workflow, and how its own failures count. */
export interface WorkflowOptions extends Omit<StepOptions, "undo" | "final"> {
  /**
   * Count only consecutive failures against the task's `maxAttempts`: a run that commits a step or starts a wait
   * resets the count. Default: false.
   */
  readonly resetAttempts?: boolean | undefined;
}

/**
 * Marks the start of the handler. Returns a promise if the task's journal must be read first.
 * @param options undefined if the handler is not a workflow
 */
type Declare = (options?: WorkflowOptions) => Promise<void> | undefined;

/** On a context. It works through any wrapper around the handler. */
export const DECLARE = Symbol.for("taskmesh.declareWorkflow");
/** On a handler. The defaults apply to the steps of its middleware too. */
const OPTIONS = Symbol.for("taskmesh.workflowOptions");

export interface Declarable {
  readonly [DECLARE]?: Declare;
}

/**
 * Sets the defaults of a handler's steps, and enables `ctx.patched`. All other rules are the same for every handler.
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
    validatePolicy(defaults, {});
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
export function workflowOptionsOf(handler: object): WorkflowOptions | undefined {
  return (handler as { [OPTIONS]?: WorkflowOptions })[OPTIONS];
}
