// The interfaces whose calls are timed, under the names that `--only` accepts.
import { BULLMQ_REQUIREMENTS, type Requirement } from "./requirements.js";

interface Interface {
  readonly runtime: "node" | "python";
  readonly args: readonly string[];
  /** Whether the same program also runs on Redis. */
  readonly hasRedis: boolean;
  readonly requirements?: Readonly<Record<string, Requirement>>;
}

export type InterfaceName = "bullmq" | "celery" | "typescript" | "python" | "http" | "cli";

export const INTERFACES: Readonly<Record<InterfaceName, Interface>> = {
  bullmq: {
    runtime: "node",
    args: ["bullmq.mjs"],
    hasRedis: true,
    requirements: BULLMQ_REQUIREMENTS,
  },
  celery: { runtime: "python", args: ["celery_cases.py"], hasRedis: true },
  typescript: { runtime: "node", args: ["native.mjs", "./typescript-cases.mjs"], hasRedis: false },
  python: { runtime: "python", args: ["python_cases.py"], hasRedis: false },
  http: { runtime: "node", args: ["native.mjs", "./http-cases.mjs"], hasRedis: false },
  cli: { runtime: "node", args: ["native.mjs", "./cli-cases.mjs"], hasRedis: false },
};
