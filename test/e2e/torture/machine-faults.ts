// Injects machine-level faults: clock jumps, and a second process on a node's data folder, as with two
// containers on one volume.
import { spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { cliEntry, packageRoot, plainEnvironment } from "../../support/built-cli.js";
import type { Prng } from "../../simulation/raft/prng.js";
import { freePorts } from "../../support/free-ports.js";
import type { MeshProcess } from "../../support/mesh-process.js";

export const MACHINE_FAULTS = ["set-clock", "second-process"] as const;
export type MachineFault = (typeof MACHINE_FAULTS)[number];

const HOUR_MS = 3_600_000;
const JUMPS_MS = [-60_000, -HOUR_MS, 5_000, HOUR_MS, 24 * HOUR_MS, 400 * 24 * HOUR_MS];
const SKEW_DURATION_MS = { min: 200, max: 5_000 };
/** Time for a second process to be rejected, or to replace one that was killed. */
const SECOND_PROCESS_MS = 8_000;

const clockModule = pathToFileURL(path.join(packageRoot, "test/support/moved-clock.mjs")).href;
const UNSHARE = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
const canUnshare = spawnSync(UNSHARE[0] ?? "", [...UNSHARE.slice(1), "true"]).status === 0;

export class MachineFaults {
  readonly #clockFolder = mkdtempSync(path.join(tmpdir(), "taskmesh-clocks-"));
  /** Environment variables for the mesh's processes. */
  readonly environment: NodeJS.ProcessEnv;

  constructor(environment: NodeJS.ProcessEnv) {
    const clocks = { CLOCK_FOLDER: this.#clockFolder, NODE_OPTIONS: `--import=${clockModule}` };
    this.environment = { ...environment, ...clocks };
  }

  /** Injects a fault into a node, and resolves when the fault is lifted. */
  async injectFault(
    fault: MachineFault,
    mesh: MeshProcess,
    id: string,
    random: Prng,
  ): Promise<void> {
    if (fault === "second-process") return this.#startSecondProcess(mesh, id, random.chance(0.5));
    const clock = path.join(this.#clockFolder, id);
    writeFileSync(clock, String(random.pick(JUMPS_MS)));
    await sleep(random.between(SKEW_DURATION_MS.min, SKEW_DURATION_MS.max));
    rmSync(clock, { force: true });
  }

  remove(): void {
    rmSync(this.#clockFolder, { recursive: true, force: true });
  }

  /** @param isIsolated whether to run it in its own PID namespace, like a container */
  async #startSecondProcess(mesh: MeshProcess, id: string, isIsolated: boolean): Promise<void> {
    const [port = 0] = await freePorts(1);
    const node = ["node", "--id", id, "--port", String(port), "--config", mesh.configFile];
    const [command = "", ...args] = [
      ...(isIsolated && canUnshare ? UNSHARE : []),
      ...[process.execPath, cliEntry, ...node],
    ];
    const env = plainEnvironment(this.environment);
    const second = spawn(command, args, { cwd: mesh.folder, env, stdio: "ignore" });
    const exited = once(second, "exit");
    await Promise.race([exited, sleep(SECOND_PROCESS_MS, undefined, { ref: false })]);
    second.kill("SIGKILL");
    await exited;
  }
}
