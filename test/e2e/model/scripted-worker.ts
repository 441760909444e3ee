// Runs worker.mjs in lockstep with the model, checking each handler call and sending the next instruction.
import { type ChildProcess, fork } from "node:child_process";
import { once } from "node:events";
import { expect } from "vitest";
import type { Action, RunOutcome, Reference, Task } from "./reference.js";

interface InstructionRequest {
  readonly kind: "ask";
  readonly run: number;
  readonly n: number;
  readonly version: number;
  readonly priority: number;
  readonly id: string;
  readonly fence: number;
  readonly position: number;
  /** The result of the call before `position`. */
  readonly previous?: unknown;
}
type Message =
  | InstructionRequest
  | { readonly kind: "effect"; readonly run: number; readonly n: number; readonly position: number }
  | { readonly kind: "aborted"; readonly run: number };

export interface Script {
  readonly model: Reference;
  /** The ID of each task, by its number. */
  readonly ids: Map<number, string>;
  instruction(task: Task, next: Action | { readonly kind: RunOutcome }): object;
}

/** Holds at every call of a handler, whether its run is new, replayed or continued in memory. */
function expectNewestData({ n, version, priority }: InstructionRequest, model: Reference): void {
  const task = model.task(n);
  expect([version, priority], `the data and priority of ${n}`).toEqual([
    task.version ?? n,
    task.spec.priority,
  ]);
  const overwritten = model.successors(task).filter(({ hasRun }) => hasRun);
  expect(overwritten, `${n} ran after newer data of its debounce key`).toEqual([]);
}

export class ScriptedWorker {
  readonly #nodes: readonly string[];
  #process: ChildProcess | undefined;
  #inbox: Message[] = [];
  /** The handlers that wait for an instruction, by task number. */
  readonly idle = new Map<number, InstructionRequest>();
  /** The highest fence so far, and the highest when the mesh last settled. */
  readonly #fences = { highest: 0, settled: 0 };

  constructor(nodes: readonly string[]) {
    this.#nodes = nodes;
  }

  async start(): Promise<void> {
    const program = new URL("worker.mjs", import.meta.url);
    const child = fork(program, this.#nodes, {
      execArgv: [],
      stdio: ["ignore", "ignore", "ignore", "ipc"],
    });
    this.#process = child;
    await new Promise<void>((resolve, reject) => {
      child.once("exit", () => reject(new Error("the worker exited")));
      child.on("message", (message: Message | { kind: "started" }) => {
        if (message.kind === "started") resolve();
        else this.#inbox.push(message);
      });
    });
  }

  async kill(): Promise<void> {
    const child = this.#process;
    this.#process = undefined;
    if (child?.kill("SIGKILL") === true) await once(child, "exit");
    this.idle.clear();
    this.#inbox = [];
  }

  markSettled(): void {
    this.#fences.settled = this.#fences.highest;
  }

  /** Processes the worker's messages. Handlers make no progress between calls to this method. */
  serve(script: Script): void {
    for (const message of this.#inbox.splice(0)) {
      if (message.kind === "aborted") {
        for (const [n, { run }] of this.idle) if (run === message.run) this.idle.delete(n);
      } else if (message.kind === "effect") {
        const { outcomes } = script.model.task(message.n);
        expect(
          outcomes[message.position],
          `a committed step of ${message.n} ran again`,
        ).toBeUndefined();
      } else {
        expectNewestData(message, script.model);
        if (message.position === 0) this.#onStarted(message, script);
        else this.#onReturned(message, script);
        this.idle.set(message.n, message);
        this.instruct(script.model.task(message.n), script);
      }
    }
  }

  /** Sends an idle handler its next action, or else its outcome, if there is one. */
  instruct(task: Task, script: Script, outcome = task.autopilot): void {
    const { run, position } = this.idle.get(task.n) as InstructionRequest;
    const action = task.actions[position];
    const next = action ?? (outcome && { kind: outcome });
    if (next === undefined) return;
    this.idle.delete(task.n);
    if (action === undefined) script.model.finishRun(task, outcome as RunOutcome);
    else if (position === task.outcomes.length) script.model.perform(task, action);
    if (next.kind !== "timeout")
      this.#process?.send({ run, instruction: script.instruction(task, next) });
  }

  /** Makes a run that is suspended in a raced wait active, so that it wakes its task. */
  interrupt(run: number): void {
    this.#process?.send({ run, instruction: { kind: "interrupt" } });
  }

  #onStarted({ n, id, fence }: InstructionRequest, { model, ids }: Script): void {
    const task = model.task(n);
    expect(id, `the ID of ${n}`).toBe(ids.get(n) ?? id);
    ids.set(n, id);
    expect(this.idle.has(n), `${n} has two live handlers`).toBe(false);
    expect(model.obstacle(task), `${n} started despite an obstacle`).toBeUndefined();
    expect(fence, `the fence of ${n}`).toBeGreaterThan(this.#fences.settled);
    this.#fences.highest = Math.max(this.#fences.highest, fence);
    model.start(task);
  }

  #onReturned({ n, position, previous }: InstructionRequest, { model, ids }: Script): void {
    const task = model.task(n);
    const { kind } = task.actions[position - 1] as Action;
    if (position > task.outcomes.length) {
      task.outcomes.push(kind === "step" ? previous : model.waitOutcome(task));
      if (kind !== "step") model.start(task);
    }
    let expected = task.outcomes[position - 1];
    if (kind === "child") {
      const child = expected as number;
      expected = ids.get(child) ?? previous;
      ids.set(child, expected as string);
    }
    expect({ n, position, previous }).toEqual({
      n,
      position,
      previous: expected ?? "still waiting",
    });
  }
}
