// A process that runs pods.mjs.
import type { Credentials } from "../../src/sdk/client/credentials.js";
import { Program } from "../measuring/program.js";

export interface PodSettings extends Credentials {
  /** A built clone, whose SDK is used. */
  readonly checkout: string;
  readonly nodes: string[];
  readonly queue: string;
}

export interface JobData {
  readonly number: number;
  readonly durationMs: number;
  readonly addedAtMs: number;
}

export interface Journal {
  readonly starts: (JobData & { readonly startedAtMs: number })[];
  /** The numbers of the jobs. */
  readonly completed: number[];
  readonly errors: string[];
}

export type PodRequest =
  | { readonly kind: "start"; readonly count: number }
  /** Replaces the oldest workers. */
  | { readonly kind: "replace"; readonly count: number }
  /** Responds without waiting for the mesh. */
  | { readonly kind: "add"; readonly data: JobData }
  | { readonly kind: "journal" };

export class Pods {
  readonly program = new Program("pods", {
    folder: new URL(".", import.meta.url),
    detached: false,
  });

  async start(settings: PodSettings): Promise<void> {
    await this.program.run(process.execPath, "pods.mjs", JSON.stringify(settings));
  }

  async send(request: Exclude<PodRequest, { kind: "journal" }>): Promise<void> {
    await this.program.request(request);
  }

  journal(): Promise<Journal> {
    return this.program.request({ kind: "journal" });
  }
}
