// Runs a handler against in-memory steps. It replays after each wait, as in a mesh, but waits take no time.
import { AsyncLocalStorage } from "node:async_hooks";
import { monotonicMs, setImmediate, startTimer } from "../../worker/attempts/real-time.js";
import type { ReplayPlan } from "../../worker/attempts/replay.js";
import type { Interruption } from "../../worker/attempts/run-state.js";
import { type Settled, Steps, TaskSnoozed } from "../../worker/attempts/steps.js";
import type { MemorySteps } from "./memory-steps.js";

/** How long the handler's own timers and I/O may take before simulated time moves on. */
const NATIVE_WORK_MS = 500;
const NATIVE_POLL_MS = 5;

/** Keeps code that outlives a suspended run out of the replay, which has the same context. */
const currentRun = new AsyncLocalStorage<{ readonly store: MemorySteps; readonly steps: Steps }>();

type RunEnd = Interruption | (Settled & { readonly kind: "settled"; readonly steps: Steps });

export class SimulatedRuns {
  readonly #store: MemorySteps;
  readonly #taskType: string;
  readonly #onRun: () => void;
  #latest: Steps;

  /** @param onRun is called before each call of the handler */
  constructor(store: MemorySteps, taskType: string, onRun: () => void) {
    this.#store = store;
    this.#taskType = taskType;
    this.#onRun = onRun;
    // For a test that calls the handler directly. Nothing can replay it, so it continues in place.
    const steps: Steps = this.#createSteps({ steps: store.stored, paced: [] }, (interruption) => {
      if (interruption.kind !== "suspended" || !interruption.isResumable) return;
      store.advance(interruption.suspension);
      steps.run.resume();
    });
    this.#latest = steps;
  }

  get steps(): Steps {
    const current = currentRun.getStore();
    return current?.store === this.#store ? current.steps : this.#latest;
  }

  /** Runs one attempt. */
  async attempt(code: () => unknown): Promise<unknown> {
    for (let paced: readonly number[] = []; ;) {
      const end = await this.#run(code, { steps: await this.#store.list(), paced });
      if (end.kind === "diverged") throw end.error;
      if (end.kind === "settled") return this.#outcomeOf(end, code);
      paced = end.kind === "restart" ? end.paced : [];
      if (end.kind !== "suspended") continue;
      if (!end.isResumable) throw new TaskSnoozed(end.suspension.snoozeMs ?? 0);
      this.#store.advance(end.suspension);
    }
  }

  async #outcomeOf(
    end: Extract<RunEnd, { kind: "settled" }>,
    code: () => unknown,
  ): Promise<unknown> {
    if (!end.isThrown) return end.value;
    await end.steps.run.voidIndependentErrors(async (plan) => {
      const probed = await this.#run(code, plan);
      return probed.kind === "probed" && probed.isIndependent;
    });
    throw end.value;
  }

  #run(code: () => unknown, plan: ReplayPlan): Promise<RunEnd> {
    const resources = activeResources();
    return new Promise((resolve) => {
      let lives = 0;
      const onInterrupted = async (interruption: Interruption): Promise<void> => {
        const before = lives;
        const untilMs = monotonicMs() + NATIVE_WORK_MS;
        const isResumable = interruption.kind === "suspended" && interruption.isResumable;
        await new Promise((settle) => setImmediate(settle));
        while (
          isResumable &&
          lives === before &&
          activeResources() > resources &&
          monotonicMs() < untilMs
        )
          await new Promise((settle) => startTimer(NATIVE_POLL_MS, () => setImmediate(settle)));
        if (lives > before) {
          steps.run.resume();
          return;
        }
        steps.run.close();
        resolve(interruption);
      };
      const steps = this.#createSteps(
        plan,
        (one) => void onInterrupted(one),
        () => (lives += 1),
      );
      this.#latest = steps;
      this.#onRun();
      const finish = async (outcome: Settled): Promise<void> =>
        resolve({ ...(await steps.finish(outcome, true)), kind: "settled", steps });
      void new Promise((settle) =>
        settle(currentRun.run({ store: this.#store, steps }, code)),
      ).then(
        (value) => finish({ isThrown: false, value }),
        (value: unknown) => finish({ isThrown: true, value }),
      );
    });
  }

  #createSteps(
    plan: ReplayPlan,
    onInterrupted: (interruption: Interruption) => void,
    onLife: () => void = () => undefined,
  ): Steps {
    return new Steps({
      ...{ store: this.#store, taskType: this.#taskType, plan, onInterrupted, onLife },
      startedAtMs: monotonicMs(),
      isSimulated: true,
      isDraining: () => false,
    });
  }
}

function activeResources(): number {
  return process.getActiveResourcesInfo().filter((kind) => kind !== "Immediate").length;
}
