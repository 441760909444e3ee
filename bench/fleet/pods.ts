// A process that runs pod-process.ts.
import path from "node:path";
import { build } from "rolldown";
import { packageRoot } from "../../test/support/built-cli.js";
import type { Credentials } from "../../src/sdk/client/credentials.js";
import { Program } from "../measuring/program.js";

export interface PodSettings extends Credentials {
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
  /** How many warnings the workers have logged, mostly about failed connections. */
  warnings: number;
}

export type PodRequest =
  | { readonly kind: "start"; readonly count: number }
  /** Replaces the oldest workers. */
  | { readonly kind: "replace"; readonly count: number }
  /** Responds without waiting for the mesh. */
  | { readonly kind: "add"; readonly data: JobData }
  | { readonly kind: "journal" };

/** Returns the path of the program. It uses internals of the SDK, which the package does not export. */
export async function bundlePods(): Promise<string> {
  // At this depth, the bundle finds package.json by the same relative path as the source does.
  const file = path.join(packageRoot, "node_modules/.cache/taskmesh-bench/pod-process.mjs");
  await build({
    input: path.join(packageRoot, "bench/fleet/pod-process.ts"),
    platform: "node",
    external: /^[^./]/,
    output: { file, codeSplitting: false },
  });
  return file;
}

export class Pods {
  readonly program = new Program("pods", {
    folder: new URL(".", import.meta.url),
    detached: false,
  });

  /** @param bundle from `bundlePods` */
  async start(bundle: string, settings: PodSettings): Promise<void> {
    await this.program.run(process.execPath, bundle, JSON.stringify(settings));
  }

  async send(request: Exclude<PodRequest, { kind: "journal" }>): Promise<void> {
    await this.program.request(request);
  }

  journal(): Promise<Journal> {
    return this.program.request({ kind: "journal" });
  }
}
