// Runs a generated order to its end, and judges it by what the provider has done.
import { RefusedError, type Task } from "taskmesh/client";
import { Prng } from "../../../../simulation/raft/prng.js";
import { type Action, DEPLOY, type Outcome, release, send, waiting } from "../case.js";
import { outcomeOf, Run, type Target } from "../run.js";
import { Operator } from "./operator.js";
import type { Order } from "./orders.js";

const MAX_ENDINGS = 12;

export interface Verdict {
  readonly violations: readonly string[];
  /** How the task ended each time, before the operator acted. */
  readonly endings: readonly Outcome[];
  readonly log: readonly string[];
  /** Set if there is a violation. */
  readonly task: Task | undefined;
}

export async function checkOrder(target: Target, order: Order): Promise<Verdict> {
  const run = new Run(target, order);
  const violations: string[] = [];
  const endings: Outcome[] = [];
  const report = (error: unknown): void => void violations.push(String(error));
  await run
    .start(order.handler, () => {
      disturb(run, order).catch(report);
      return operate(run, order, endings, violations);
    })
    .catch(report);
  const { misuses, log } = run.provider;
  violations.push(...misuses);
  return {
    violations,
    endings,
    log,
    task: violations.length > 0 ? await run.client.get(run.id) : undefined,
  };
}

/** It stays pending if the order never makes a request that it waits for. */
async function disturb(run: Run, { disturbances, deploysAtApproval }: Order): Promise<void> {
  const during = async (action: string, script: readonly Action[]): Promise<void> => {
    await run.provider.requested(action);
    await performWhileUnfinished(run, script);
    await run.perform([release(action)]);
  };
  const approve = async (): Promise<void> => {
    await run.provider.requested("ask");
    if (deploysAtApproval) await run.perform([waiting("approval"), DEPLOY]).catch(() => undefined);
    await performWhileUnfinished(run, [send("approval")]);
  };
  await Promise.all([approve(), ...Object.entries(disturbances).map((one) => during(...one))]);
}

async function performWhileUnfinished(run: Run, script: readonly Action[]): Promise<void> {
  await run.perform(script).catch((error: unknown) => {
    if (!(error instanceof RefusedError && error.code === "already_ended")) throw error;
  });
}

/** The operator continues every stopped task, and retries most others until they complete. */
async function operate(
  run: Run,
  order: Order,
  endings: Outcome[],
  violations: string[],
): Promise<void> {
  const random = new Prng(order.seed).fork("operator");
  const operator = new Operator(run, order, random);
  while (endings.length < MAX_ENDINGS) {
    const task = await run.settled();
    if (task.stopped) {
      const origin = await operator.originOfStop(task);
      const reason = origin.error?.message ?? "";
      endings.push(outcomeOf(origin));
      if (!order.breach && !order.allowedStops.some((allowed) => allowed.test(reason)))
        violations.push(`it keeps the rules, but was stopped: ${reason}`);
      await operator.continueStopped(origin);
    } else {
      const { effects } = run.provider;
      endings.push(outcomeOf(task));
      violations.push(...judge(order, task.status, effects, operator.hasRestarted));
      if (task.status === "completed" || violations.length > 0 || random.chance(0.2)) return;
      await operator.retryFailed(!effects.some((effect) => order.trade.includes(effect)));
    }
    if (run.provider.requestedAtMs.has("ask"))
      await performWhileUnfinished(run, [send("approval")]);
  }
  violations.push("the operator cannot finish it");
}

function judge(
  order: Order,
  status: string,
  effects: readonly string[],
  hasRestarted: boolean,
): string[] {
  const reversible = [...order.trade, "insure"];
  // A mark is made outside steps, without a key.
  const mustBeUnique = (effect: string): boolean =>
    hasRestarted ? reversible.includes(effect) : !effect.startsWith("mark ");
  const repeated = effects.filter(
    (effect, index) => effect === effects[index - 1] && mustBeUnique(effect),
  );
  const wanted = status === "completed" ? [...order.trade, ...order.notices] : order.trade;
  const isWhole = wanted.every((effect) => effects.includes(effect));
  const isUndone = !effects.some((effect) => reversible.includes(effect));
  const isRight =
    status === "completed" ? isWhole : isUndone || (isWhole && !order.isShipmentReversible);
  return [
    ...repeated.map((effect) => `${effect} has taken effect twice`),
    ...(isRight ? [] : [`it is ${status} with ${effects.join(", ")}`]),
  ];
}
