// Records CPU profiles of running Node.js processes through profiler.mjs.
import { existsSync, renameSync, rmSync } from "node:fs";
import path from "node:path";
import { Option } from "commander";
import { waitFor } from "../../test/support/wait-for.js";
import type { Part } from "./cpu-time.js";

/** The other functions take the value of this option, and profile nothing without it. */
export function profileOption(subject: string): Option {
  return new Option("--profile <directory>", `profile ${subject}`);
}

/** The environment that a process needs to be profiled into `folder`. */
export function profilingEnv(folder: string | undefined): NodeJS.ProcessEnv {
  if (folder === undefined) return {};
  const preload = `--import=${new URL("./profiler.mjs", import.meta.url).href}`;
  return {
    BENCH_PROFILES: path.resolve(folder),
    NODE_OPTIONS: `${process.env["NODE_OPTIONS"] ?? ""} ${preload}`,
  };
}

/** Profiles the first process of each part during `work`, into `folder/PREFIX-PART/`. */
export async function profile(
  folder: string | undefined,
  prefix: string,
  parts: readonly Part[],
  work: () => Promise<void>,
): Promise<void> {
  if (folder === undefined) return work();
  const targets = parts.flatMap(({ name, processes }) => {
    const pid = processes[0]?.[0];
    const to = path.join(
      folder,
      `${prefix}-${name.replace("each ", "")}`.replaceAll(/[^\w.]+/g, "-"),
    );
    return pid === undefined ? [] : [{ pid, from: path.join(folder, String(pid)), to }];
  });
  const toggle = async (suffix: string): Promise<void> => {
    for (const { pid } of targets) process.kill(pid, "SIGUSR2");
    await waitFor("every profiler has responded to the signal", () =>
      targets.every(({ from }) => existsSync(from + suffix)),
    );
  };
  await toggle(".started");
  await work();
  await toggle("");
  for (const { from, to } of targets) {
    rmSync(to, { recursive: true, force: true });
    renameSync(from, to);
  }
}
