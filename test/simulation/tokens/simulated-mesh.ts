// Three nodes with their real token code, on the files of real machine folders. Every entry commits immediately, and n1
// always leads. It needs fake timers.
import { rmSync } from "node:fs";
import path from "node:path";
import { vi } from "vitest";
import { QueueError } from "../../../src/contract/errors.js";
import { type Command, CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import type { TokenChanges } from "../../../src/gen/mesh/v1/token.js";
import { replicateTokens } from "../../../src/node/assembly/node-tokens.js";
import type { LeaderTokens } from "../../../src/node/leadership/tokens/leader-tokens.js";
import { keepCurrentTokens } from "../../../src/node/recovery/restored-tokens.js";
import { QueueMachine } from "../../../src/queue/state/queue-machine.js";
import { logIndex, term } from "../../../src/raft/index.js";
import { grantText } from "../../../src/security/access/grants.js";
import { KnownTokens } from "../../../src/security/access/known-tokens.js";
import { readRevocations } from "../../../src/security/access/revocation-file.js";

export const NODES = ["n1", "n2", "n3"];
const LATENCY_MS = 10;
/** Covers a reload of the files, and the long polls that follow it. */
const SETTLE_MS = 12_000;
const logger = { info: () => undefined, warn: () => undefined };

export interface Backup {
  readonly meshId: string;
  readonly tokens: readonly TokenChanges[];
}

export class SimulatedMesh {
  /** Whether commands can reach it. */
  isReachable = true;
  readonly #root: string;
  /** The last one is current. */
  readonly #meshIds = ["mesh-1"];
  #machine = new QueueMachine();
  #lastIndex = 0;
  #nodes: { readonly tokens: KnownTokens; readonly service: LeaderTokens }[] = [];

  /** @param root has a folder for each node */
  constructor(root: string) {
    this.#root = root;
  }

  /** The calls of the CLI's client. */
  async call(name: string, request: never): Promise<unknown> {
    const service = this.#nodes[0]?.service;
    if (!this.isReachable || service === undefined)
      return { failure: { code: "no_node", message: "no node responds" } };
    try {
      if (name === "addToken") return await service.add(request);
      return await (name === "revokeToken" ? service.revoke(request) : service.list());
    } catch (error) {
      if (error instanceof QueueError) return { failure: error };
      throw error;
    }
  }

  /** The distinct roles that the nodes grant to a token, with "none" for a rejection. */
  rolesOf(secret: string): string[] {
    const roles = this.#nodes.map(({ tokens }) => {
      const principal = tokens.principalOfToken(secret);
      return principal.kind === "granted" ? principal.grants.map(grantText).join() : "none";
    });
    return [...new Set(roles)];
  }

  async settle(): Promise<void> {
    await vi.advanceTimersByTimeAsync(SETTLE_MS);
  }

  backUp(): Backup {
    return { meshId: this.#meshIds.at(-1) ?? "", tokens: this.#machine.tokens.toSnapshot() };
  }

  restore({ meshId, tokens }: Backup, id: string, isDiskLost: boolean): void {
    this.stop();
    const dataDir = this.dataDirOf(id);
    if (isDiskLost)
      for (const name of ["revoked-tokens", "added-tokens.json"])
        rmSync(path.join(dataDir, name), { force: true });
    const supersedes = [...this.#meshIds];
    const continuations = [meshId, ...supersedes.slice(-1)];
    this.#machine.tokens.restore(tokens);
    this.#lastIndex += 1_000;
    keepCurrentTokens(this.#machine.tokens, this.#lastIndex, {
      dataDir,
      supersedes,
      continuations,
    });
    this.#meshIds.push(`mesh-${supersedes.length + 1}`);
    this.start();
  }

  dataDirOf(id: string): string {
    return path.join(this.#root, id, "data");
  }

  start(): void {
    const records = this.#machine.tokens.toSnapshot();
    const machine = (this.#machine = new QueueMachine());
    machine.tokens.restore(records);
    const membership = { voters: NODES.map((id) => ({ id })), outgoing: [], learners: [] };
    const leader = { command: (kind: Command["kind"]) => Promise.resolve(this.#commit(kind)) };
    const consensus = {
      ...{ machine, startIndex: { index: 0 } },
      raft: { status: () => ({ membership }), readIndex: () => Promise.resolve() },
      leadership: { leader, onChange: () => undefined },
    };
    const forwarder = {
      run: async ({ request }: { request: object }, { signal }: { signal: AbortSignal }) => {
        await new Promise((resolve) => setTimeout(resolve, LATENCY_MS));
        signal.throwIfAborted();
        const service = this.#nodes[0]?.service;
        if ("follower" in request) return service?.follow(request as never);
        return "ids" in request
          ? service?.revoke(request as never)
          : service?.add(request as never);
      },
    };
    const storage = { identity: { supersedes: this.#meshIds.slice(0, -1) } };
    this.#nodes = NODES.map((id) => {
      const dataDir = this.dataDirOf(id);
      const file = path.join(this.#root, id, "tokens.json");
      const tokens = new KnownTokens({ file, log: logger, revokedIds: readRevocations(dataDir) });
      const parts = {
        ...{ id, storage, logger, meshId: this.#meshIds.at(-1) },
        ...{ config: { nodes: { dataDir } }, access: { tokens } },
      };
      const service = replicateTokens(parts as never, consensus as never, forwarder as never);
      return { tokens, service };
    });
  }

  stop(): void {
    for (const { tokens, service } of this.#nodes.splice(0)) {
      tokens.close();
      service.stop();
    }
  }

  #commit(kind: Command["kind"]): number {
    const data = CommandBatch.encode({ atMs: Date.now(), commands: [{ kind }] }).finish();
    this.#lastIndex += 1;
    this.#machine.apply([
      { index: logIndex(this.#lastIndex), term: term(1), kind: "command", data },
    ]);
    return this.#lastIndex;
  }
}
