// A simulated process. It gives a program its host, and can crash, restart and freeze.
import type { Prng } from "../../test/simulation/raft/prng.js";
import { PropertyViolation } from "../check/properties.js";
import type { NodeView } from "../check/verdict.js";
import type { Host } from "../interfaces/host.js";
import { describeMessage, expectValue, toJson } from "./describe.js";
import type { Endpoint, World } from "./world.js";

/** A program can omit the methods that it does not need. */
export interface Program {
  start?(): void;
  onTimer?(name: string): void;
  onMessage?(from: string, message: never): void;
}

export interface ProcessOptions<Code> {
  readonly create: (host: Host) => Code;
  readonly view?: () => Pick<NodeView, "state" | "log">;
  /** Called after the program has handled an input, unless it crashed while doing so. */
  readonly afterInput?: (hasSent: boolean) => void;
  /** An average over the traffic window. Default: no limit. */
  readonly maxMessagesPerSecond?: number;
}

const TRAFFIC_WINDOW_S = 5;
const MAX_CLOCK_ORIGIN_MS = 1_000_000;

export class SimProcess<Code extends object> implements Endpoint {
  condition: NodeView["condition"] = "down";
  /** When the condition last changed. */
  sinceMs = 0;
  /** Set this to crash in the middle of an input, which exposes a message that is sent before a save. */
  crashesAfterSend = false;
  readonly #world: World;
  readonly #options: ProcessOptions<Code>;
  readonly #prng: Prng;
  #program: (Code & Program) | undefined;
  /** The token of each pending timer. A timer that was replaced has another token. */
  readonly #timers = new Map<string, object>();
  /** The timers that expired while they were held. */
  #overdue: (() => void)[] | undefined;
  #traffic = { sinceMs: 0, messages: 0 };
  #hasSent = false;
  /** Kept, because the program may catch what its host throws. */
  #violation: PropertyViolation | undefined;

  constructor(
    readonly id: string,
    world: World,
    options: ProcessOptions<Code>,
  ) {
    this.#world = world;
    this.#options = options;
    this.#prng = world.prng.fork(id);
    world.endpoints.set(id, this);
  }

  get isUp(): boolean {
    return this.condition === "up";
  }

  get hasTimer(): boolean {
    return this.#timers.size > 0;
  }

  /** How long it has been in its condition. */
  get ageMs(): number {
    return this.#world.nowMs - this.sinceMs;
  }

  view(): NodeView {
    return { id: this.id, condition: this.condition, state: "", ...this.#options.view?.() };
  }

  start(): void {
    if (this.condition !== "down") return;
    if (this.#program === undefined) this.condition = "up";
    else this.#enter("up", "restarts");
    this.#traffic = { sinceMs: this.#world.nowMs, messages: 0 };
    this.#program = this.call("the constructor", () => this.#options.create(this.#createHost()));
    this.input("start", (program) => program.start?.());
  }

  crash(text = "crashes"): void {
    if (this.condition === "down") return;
    this.#timers.clear();
    this.crashesAfterSend = false;
    this.#enter("down", text);
  }

  /** Its clock keeps running, and its messages are lost, as in a suspended virtual machine. */
  freezeFor(durationMs: number): void {
    this.#enter("frozen", "freezes");
    this.holdTimers(true);
    this.#world.wait(durationMs);
    this.#enter("up", "resumes");
    const overdue = this.#overdue ?? [];
    this.#overdue = undefined;
    for (const fire of overdue) fire();
  }

  crashFor(durationMs: number): void {
    this.crash();
    this.#world.wait(durationMs);
    this.start();
  }

  /** Makes its timers late, which a correct program must tolerate. */
  holdTimers(isHeld: boolean): void {
    if (!isHeld) for (const fire of this.#overdue ?? []) this.#world.after(1, fire);
    this.#overdue = isHeld ? (this.#overdue ?? []) : undefined;
  }

  receive(from: string, json: string): void {
    this.#world.recorder.add(
      this.isUp ? "message" : "lost",
      this.id,
      () => describeMessage(json),
      from,
    );
    this.input("onMessage", (program) => program.onMessage?.(from, JSON.parse(json) as never));
  }

  /** Calls a method that can change the program's state. Does nothing unless the process is up. */
  input(name: string, action: (program: Code & Program) => unknown): void {
    if (this.condition !== "up") return;
    this.#hasSent = false;
    this.call(name, action);
    if (this.isUp) this.#options.afterInput?.(this.#hasSent);
  }

  call<Result>(name: string, action: (program: Code & Program) => Result): Result {
    this.#world.recorder.node = this.id;
    const result = this.#world.recorder.call(name, () => action(this.#program as Code & Program));
    if (this.#violation !== undefined) throw this.#violation;
    return result;
  }

  /** Wraps a host method, so that it has no effect after a crash in the middle of an input. */
  effect<Args extends unknown[]>(action: (...args: Args) => void): (...args: Args) => void {
    return (...args) => {
      try {
        if (this.isUp) action(...args);
      } catch (error) {
        if (error instanceof PropertyViolation) this.#violation ??= error;
        throw error;
      }
    };
  }

  #enter(condition: NodeView["condition"], text: string): void {
    this.condition = condition;
    this.sinceMs = this.#world.nowMs;
    this.#world.recorder.add("fault", this.id, text);
  }

  #createHost(): Host {
    const originMs = this.#prng.below(MAX_CLOCK_ORIGIN_MS);
    return {
      id: this.id,
      now: () => originMs + Math.floor(this.#world.nowMs),
      random: this.#prng.float,
      send: this.effect((to, message) => this.#send(to, message)),
      setTimer: this.effect((name, delayMs) => this.#setTimer(name, delayMs)),
      clearTimer: (name) => this.#timers.delete(name),
    };
  }

  #send(to: string, message: unknown): void {
    const world = this.#world;
    expectValue(world.endpoints.has(to), "the recipient", to, "the ID of a process");
    if (world.nowMs - this.#traffic.sinceMs >= TRAFFIC_WINDOW_S * 1_000) {
      this.#traffic = { sinceMs: world.nowMs, messages: 0 };
    }
    this.#traffic.messages += 1;
    const limit = (this.#options.maxMessagesPerSecond ?? Infinity) * TRAFFIC_WINDOW_S;
    if (this.#traffic.messages > limit) {
      throw new PropertyViolation(
        "traffic",
        `${this.id} sent more than ${limit} messages in ${TRAFFIC_WINDOW_S} s`,
      );
    }
    world.send(this.id, to, toJson("the message", message));
    this.#hasSent = true;
    if (this.crashesAfterSend) this.crash(`crashes immediately after sending a message to ${to}`);
  }

  #setTimer(name: string, delayMs: number): void {
    expectValue(Number.isFinite(delayMs), "the timer's delay", delayMs, "a number of milliseconds");
    const fire = (): void => {
      if (this.#timers.get(name) !== fire) return;
      if (this.#overdue !== undefined) {
        this.#overdue.push(fire);
        return;
      }
      this.#timers.delete(name);
      this.#world.recorder.add("detail", this.id, () => `timer "${name}" fires`);
      this.input("onTimer", (program) => program.onTimer?.(name));
    };
    this.#timers.set(name, fire);
    // Rounded up, so that `now()` has advanced by the whole delay.
    this.#world.after(Math.max(1, Math.ceil(delayMs)), fire);
  }
}
