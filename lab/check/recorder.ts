// Observes one run: the calls to the learner's code, its hazards and, on request, every step.
import { type PropertyName, PropertyViolation } from "./properties.js";
import type { NodeView, TraceStep } from "./verdict.js";

/** The simulation that is being observed. */
export interface Subject {
  readonly nowMs: () => number;
  readonly views: () => readonly NodeView[];
}

export interface RecorderOptions {
  /** Steps are costly, so only the final replay of a failure keeps them. */
  readonly keepsSteps: boolean;
  readonly failsOnHazard: boolean;
  /** The number of a call that is known not to return. */
  readonly hangingCall?: number;
}

export class Recorder {
  /** For code that the simulation does not call directly, such as `console.log`. */
  static current = new Recorder({ keepsSteps: false, failsOnHazard: false });

  readonly steps: TraceStep[] = [];
  subject: Subject = { nowMs: () => 0, views: () => [] };
  /** The node whose code is running. */
  node = "";
  calls = 0;
  readonly #hazards = new Set<string>();
  /** Equal views are shared, which keeps a long trace small. */
  readonly #views = new Map<string, NodeView>();

  constructor(readonly options: RecorderOptions) {}

  get hasHazard(): boolean {
    return this.#hazards.size > 0;
  }

  add(kind: TraceStep["kind"], node: string, text: string | (() => string), from?: string): void {
    if (!this.options.keepsSteps) return;
    const nodes = this.subject.views().map((view) => {
      const key = JSON.stringify(view);
      const shared = this.#views.get(key) ?? view;
      this.#views.set(key, shared);
      return shared;
    });
    const timeMs = this.subject.nowMs();
    this.steps.push({
      kind,
      timeMs,
      node,
      from,
      nodes,
      text: typeof text === "string" ? text : text(),
    });
  }

  /** Reports a violation that users cannot observe yet. The run continues, so that it can show the harm. */
  hazard(property: PropertyName, detail: string): void {
    if (this.options.failsOnHazard) throw new PropertyViolation(property, detail);
    if (!this.#hazards.has(detail)) this.add("hazard", this.node, detail);
    this.#hazards.add(detail);
  }

  /** Calls the learner's code. */
  call<Result>(name: string, action: () => Result): Result {
    this.calls += 1;
    if (this.calls === this.options.hangingCall) {
      throw new PropertyViolation(
        "termination",
        `${name} did not return on ${this.node}; look for an infinite loop`,
      );
    }
    try {
      const result = action();
      if (!(result instanceof Promise)) return result;
      result.catch(() => undefined);
      throw new PropertyViolation("interface", `${name} returned a promise; it must not be async`);
    } catch (cause) {
      if (cause instanceof PropertyViolation) throw cause;
      throw new PropertyViolation("exception", `${name} threw ${String(cause)}`, { cause });
    }
  }
}
