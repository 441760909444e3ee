// The learner's files, and which of them have passed their check.
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { type Exercise, sharingFileWith } from "../exercises.js";
import { stubOf } from "./stub.js";

export type Progress = "not started" | "started" | "passed";

export class Scratch {
  readonly #directory: string;

  constructor(directory: string) {
    this.#directory = directory;
  }

  fileOf(exercise: Exercise): string {
    return path.join(this.#directory, exercise.fileName);
  }

  tracePageOf(exercise: Exercise): string {
    return path.join(this.#directory, `${exercise.name}.html`);
  }

  /** Returns false, and changes nothing, if the file exists. */
  create(exercise: Exercise): boolean {
    if (existsSync(this.fileOf(exercise))) return false;
    mkdirSync(this.#directory, { recursive: true });
    writeFileSync(this.fileOf(exercise), stubOf(exercise));
    return true;
  }

  read(exercise: Exercise): string {
    return readFileSync(this.fileOf(exercise), "utf8");
  }

  /** An edit after a pass resets the exercise to "started". */
  progressOf(exercise: Exercise): Progress {
    if (!existsSync(this.fileOf(exercise))) return "not started";
    const code = this.read(exercise);
    const marker = this.#markerOf(exercise);
    if (existsSync(marker) && readFileSync(marker, "utf8") === hashOf(code)) return "passed";
    return code === stubOf(exercise) ? "not started" : "started";
  }

  /** @param code the file's content when the check began */
  record(exercise: Exercise, code: string, hasPassed: boolean): void {
    const levels = sharingFileWith(exercise);
    if (!hasPassed) rmSync(this.#markerOf(exercise), { force: true });
    else
      for (const included of levels.slice(0, levels.indexOf(exercise) + 1))
        writeFileSync(this.#markerOf(included), hashOf(code));
  }

  #markerOf(exercise: Exercise): string {
    return path.join(this.#directory, `.${exercise.name}.passed`);
  }
}

function hashOf(code: string): string {
  return createHash("sha256").update(code).digest("hex");
}
