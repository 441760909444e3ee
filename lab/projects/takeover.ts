// Checks the fault tolerance project: three workers share two tasks at a time, under crashes and delays.
import { Prng } from "../../test/simulation/raft/prng.js";
import { PropertyViolation } from "../check/properties.js";
import { type Run, seeds } from "../check/run.js";
import type { Coordinator, CoordinatorHost, Store } from "../interfaces/takeover.js";
import { expectValue, isObject, toJson } from "../simulator/describe.js";
import { SimProcess } from "../simulator/process.js";
import { type Action, oneOf, type World, worldRun } from "../simulator/world.js";
import {
  type Assignment,
  COORDINATOR,
  LEASE_MS,
  type Request,
  type Response,
  STORE,
  TakeoverWorker,
} from "./takeover-worker.js";

interface TakeoverCode {
  readonly Coordinator: new (host: CoordinatorHost) => Coordinator;
  readonly Store: new () => Store;
}

const CLOCK_RATES = { w1: 0.9, w2: 1, w3: 0.9 };
const TAKEOVER_WITHIN_MS = 3 * LEASE_MS;
const COMPLETED_WITHIN_MS = 20_000;

export function runs(code: TakeoverCode): Run[] {
  return seeds(1, 120).map((seed) => {
    const prng = new Prng(seed);
    const plan = Array.from({ length: 8 }, (): Action<Scene> => {
      const id = oneOf(prng, Object.keys(CLOCK_RATES));
      const durationMs = prng.between(100, TAKEOVER_WITHIN_MS + LEASE_MS);
      return oneOf<Action<Scene>>(prng, [
        ({ world }) => world.wait(durationMs),
        ({ world }) => world.whileCut(id, [COORDINATOR], () => world.wait(durationMs)),
        ({ workers }) => workers.get(id)?.crashFor(durationMs),
        ({ coordinator }) => coordinator.crashFor(Math.round(durationMs / 10)),
        ({ world }) => {
          world.stall(id, COORDINATOR);
          world.stall(id, STORE);
          world.wait(durationMs);
        },
        ({ world }) => world.release(),
      ]);
    });
    return worldRun(seed, (world) => new Scene(world, code), plan);
  });
}

/** What the checker knows about an unfinished task. */
interface TaskRecord {
  readonly latest: Assignment | undefined;
  leasedAtMs: number;
}

const label = ({ task, attempt, fence }: Assignment): string =>
  `attempt ${attempt} of ${task} (fence ${fence})`;

class Scene {
  readonly coordinator: SimProcess<object>;
  readonly workers = new Map<string, SimProcess<TakeoverWorker>>();
  readonly #programs = new Map<string, TakeoverWorker>();
  readonly #unfinished = new Map<string, TaskRecord>();
  readonly #lastWrites = new Map<string, Assignment>();
  #taskCount = 0;
  #disk: string | undefined;

  constructor(
    readonly world: World,
    code: TakeoverCode,
  ) {
    this.#addTask();
    this.#addTask();
    this.coordinator = this.#createCoordinator(code);
    for (const [id, rate] of Object.entries(CLOCK_RATES)) this.#addWorker(id, rate);
    for (const process of [this.coordinator, this.#createStore(code), ...this.workers.values()])
      process.start();
    world.wait(LEASE_MS / 2);
  }

  finish(): void {
    this.world.release();
    for (const task of [...this.#unfinished.keys()]) {
      if (this.world.waitUntil(() => !this.#unfinished.has(task), COMPLETED_WITHIN_MS)) continue;
      throw new PropertyViolation(
        "liveness",
        `${task} did not complete in ${COMPLETED_WITHIN_MS} ms without faults`,
      );
    }
  }

  #addTask(): void {
    this.#taskCount += 1;
    this.#unfinished.set(`task-${this.#taskCount}`, {
      latest: undefined,
      leasedAtMs: this.world.nowMs,
    });
  }

  #addWorker(id: string, clockRate: number): void {
    const process = new SimProcess(id, this.world, {
      create: (host) => {
        const worker = new TakeoverWorker(host, clockRate);
        this.#programs.set(id, worker);
        return worker;
      },
      view: () => {
        const owned = this.#programs.get(id)?.owned;
        return { state: owned === undefined ? "idle" : `runs ${label(owned)}` };
      },
    });
    this.workers.set(id, process);
  }

  #createCoordinator(code: TakeoverCode): SimProcess<object> {
    return new SimProcess<object>(COORDINATOR, this.world, {
      view: () => ({ state: `disk: ${this.#disk ?? "empty"}` }),
      create: (host) => {
        const coordinator = new code.Coordinator({
          leaseMs: LEASE_MS,
          now: () => host.now(),
          save: (state) => (this.#disk = toJson("the saved state", state)),
          load: (): unknown => (this.#disk === undefined ? undefined : JSON.parse(this.#disk)),
        });
        const onMessage = (worker: string, request: Request): void => {
          const response =
            request.type === "claim"
              ? this.#claim(coordinator, worker)
              : this.#update(coordinator, request);
          if (response !== undefined) host.send(worker, { ...response, sentAt: request.sentAt });
        };
        return { start: () => coordinator.start(), onMessage };
      },
    });
  }

  #claim(coordinator: Coordinator, worker: string): Omit<Response, "sentAt"> | undefined {
    const { recorder, nowMs } = this.world;
    const granted = recorder.call("claim", () => coordinator.claim([...this.#unfinished.keys()]));
    if (granted === undefined) {
      this.#checkNoneAvailable(worker);
      return undefined;
    }
    const isValid =
      isObject(granted) && this.#unfinished.has(granted.task) && Number.isFinite(granted.fence);
    expectValue(
      isValid,
      "the result of claim",
      granted,
      "undefined, or an unfinished task and a numeric fence",
    );
    const { task, fence } = granted;
    const previous = this.#unfinished.get(task)?.latest;
    const latest = { task, fence, attempt: (previous?.attempt ?? 0) + 1 };
    this.#unfinished.set(task, { latest, leasedAtMs: nowMs });
    recorder.add("event", COORDINATOR, `gives ${label(latest)} to ${worker}`);
    for (const [id, { owned, leaseLeftMs }] of this.#programs) {
      if (owned?.task !== task || this.workers.get(id)?.isUp !== true) continue;
      const detail = `${task} runs twice: ${id} has ${leaseLeftMs} ms of its lease left on its own clock`;
      throw new PropertyViolation("lease safety", detail);
    }
    return { type: "granted", ...latest };
  }

  #checkNoneAvailable(worker: string): void {
    for (const [task, { leasedAtMs }] of this.#unfinished) {
      if (Math.min(this.world.nowMs - leasedAtMs, this.coordinator.ageMs) <= TAKEOVER_WITHIN_MS)
        continue;
      const detail = `${task} was neither assigned nor renewed for ${TAKEOVER_WITHIN_MS} ms, but ${worker} got no task`;
      throw new PropertyViolation("takeover", detail);
    }
  }

  #update(
    coordinator: Coordinator,
    request: Request & Assignment & { type: "renew" | "complete" },
  ): Response {
    const { recorder, nowMs } = this.world;
    const { type, task, fence } = request;
    const record = this.#unfinished.get(task);
    if (record?.latest === undefined) return { ...request, type: "abort" };
    const action = `${type === "renew" ? "a renewal" : "the result"} of ${label(request)}`;
    if (!this.#decide(type, () => coordinator[type]({ task, fence }))) {
      recorder.add("event", COORDINATOR, `rejects ${action}`);
      return { ...request, type: "abort" };
    }
    if (request.attempt !== record.latest.attempt) {
      throw new PropertyViolation(
        "fencing",
        `the coordinator accepted ${action}, which attempt ${record.latest.attempt} has replaced`,
      );
    }
    record.leasedAtMs = nowMs;
    if (type === "renew") return { ...request, type: "renewed" };
    recorder.add("event", COORDINATOR, `accepts ${action}`);
    this.#unfinished.delete(task);
    this.#addTask();
    return { ...request, type: "done" };
  }

  #createStore(code: TakeoverCode): SimProcess<object> {
    return new SimProcess<object>(STORE, this.world, {
      view: () => {
        const writes = [...this.#lastWrites.values()].filter(({ task }) =>
          this.#unfinished.has(task),
        );
        return { state: `last writes: ${writes.map(label).join(", ") || "none"}` };
      },
      create: () => {
        const store = new code.Store();
        return { onMessage: (_from: string, write: Assignment) => this.#write(store, write) };
      },
    });
  }

  #write(store: Store, write: Assignment): void {
    const { task, fence, attempt } = write;
    if (!this.#decide("write", () => store.write({ task, fence }))) {
      if (attempt !== this.#unfinished.get(task)?.latest?.attempt) return;
      throw new PropertyViolation(
        "liveness",
        `the store rejected a write of ${label(write)}, which owns the task`,
      );
    }
    const last = this.#lastWrites.get(task);
    this.#lastWrites.set(task, write);
    if (last === undefined || last.attempt <= attempt) return;
    throw new PropertyViolation(
      "fencing",
      `the store let ${label(write)} overwrite the data of ${label(last)}`,
    );
  }

  #decide(name: string, action: () => unknown): boolean {
    const result = this.world.recorder.call(name, action);
    expectValue(typeof result === "boolean", `the result of ${name}`, result, "true or false");
    return result;
  }
}
