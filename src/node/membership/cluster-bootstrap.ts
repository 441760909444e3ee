// Makes a node part of a mesh: from the Raft state on its disk, by bootstrapping a mesh with others, or by
// joining an existing one.
import { setTimeout as sleep } from "node:timers/promises";
import { ulid } from "ulid";
import type { JoinMeshRequest, JoinMeshResponse } from "../../gen/mesh/v1/membership_service.js";
import type { RegistryView } from "../../platform/discovery/registry-watch.js";
import type { RegistryWriter } from "../../platform/discovery/registry-writer.js";
import type { Registry } from "../../platform/discovery/registry.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { SUPPORTED_VERSION } from "../../queue/state/mesh-version.js";
import { emptyMembership, type Membership, nodeId, type RaftStorage } from "../../raft/index.js";
import { reasonOf } from "../../rpc/transport/call-outcome.js";
import type { ClientPool } from "../../rpc/transport/client-pool.js";
import { callUnary } from "../../rpc/transport/unary-client.js";

export interface MemberAddress {
  readonly id: string;
  readonly address: string;
}

export interface BootstrapOptions {
  readonly id: string;
  readonly address: string;
  /** Name of the mesh. */
  readonly mesh: string;
  /** The number of nodes that bootstrap a new mesh together. */
  readonly expect: number;
  /** How many of them vote. */
  readonly voters: number;
  readonly registry: Pick<Registry, "form" | "watch">;
  readonly writer: RegistryWriter;
  readonly storage: RaftStorage;
  /** Clients for calls to other nodes. */
  readonly clients: ClientPool;
  readonly logger: Logger;
  readonly signal: AbortSignal;
}

const RETRY_MS = 250;

/** Returns the mesh ID. The storage has an identity afterwards. */
export async function ensureMembership(options: BootstrapOptions): Promise<string> {
  const { storage, registry, writer, id, mesh, expect, voters, signal } = options;
  if (storage.identity !== undefined) {
    if (isFresh(storage)) await registerInitialMember(options, storage.identity.meshId);
    return storage.identity.meshId;
  }
  const outcome = await registry.form({ nodeId: id, expectedNodes: expect, voters }, signal);
  const { meshId, members } = outcome;
  let membership = emptyMembership;
  let incarnation: number | undefined;
  if (outcome.kind === "founder") {
    membership = bootstrapMembership(members, outcome.voters);
  } else {
    if (outcome.stateLost) {
      options.logger.warn(
        { meshId },
        "this node was a member but its data directory is empty: joining as a new member",
      );
    }
    // Join first, so that it cannot vote before the mesh has removed any previous member with its name.
    incarnation = await joinMesh({ ...options, meshId, registry: registry.watch });
    if (incarnation === undefined) return ensureMembership(options);
  }
  // Any member may have to overwrite a replaced mesh's data, if a stale Redis replica is promoted.
  const supersedes = (outcome.kind === "joiner" ? outcome.supersedes : undefined) ?? [];
  const identity = { serverId: nodeId(id), meshId, meshName: mesh, incarnation, supersedes };
  await storage.initialise(identity, membership);
  if (outcome.kind === "founder") await registerInitialMember(options, meshId);
  else await writer.adopt({ meshId, members, incarnation, supersedes });
  return meshId;
}

/** Whether it is an initial member that has not voted or acknowledged anything yet. */
function isFresh(storage: RaftStorage): boolean {
  const { membership, hardState } = storage;
  return membership.voters.length > 0 && hardState.term === 0 && storage.lastIndex() === 0;
}

/**
 * An initial member must register before it votes. Otherwise, if it later lost its data directory, it would
 * bootstrap again and vote as its former self.
 */
async function registerInitialMember(options: BootstrapOptions, meshId: string): Promise<void> {
  const { storage, writer, logger, signal } = options;
  const members = [...storage.membership.voters, ...storage.membership.learners];
  if (await writer.adopt({ meshId, members })) return;
  logger.info({ meshId }, "waiting for Redis: this node must register before it votes");
  do {
    await sleep(RETRY_MS, undefined, { signal }).catch(() => signal.throwIfAborted());
  } while (!(await writer.adopt({ meshId, members })));
}

/** Initial members beyond the number of voters start as learners. */
function bootstrapMembership(members: readonly MemberAddress[], voters: number): Membership {
  const sorted = members
    .map(({ id, address }) => ({ id: nodeId(id), address }))
    .sort((a, b) => (a.id < b.id ? -1 : 1));
  return {
    ...emptyMembership,
    voters: sorted.slice(0, voters),
    learners: sorted.slice(voters),
  };
}

// Joins a node without a log to the mesh. It sends a join request to each node that it can find until the
// leader admits it, and takes no part in Raft before that.

const CALL_TIMEOUT_MS = 5_000;
const LOG_INTERVAL_MS = 5_000;

interface JoinMeshOptions extends Omit<BootstrapOptions, "registry"> {
  readonly meshId: string;
  readonly registry: RegistryView;
}

/**
 * Resolves with the incarnation once this node is a learner, or with undefined if another mesh has replaced
 * this one. Rejects with the signal's reason when it is aborted.
 */
async function joinMesh(options: JoinMeshOptions): Promise<number | undefined> {
  const { id, address, meshId, registry, logger, signal } = options;
  const request = { nodeId: id, address, meshId, process: ulid(), speaks: SUPPORTED_VERSION };
  let loggedAtMs = -Infinity;
  while ((registry.formation?.meshId ?? meshId) === meshId) {
    let reason = noMemberReason(options);
    for (const member of memberAddresses(options)) {
      signal.throwIfAborted();
      const result = await requestJoin(options.clients, member, request);
      if (result.admitted) return result.incarnation;
      reason = `${member}: ${result.reason}`;
    }
    if (performance.now() - loggedAtMs > LOG_INTERVAL_MS) {
      loggedAtMs = performance.now();
      logger.warn({ reason }, "waiting to be admitted to the mesh");
    }
    await sleep(RETRY_MS, undefined, { signal }).catch(() => signal.throwIfAborted());
  }
  return undefined;
}

/** Explains why no member can be found, which may be permanent. */
function noMemberReason({ meshId, registry }: JoinMeshOptions): string {
  const members = registry.formation?.members ?? [];
  const hasRestartedEmpty = ({ id }: { readonly id: string }): boolean => {
    const record = registry.records().find((one) => one.id === id);
    return record !== undefined && record.meshId === undefined;
  };
  const isLost = members.length > 0 && members.every(hasRestartedEmpty);
  if (!isLost) return "no member of the mesh can be found";
  return (
    `every member of mesh ${meshId} (${members.map(({ id }) => id).join(", ")}) has an ` +
    'empty data directory: restore one, or stop all nodes and run "taskmesh recover ' +
    '--from-redis"'
  );
}

function memberAddresses({ id, address, meshId, registry }: JoinMeshOptions): readonly string[] {
  const registered = registry.records().filter((record) => record.meshId === meshId);
  const initialMembers = registry.formation?.meshId === meshId ? registry.formation.members : [];
  const others = [...registered, ...initialMembers].filter((member) => member.id !== id);
  return [...new Set(others.map((member) => member.address))].filter(
    (candidate) => candidate !== address,
  );
}

async function requestJoin(
  clients: ClientPool,
  member: string,
  request: JoinMeshRequest,
): Promise<JoinMeshResponse> {
  const { membership } = clients.clientsFor(member);
  const callOptions = { deadlineMs: Date.now() + CALL_TIMEOUT_MS };
  const result = await callUnary(membership.joinMesh.bind(membership), request, callOptions);
  if (result.error === null) return result.response;
  return { admitted: false, reason: reasonOf(result.error), incarnation: 0 };
}
