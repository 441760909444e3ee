// While this node leads, activates a later mesh version once every member supports it. The activation is a log
// entry, so all nodes switch at the same index and later leaders know of it.
import type { QueueLeader } from "../../queue/leader/leader.js";
import { type MeshVersion, SUPPORTED_VERSION } from "../../queue/state/mesh-version.js";
import type { RaftStatus } from "../../raft/index.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { MINIMUM_VERSION } from "../../contract/input/mesh-versions.js";

export interface VersionActivatorOptions {
  readonly raft: { status(): Pick<RaftStatus, "membership"> };
  /** Undefined while this node does not lead. */
  readonly leader: () => Pick<QueueLeader, "workers" | "command"> | undefined;
  readonly version: Pick<MeshVersion, "active">;
  readonly logger: Logger;
}

export class VersionActivator {
  readonly #options: VersionActivatorOptions;
  #isProposing = false;

  constructor(options: VersionActivatorOptions) {
    this.#options = options;
  }

  /** Call when a member reports its version or is removed, and when this node becomes the leader. */
  check(): void {
    const leader = this.#options.leader();
    const { version, logger } = this.#options;
    if (leader === undefined || this.#isProposing) return;
    const commonVersion = this.#commonVersion(leader);
    if (commonVersion <= version.active) return;
    this.#isProposing = true;
    leader
      .command({ $case: "activateVersion", value: { version: commonVersion } })
      .then((logIndex) =>
        logger.info({ version: commonVersion, logIndex }, "a newer mesh version was activated"),
      )
      // The next leader checks again.
      .catch((error: unknown) => logger.debug({ err: error }, "the version was not activated"))
      .finally(() => (this.#isProposing = false));
  }

  /** The latest version that every member supports. A disconnected member may support only the minimum. */
  #commonVersion({ workers }: Pick<QueueLeader, "workers">): number {
    const { voters, outgoing, learners } = this.#options.raft.status().membership;
    let commonVersion = SUPPORTED_VERSION;
    for (const { id } of [...voters, ...outgoing, ...learners]) {
      const worker = workers.get(id);
      if (worker?.connected !== true) return MINIMUM_VERSION;
      commonVersion = Math.min(commonVersion, worker.hello.speaks);
    }
    return commonVersion;
  }
}
