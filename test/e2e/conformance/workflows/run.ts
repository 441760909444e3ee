// One task of a case or a generated saga: its provider, its releases, and the actions of its users and operators.
import type { Client, Task } from "taskmesh/client";
import { expect } from "vitest";
import { waitFor } from "../../../support/wait-for.js";
import type { Action, Case, HandlerKind, Outcome } from "./case.js";
import type { Deployment, Request } from "./deployment.js";
import { type Json, type Release, step } from "./program.js";
import { Provider, type Response } from "./provider.js";

/** Only a guard against hangs. */
const TIMEOUT_MS = Number(process.env["WORKFLOW_TIMEOUT_MS"] ?? 240_000);

export type Setup = Pick<Case, "main" | "children" | "deploys" | "world" | "faults" | "task">;

export interface Target {
  readonly client: Client;
  readonly deployment: Deployment;
}

export class Run {
  readonly provider: Provider;
  readonly submittedAtMs = Date.now();
  id = "";
  readonly client: Client;
  readonly #deployment: Deployment;
  readonly #world: Map<string, Json>;
  readonly #deploys: Release[];
  #release: Release;
  #name = "";

  constructor(
    { client, deployment }: Target,
    readonly setup: Setup,
  ) {
    this.client = client;
    this.#deployment = deployment;
    this.provider = new Provider(setup.faults);
    this.#world = new Map(Object.entries(setup.world ?? {}));
    this.#deploys = [...(setup.deploys ?? [])];
    const mail = step("mail", { does: "mail {item}" });
    this.#release = { mail, main: setup.main, ...setup.children };
  }

  /** Submits the task, and serves it until `drive` has finished. */
  start<T>(kind: HandlerKind, drive: () => Promise<T>): Promise<T> {
    return this.#deployment.host(
      (request) => this.#serve(request),
      async (run) => {
        this.#name = run;
        this.#deployment.publish(run, this.#release);
        const { backoffMs = 10, ...options } = this.setup.task ?? {};
        const data = { run, program: "main", item: "" };
        const backoff = { type: "fixed", delayMs: backoffMs } as const;
        const type = `${this.#deployment.prefix}.${kind}`;
        this.id = (await this.client.submit(type, data, { ...options, backoff })).id;
        return drive();
      },
    );
  }

  async perform(script: readonly Action[]): Promise<void> {
    for (const action of script) {
      const rejection = "rejection" in action ? action.rejection : undefined;
      if (rejection === undefined) await this.#perform(action);
      else await expect(this.#perform(action)).rejects.toThrow(new RegExp(rejection));
    }
  }

  finished(id = this.id): Promise<Task> {
    return this.client.wait(id, { timeoutMs: TIMEOUT_MS });
  }

  /** Each is followed by its own descendants. The newest child comes first. */
  async descendants(id = this.id): Promise<Task[]> {
    const found: Task[] = [];
    for await (const child of this.client.list({ parent: id }))
      found.push(child, ...(child.children === null ? [] : await this.descendants(child.id)));
    return found;
  }

  /** Waits for the task and its `mail` children. Other children are covered by the task's own waits. */
  async settled(id = this.id): Promise<Task> {
    const task = await this.finished(id);
    if (task.children === null) return task;
    for (const child of await this.descendants(id))
      if (programOf(child) === "mail" && child.finishedAt === null) await this.finished(child.id);
    return task;
  }

  async #perform(action: Action): Promise<unknown> {
    const { client, provider } = this;
    const id = action.child === undefined ? this.id : await this.#childId(action.child);
    switch (action.do) {
      case "awaitSuspension":
        return this.#awaitSuspension(id, action.on);
      case "awaitRequest":
        return waitFor(
          `${action.action} is requested`,
          () => provider.requestedAtMs.has(action.action),
          TIMEOUT_MS,
        );
      case "awaitOutcome":
        expect(outcomeOf(await this.settled(id))).toMatchObject(matcherOf(action.outcome));
        return provider.log.push(`(${action.outcome.status})`);
      case "release":
        provider.release(action.action);
        return;
      case "change":
        return this.#world.set(action.name, action.value);
      case "send":
        return client.sendEvent(id, action.name, action.value, { eventId: action.eventId });
      case "cancel":
        return client.cancel(id, { descendants: action.descendants });
      case "kill":
        return this.#deployment.kill(() => this.perform(action.meanwhile));
      case "deploy":
        this.#release = { ...this.#release, ...this.#deploys.shift() };
        this.#deployment.publish(this.#name, this.#release);
        return;
      case "retry":
        return client.retry(id, { failed: action.failed, fromStep: action.fromStep });
      case "resolve":
        return client.resolve(id, { step: action.step, done: action.done, value: action.value });
    }
  }

  async #awaitSuspension(id: string, on: string): Promise<void> {
    const probe = async (): Promise<Task | false> => {
      const task = await this.client.get(id);
      const { events = [], sleeps = [], children = false } = task.suspension ?? {};
      const isWaiting = on === "children" ? children : [...events, ...sleeps].includes(on);
      // A finished child may be about to be retried.
      return (isWaiting || (task.finishedAt !== null && id === this.id)) && task;
    };
    const task = await waitFor(`the task waits for ${on}`, probe, TIMEOUT_MS);
    if (task.finishedAt !== null) throw new Error(`the task finished instead of waiting for ${on}`);
  }

  #childId(program: string): Promise<string> {
    const probe = async () => (await this.descendants()).find((one) => programOf(one) === program);
    return waitFor(`a child runs ${program}`, probe, TIMEOUT_MS).then(({ id }) => id);
  }

  #serve(request: Request): Promise<Response> {
    if (request.op === "call") return this.provider.serve(request.action, request.key);
    const { name, except } = request;
    const value = this.#world.get(name) ?? null;
    const isLeft = (row: string) => this.provider.receiptOf(`${except} ${row}`) === undefined;
    return Promise.resolve({ value: except === null ? value : (value as string[]).filter(isLeft) });
  }
}

export function programOf({ data }: Task): string {
  return (data as { program: string }).program;
}

export function outcomeOf({ status, stopped, error, result }: Task): Outcome {
  return {
    status: (stopped === true ? "stopped" : status) as Outcome["status"],
    message: error?.message,
    result: result as Json,
  };
}

export function matcherOf({ status, message, result }: Outcome): object {
  return {
    status,
    ...(message !== undefined && { message: expect.stringMatching(message) as unknown }),
    ...(result !== undefined && { result }),
  };
}
