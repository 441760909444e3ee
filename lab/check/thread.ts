// The entry point of the thread that runs a check. It is bundled with the learner's code.
import { parentPort, workerData } from "node:worker_threads";
import type { Solution } from "../rules/substitute.js";
import { runExercise } from "./run-exercise.js";
import type { Verdict } from "./verdict.js";

export type ThreadMessage = Verdict | { readonly kind: "progress" };

const post = (message: ThreadMessage): void => parentPort?.postMessage(message);
const { exercise, file } = workerData as Solution;
post(runExercise(exercise, file, () => post({ kind: "progress" })));
