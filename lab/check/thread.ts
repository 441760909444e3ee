// The entry point of the thread that runs a check. It makes the learner's environment deterministic.
import { format } from "node:util";
import { parentPort, workerData } from "node:worker_threads";
import { Prng } from "../../test/simulation/raft/prng.js";
import type { Solution } from "../exercises.js";
import { Recorder } from "./recorder.js";
import type { Run } from "./run.js";
import { Search } from "./search.js";
import type { Verdict } from "./verdict.js";

export type ThreadMessage = Verdict | { readonly kind: "progress" };

const post = (message: ThreadMessage): void => parentPort?.postMessage(message);

export function main(code: object, runs: (code: object, name: string) => Run[]): void {
  const { exercise, file } = workerData as Solution;
  replaceGlobals();
  const search = new Search(file, () => {
    Math.random = new Prng(1).float;
    post({ kind: "progress" });
  });
  post(search.judge(runs(code, exercise.name)));
}

function replaceGlobals(): void {
  // Debug output would otherwise be printed for thousands of calls.
  const log = (...args: unknown[]): void =>
    Recorder.current.add("log", Recorder.current.node, () => format(...args));
  Object.assign(console, { log, info: log, debug: log, warn: log, error: log });
  const forbid = (remedy: string) => (): never => {
    throw new Error(`time is simulated; use ${remedy}`);
  };
  const timer = forbid("host.setTimer");
  Object.assign(globalThis, { setTimeout: timer, setInterval: timer, setImmediate: timer });
  Date.now = performance.now = forbid("host.now, or the time that your code is given");
}
