// `taskmesh retry` and `taskmesh resolve`: run one task again. `taskmesh dead-letters retry` runs many.
import { type Command, Option } from "commander";
import { jsonFaultOf } from "../../../contract/input/json-text.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import {
  DISCARD_WARNING,
  previewRetry,
  readStoppedStep,
  resolutionEffect,
  type RetryPreview,
} from "../../../contract/retry-preview.js";
import { ExitError, usageError } from "../../../tooling/exit.js";
import { queryStringOf, textOf } from "../../../tooling/gateway-client.js";
import { clientCommand, type ClientOptions } from "../../context.js";
import { paint, printLines, printOutput } from "../../terminal/output.js";
import { stepReader } from "./steps.js";
import { callTask, ID_HELP } from "./task-call.js";
import { statusLine } from "./task-view.js";

interface RetryOptions extends ClientOptions {
  readonly dependents?: true;
  readonly failed?: true;
  readonly fromStep?: string;
  readonly dryRun?: true;
}

export function retryCommand(): Command {
  return clientCommand("retry", "retry a dead or cancelled task, resetting its attempt count")
    .argument("<id>", ID_HELP)
    .option("--dependents", "also retry the dependents and descendants that were cancelled with it")
    .addOption(new Option("--failed", "also retry its dead children").conflicts("fromStep"))
    .option("--from-step <name>", "discard this step and all later ones, and list them")
    .option("--dry-run", "with --from-step: only list the steps that it would discard")
    .action((id: string, options: RetryOptions) =>
      (options.dryRun ? printPreview : retry)(id, options),
    );
}

async function retry(id: string, options: RetryOptions): Promise<void> {
  const { dependents, failed, fromStep } = options;
  // If the preview fails, the retry reports the cause.
  const preview =
    fromStep === undefined || options.json === true
      ? undefined
      : await readPreview(id, fromStep, options).catch(() => undefined);
  const path = `/retry${queryStringOf({ dependents: dependents && "true", failed: failed && "true", fromStep })}`;
  const task = await callTask<TaskJson>(options, id, path, { method: "POST" });
  printOutput(options, task, () => [statusLine(task)]);
  if (preview !== undefined) printLines(discardLines("discarded", preview));
}

async function printPreview(id: string, options: RetryOptions): Promise<void> {
  if (options.fromStep === undefined) throw usageError("--dry-run requires --from-step");
  const preview = await readPreview(id, options.fromStep, options);
  printOutput(options, preview, () => discardLines("would discard", preview));
}

async function readPreview(
  id: string,
  fromStep: string,
  options: ClientOptions,
): Promise<RetryPreview> {
  const task = await callTask<TaskJson>(options, id, "");
  return previewRetry(task, fromStep, stepReader(task.id, options));
}

function discardLines(verb: string, { discarded, repeated, warning }: RetryPreview): string[] {
  const undone = repeated.filter((name) => !discarded.includes(name));
  const warnings = [
    ...(warning === undefined ? [] : [paint("yellow", warning)]),
    ...undone.map((name) => `the undone step ${textOf(name)} runs again`),
  ];
  if (discarded.length === 0) return [`${verb} no committed steps`, ...warnings];
  return [
    `${verb} these committed steps:`,
    ...discarded.map((name) => `  ${textOf(name)}`),
    DISCARD_WARNING,
    ...warnings,
  ];
}

interface ResolveOptions extends ClientOptions {
  readonly done?: true;
  readonly notDone?: true;
  readonly value?: string;
  readonly dryRun?: true;
}

export function resolveCommand(): Command {
  return clientCommand("resolve", "continue a stopped task: state whether a step took effect")
    .argument("<id>", "task ID")
    .argument("[step]", "step name (default: the step at which the task stopped)")
    .option("--done", "the step took effect")
    .option("--value <json>", "with --done: the step's result, as JSON")
    .addOption(
      new Option("--not-done", "it had no effect, or you have reversed it").conflicts([
        "done",
        "value",
      ]),
    )
    .option("--dry-run", "only show what would happen")
    .action(resolve);
}

async function resolve(
  id: string,
  name: string | undefined,
  options: ResolveOptions,
): Promise<void> {
  if ((options.done ?? options.notDone) === undefined)
    throw usageError("specify --done or --not-done");
  const done = options.done === true;
  const value = options.value === undefined ? undefined : parseResult(options.value);
  const stopped = await callTask<TaskJson>(options, id, "");
  if (stopped.stopped !== true)
    throw new ExitError(`only a stopped task can be resolved, and ${statusLine(stopped)}`);
  const step = await readStoppedStep(stepReader(stopped.id, options), name);
  if (step === undefined) {
    const fault =
      name === undefined ? "did not stop at a step" : `has no step ${JSON.stringify(name)}`;
    throw new ExitError(`${id} ${fault}; its error is: ${textOf(stopped.error?.message)}`);
  }
  const effect = resolutionEffect(stopped, step, done);
  const verdict = `${textOf(JSON.stringify(step.name))} as ${done ? "done" : "not done"}`;
  if (options.dryRun) {
    printOutput(options, { step: step.name, done, effect }, () => [
      `would resolve ${verdict}`,
      effect,
    ]);
    return;
  }
  // The verdict must not apply to a later stop.
  const path = `/retry?asOfMs=${Date.parse(stopped.finishedAt ?? "")}`;
  const body = { resolution: { step: step.name, done, value } };
  const task = await callTask<TaskJson>(options, stopped.id, path, { method: "POST", body });
  printOutput(options, task, () => [`resolved ${verdict}`, effect, statusLine(task)]);
}

/** Unlike task data, other text is not sent as a string, because the handler would continue with a typo. */
function parseResult(text: string): unknown {
  const fault = jsonFaultOf(text);
  if (fault === undefined) return JSON.parse(text);
  const advice = fault.kind === "syntax" ? `; quote a string as '"text"'` : "";
  throw usageError(`${["--value", ...fault.path].join(".")} ${fault.problem}${advice}`);
}
