// Checks the load balancing project: a steady stream of tasks, and workers that slow down, fail, join and leave.
import { Prng } from "../../test/simulation/raft/prng.js";
import { PropertyViolation } from "../check/properties.js";
import { type Run, seeds } from "../check/run.js";
import type { Balancer, BalancerHost, Task, Worker } from "../interfaces/balancer.js";
import { show } from "../simulator/describe.js";
import { SimProcess } from "../simulator/process.js";
import { type Action, oneOf, type World, worldRun } from "../simulator/world.js";

interface BalancerCode {
  readonly Balancer: new (host: BalancerHost) => Balancer;
}

const BALANCER = "balancer";
const WORKERS: readonly Worker[] = [
  { id: "w1", slots: 1, types: ["email"] },
  { id: "w2", slots: 2, types: ["email"] },
  { id: "w3", slots: 4, types: ["email", "video"] },
  { id: "w4", slots: 12, types: ["email", "video"] },
];
/** With tasks of 500 ms, this keeps about 11 of the 19 slots busy. */
const ARRIVAL_INTERVAL_MS = 45;
const VIDEO_SHARE = 0.1;
const MAX_WAIT_MS = 5_000;
const FAULT_MS = 12_000;
const MAX_FAILURES_PER_FAULT = 40;
/** A policy may avoid a worker during its fault, and for this long afterwards. */
const PROBATION_MS = 10_000;

const MODES = {
  normal: { runMs: 500, text: "works normally again" },
  slow: { runMs: 2_000, text: "becomes 4 times slower" },
  absent: { runMs: 500, text: "stops accepting tasks" },
  failing: { runMs: 5, text: "starts to fail every task within milliseconds" },
} as const;
type Mode = keyof typeof MODES;

export function runs(code: BalancerCode): Run[] {
  const random = seeds(1, 30).map((seed) => {
    const prng = new Prng(seed);
    // Failures come last, in the order of the lesson.
    const modes: Mode[] = seed <= 10 ? ["slow", "absent"] : ["slow", "absent", "failing"];
    return Array.from({ length: 3 }, (): Action<Scene> => {
      const { id } = oneOf(prng, WORKERS);
      const mode = oneOf(prng, modes);
      return (scene) => scene.injectFault(id, mode);
    });
  });
  // The only worker for a type has just been failing.
  const lastResort: Action<Scene>[] = [
    (scene) => scene.injectFault("w4", "failing", 300, 0),
    (scene) => scene.injectFault("w3", "absent"),
  ];
  return [...random, lastResort].map((plan, at) =>
    worldRun(at + 1, (world) => new Scene(world, code), plan),
  );
}

class SimWorker {
  mode: Mode = "normal";
  running = 0;
  readonly waiting: Task[] = [];
  failures = 0;
  trustedAtMs = 0;

  constructor(readonly spec: Worker) {}

  get load(): string {
    return `${this.running} of ${this.spec.slots} slots busy, ${this.waiting.length} waiting`;
  }
}

class Scene {
  readonly #world: World;
  readonly #balancer: SimProcess<Balancer>;
  readonly #workers = WORKERS.map((spec) => new SimWorker(spec));

  constructor(world: World, code: BalancerCode) {
    this.#world = world;
    this.#balancer = new SimProcess(BALANCER, world, { create: (host) => new code.Balancer(host) });
    for (const worker of this.#workers) {
      const { id } = worker.spec;
      world.endpoints.set(id, {
        receive: () => undefined,
        view: () => ({ id, condition: "up", state: `${worker.mode}, ${worker.load}` }),
      });
    }
    this.#balancer.start();
    let count = 0;
    world.every(ARRIVAL_INTERVAL_MS, () => {
      count += 1;
      this.#assign({
        id: `task-${count}`,
        type: world.prng.chance(VIDEO_SHARE) ? "video" : "email",
      });
    });
    world.wait(1_000);
  }

  injectFault(id: string, fault: Mode, faultMs = FAULT_MS, recoveryMs = FAULT_MS): void {
    const worker = this.#workers.find(({ spec }) => spec.id === id);
    if (worker === undefined) throw new Error(`there is no worker ${id}`);
    worker.trustedAtMs = this.#world.nowMs + faultMs + PROBATION_MS;
    for (const mode of [fault, "normal"] as const) {
      worker.mode = mode;
      worker.failures = 0;
      this.#world.recorder.add("fault", id, MODES[mode].text);
      this.#world.wait(mode === fault ? faultMs : recoveryMs);
    }
  }

  finish(): void {
    this.#world.wait(FAULT_MS);
  }

  #assign(task: Task): void {
    const world = this.#world;
    const present = this.#workers.filter(({ mode }) => mode !== "absent");
    const specs = present.map(({ spec }) => ({ ...spec, types: [...spec.types] }));
    const id = this.#balancer.call("choose", (balancer) => balancer.choose({ ...task }, specs));
    const eligible = present.filter(({ spec }) => spec.types.includes(task.type));
    const worker = eligible.find(({ spec }) => spec.id === id);
    if (worker === undefined) {
      world.recorder.add(
        "call",
        BALANCER,
        `choose(${show(task)}, [${specs.map((spec) => spec.id).join(", ")}]) returned ${show(id)}`,
      );
      const ids = eligible.map(({ spec }) => spec.id).join(", ");
      const detail = `choose returned ${show(id)} for ${task.id} of type ${task.type}, which only ${ids} can run`;
      throw new PropertyViolation("eligibility", detail);
    }
    world.recorder.add("message", id, () => `${task.id} ${task.type} (${worker.load})`, BALANCER);
    if (worker.mode === "failing") worker.failures += 1;
    if (worker.failures > MAX_FAILURES_PER_FAULT) {
      const detail = `${id} has received ${worker.failures} tasks since it began to fail`;
      throw new PropertyViolation("failure avoidance", detail);
    }
    const free = eligible.find(
      ({ spec, running, trustedAtMs }) => running < spec.slots && trustedAtMs <= world.nowMs,
    );
    if (free !== undefined && worker.running === worker.spec.slots)
      this.#watchWait(task, worker, free);
    worker.waiting.push(task);
    this.#startNext(worker);
  }

  #watchWait(task: Task, chosen: SimWorker, free: SimWorker): void {
    const { id } = chosen.spec;
    const choice = `${id} (${chosen.load}), not ${free.spec.id} (${free.load})`;
    this.#world.recorder.add("event", BALANCER, `gives ${task.id} to ${choice}`);
    this.#world.after(MAX_WAIT_MS, () => {
      if (!chosen.waiting.includes(task)) return;
      throw new PropertyViolation(
        "balance",
        `${task.id} has waited ${MAX_WAIT_MS} ms for a slot on ${id}`,
      );
    });
  }

  #startNext(worker: SimWorker): void {
    const task = worker.running < worker.spec.slots ? worker.waiting.shift() : undefined;
    if (task === undefined) return;
    const world = this.#world;
    const { mode, spec } = worker;
    const runMs = MODES[mode].runMs * (0.9 + 0.2 * world.prng.float());
    worker.running += 1;
    world.after(runMs, () => {
      worker.running -= 1;
      const outcome = mode === "failing" ? "failed" : "completed";
      world.recorder.add("message", BALANCER, () => `${task.id} ${outcome}`, spec.id);
      this.#balancer.call("onFinished", (balancer) =>
        balancer.onFinished({ ...task }, spec.id, outcome),
      );
      this.#startNext(worker);
    });
  }
}
