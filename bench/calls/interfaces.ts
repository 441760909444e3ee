// The interfaces whose calls are timed, under the names that `--only` accepts.
import { BULLMQ_REQUIREMENTS, type Requirement } from "./requirements.js";

interface Interface {
  readonly runtime: "node" | "python";
  readonly args: readonly string[];
  /** Whether the same program also runs on Redis. */
  readonly hasRedis: boolean;
  readonly requirements?: Readonly<Record<string, Requirement>>;
}

export type InterfaceName = "bullmq";

export const INTERFACES: Readonly<Record<InterfaceName, Interface>> = {
  bullmq: {
    runtime: "node",
    args: ["bullmq.mjs"],
    hasRedis: true,
    requirements: BULLMQ_REQUIREMENTS,
  },
};
