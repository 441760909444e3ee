// CPU usage of each process in an idle mesh.
// npm run bench -- idle
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../src/cli/terminal/output.js";
import { cpuTimeOf } from "./measuring/cpu-time.js";
import { Taskmesh } from "./systems/taskmesh.js";

/** The wait before measuring, by which time a new process has collected its startup garbage. */
const SETTLE_MS = 30_000;
const SAMPLE_MS = 10_000;
const SAMPLES = 4;

const mesh = await Taskmesh.start({ redisSync: "everysec", concurrency: 20, workers: 3 });
try {
  await sleep(SETTLE_MS);
  const parts = await mesh.parts();
  for (let sample = 0; sample < SAMPLES; sample += 1) {
    const cpu = await cpuTimeOf(parts, () => sleep(SAMPLE_MS));
    const usages = cpu?.parts.map(
      ({ name, ms }) => `${name} ${((100 * ms) / SAMPLE_MS).toFixed(1)}%`,
    );
    print(usages?.join(", ") ?? "CPU time is only available on Linux");
  }
} finally {
  await mesh.stop();
}
