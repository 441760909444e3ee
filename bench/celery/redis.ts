// Compares a local mesh with one Redis.
import { print } from "../../src/cli/terminal/output.js";
import type { RedisServer } from "../../test/support/redis-server.js";
import { cancelStopOnInterrupt, stopOnInterrupt } from "../measuring/interrupted.js";
import { WARM_UP_MS } from "../measuring/loops.js";
import { Results } from "../measuring/results.js";
import { startRedis } from "../systems/redis.js";
import { Taskmesh } from "../systems/taskmesh.js";
import { Deployment, type Settings } from "./deployment.js";
import { measure, type Plan, TAKEOVER_METRIC, warmUp, WORKLOADS } from "./workloads.js";

const TITLES = { ...WORKLOADS, delay: "delay(), Redis with appendfsync always" };

export async function compareWithRedis(plan: Plan, settings: Settings): Promise<void> {
  const redis = await startRedis({ redisSync: "everysec" });
  stopOnInterrupt(redis);
  const started: { stop(): Promise<void> }[] = [redis];
  try {
    const system = await Taskmesh.start({ workers: 3, concurrency: 1, redisSync: "everysec" });
    started.push(system);
    const [node] = await system.mesh.http.workers();
    const onMesh = new Deployment(
      "Celery on taskmesh",
      { url: `taskmesh://${node?.address}` },
      settings,
    );
    const onRedis = new Deployment("Celery on Redis", { url: redis.url }, settings);
    started.push(onMesh, onRedis);
    await compare(onMesh, onRedis, redis, plan);
  } finally {
    for (const one of started.toReversed()) await one.stop();
    cancelStopOnInterrupt(redis);
  }
}

async function compare(
  onMesh: Deployment,
  onRedis: Deployment,
  redis: RedisServer,
  plan: Plan,
): Promise<void> {
  const { rounds, tasks } = plan;
  const workloads = plan.workloads.filter((workload) => workload !== "freeze");
  const systems = [onMesh, onRedis];
  const results = new Results("Celery brokers", [onMesh.name, onRedis.name]);
  // Redis waits for its visibility timeout of an hour, so it gets one kill and the whole run to recover.
  const redisTakeover = workloads.includes("takeover") ? await onRedis.killWorker() : undefined;
  print("warming up");
  await warmUp(onRedis, tasks, WARM_UP_MS.peer);
  await warmUp(onMesh, tasks, WARM_UP_MS.mesh);
  for (let round = 0; round < rounds; round += 1) {
    for (const workload of workloads) {
      await redis.set("appendfsync", workload === "delay" ? "always" : "everysec");
      for (const system of round % 2 === 0 ? systems : systems.toReversed()) {
        if (workload === "takeover" && system === onRedis) continue;
        print(`round ${round + 1} of ${rounds}: ${workload}, ${system.name}`);
        for (const [metric, value] of Object.entries(await measure(system, workload, tasks)))
          results.add(system.name, TITLES[workload], metric, value);
      }
    }
  }
  const seconds = redisTakeover?.seconds();
  if (seconds !== undefined) results.add(onRedis.name, TITLES.takeover, TAKEOVER_METRIC, seconds);
  results.print();
  if (redisTakeover !== undefined && seconds === undefined) {
    const waited = Math.floor((Date.now() - redisTakeover.killedAtMs) / 1_000);
    print(`On Redis, the killed worker's task had not restarted after ${waited} s.`);
  }
  results.write(plan);
}
