// Runs one trace and all checks.
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { Prng } from "../raft/prng.js";
import type { Coverage } from "./coverage.js";
import { finishAllWork, watchProgress } from "./liveness.js";
import type { Databases } from "./lockstep-redis.js";
import { checkRebuild } from "./rebuild-checker.js";
import { ACTIONS, type Trace } from "./trace.js";
import { check, show, Violation } from "./violation.js";
import { VirtualTime } from "./virtual-time.js";
import { oneOf } from "./workload/action.js";
import { SCENARIOS } from "./workload/scenarios.js";
import { World } from "./world.js";

const MAX_WAIT_MS = 5_000;

export interface Result {
  readonly violation: Violation | undefined;
  /** Equal for two runs only if they had the same log, faults and rejections at the same times. */
  readonly digest: string;
  readonly operations: number;
  readonly entries: number;
  readonly coverage: Coverage;
}

async function runSteps(world: World, { steps }: Trace): Promise<void> {
  const { time, mesh } = world;
  await mesh.elect();
  world.track(
    "upgrade",
    mesh.leader?.command({ $case: "activateVersion", value: { version: SUPPORTED_VERSION } }),
  );
  await time.advance(200);
  watchProgress(world);
  for (const [name, seed] of steps) {
    const [action, random] = [ACTIONS[name] ?? SCENARIOS[name], new Prng(seed + 1)];
    check(action !== undefined, "trace", `there is no action ${name}`);
    time.random = random.fork("environment");
    const pauseMs = random.chance(0.03) ? 1_000 : oneOf(random, 0, 0, 1, 2, 5, 10, 30, 100);
    world.note(`${name}:${seed}`);
    let untilMs =
      action.isAwaited === true && random.chance(0.7) ? time.elapsedMs + MAX_WAIT_MS : 0;
    const work = Promise.resolve(action.run(world, random));
    void world
      .settle(
        name,
        work.then(() => world.coverage.count(`action ${name}`)),
      )
      .then(() => (untilMs = 0));
    while (time.elapsedMs < untilMs) await time.advance(20);
    if (pauseMs > 0) await time.advance(pauseMs);
  }
  await time.advance(300);
}

export async function simulate(
  trace: Trace,
  databases: Databases,
  print?: (line: string) => void,
): Promise<Result> {
  await databases.reset();
  const time = new VirtualTime();
  let uninstall = time.install();
  const world = new World(trace.seed, time, databases, print);
  const { mesh, history, coverage } = world;
  let violation: Violation | undefined;
  process.on("unhandledRejection", mesh.fail);
  try {
    for (const phase of [runSteps, finishAllWork]) {
      await phase(world, trace);
      uninstall();
      await checkRebuild(mesh, databases, world.hasLostKey && phase === runSteps);
      uninstall = time.install();
    }
  } catch (error) {
    violation = error instanceof Violation ? error : new Violation("exception", show(error));
  }
  // Pending microtasks must not reach the real timers.
  await databases.primary.ping();
  uninstall();
  process.off("unhandledRejection", mesh.fail);
  for (const { data } of mesh.log) history.update(data);
  return {
    violation,
    digest: history.digest("hex").slice(0, 16),
    operations: world.operations,
    entries: mesh.log.length,
    coverage,
  };
}
