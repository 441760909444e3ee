// What the tests of workflows share.
import { expect } from "vitest";
import type { HandlerContext, StepOptions } from "../../../src/worker/attempts/handler.js";
import { type SimulatedHandler, SimulatedTask } from "./simulated-task.js";

export const COMPLETED = { kind: "result" };

export function workflowTask(handler: SimulatedHandler, neighbor?: SimulatedTask): SimulatedTask {
  return Object.assign(new SimulatedTask(handler, neighbor?.worker), { isWorkflow: true });
}

/** @param failures how often each action fails before it succeeds */
export function service(failures: Record<string, number> = {}) {
  const done: string[] = [];
  const call = (name: string) => {
    if ((failures[name] = (failures[name] ?? 0) - 1) >= 0) throw new Error(`${name} failed`);
    done.push(name);
  };
  const act = (ctx: HandlerContext, name: string, options: StepOptions = {}) =>
    ctx.step(name, () => call(name), options);
  const saga = async (ctx: HandlerContext) => {
    await act(ctx, "book");
    try {
      await act(ctx, "charge");
    } catch (error) {
      await act(ctx, "cancel");
      throw error;
    }
  };
  return { done, call, act, saga };
}

export const deadWith = (text: string) => ({
  failure: { retryable: false, error: { message: expect.stringContaining(text) as string } },
});
