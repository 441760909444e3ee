// The nodes and gateways that follow the leader's access tokens, and what each has reported.
import { requireThat } from "../../../contract/errors.js";
import type { ChangeTokensCommand } from "../../../gen/mesh/v1/command.js";
import type { FollowTokensRequest, Token } from "../../../gen/mesh/v1/token.js";
import type { TokenTable } from "../../../queue/state/token-table.js";
import { MAX_TOKENS } from "../../../security/access/token-file.js";
import { tokenVersion } from "../../../security/access/token-messages.js";

const MAX_FOLLOWERS = 1_000;
const MAX_FOLLOWER_NAME_LENGTH = 300;
/** A gateway that has not called for this long counts as stopped. */
const FOLLOWER_EXPIRY_MS = 10_000;

export type Change = Partial<ChangeTokensCommand>;

export interface TokenRosterParts {
  readonly table: TokenTable;
  /** Voters and learners. */
  readonly memberIds: () => readonly string[];
}

interface Follower {
  readonly knownIndex: number;
  /** Its token file, by ID. */
  readonly file: ReadonlyMap<string, Token>;
  readonly seenAtMs: number;
}

export class TokenRoster {
  readonly #parts: TokenRosterParts;
  readonly #followers = new Map<string, Follower>();
  #leadershipChangedAtMs = performance.now();

  constructor(parts: TokenRosterParts) {
    this.#parts = parts;
  }

  onLeadershipChange(): void {
    this.#leadershipChangedAtMs = performance.now();
  }

  /** The latest change that a follower has confirmed. Undefined if it has not called. */
  knownIndexOf(name: string): number | undefined {
    return this.#followers.get(name)?.knownIndex;
  }

  record({ follower, knownIndex = 0, fileTokens }: FollowTokensRequest): void {
    const followers = this.#liveFollowers();
    const lengthRule = `must have at most ${MAX_FOLLOWER_NAME_LENGTH} characters`;
    requireThat(follower.length <= MAX_FOLLOWER_NAME_LENGTH, "follower", lengthRule);
    requireThat(fileTokens.length <= MAX_TOKENS, "fileTokens", `must be at most ${MAX_TOKENS}`);
    // Any further ones still get the changes, but nobody waits for them.
    if (followers.size >= MAX_FOLLOWERS && !followers.has(follower)) return;
    const file = new Map(fileTokens.map((token) => [token.id, token]));
    followers.set(follower, { knownIndex, file, seenAtMs: performance.now() });
  }

  /** Every member, and the gateways that are running. */
  expectedFollowers(): readonly string[] {
    return [...new Set([...this.#parts.memberIds(), ...this.#runningGateways()])];
  }

  /** What the log must record about the running gateways. */
  gatewayChanges(): Change | undefined {
    const { table } = this.#parts;
    const running = this.#runningGateways();
    const startedGateways = [...running]
      .filter((name) => !table.gateways.has(name))
      .slice(0, Math.max(0, MAX_FOLLOWERS - table.gateways.size));
    const stoppedGateways = [...table.gateways].filter((name) => !running.has(name));
    return startedGateways.length + stoppedGateways.length > 0
      ? { startedGateways, stoppedGateways }
      : undefined;
  }

  /** Each version of a token that any follower accepts. */
  acceptedTokens(): Token[] {
    const { added, revokedIds } = this.#parts.table;
    const filed = [...this.#liveFollowers().values()].flatMap(({ file }) => [...file.values()]);
    const versions = new Map([...added.values(), ...filed].map((one) => [tokenVersion(one), one]));
    return [...versions.values()].filter(
      ({ id, roles }) => !revokedIds.has(id) || roles.includes("mesh"),
    );
  }

  /** Once every file lists an added token, the files decide about it, so that deleting it from them revokes it. */
  filedTokens(): Change | undefined {
    const files = this.expectedFollowers().map((name) => this.#followers.get(name)?.file);
    const filedIds = [...this.#parts.table.added.keys()].filter((id) =>
      files.every((file) => file?.has(id)),
    );
    return filedIds.length > 0 ? { filedIds } : undefined;
  }

  /** The tokens that some follower lacks, or has in another version. */
  differingIds(tokens: readonly Token[]): string[] {
    const { added } = this.#parts.table;
    const followers = [...this.#followers.values()];
    const differing = tokens.filter((token) =>
      followers.some(({ file }) => {
        const own = file.get(token.id) ?? added.get(token.id);
        return own === undefined || tokenVersion(own) !== tokenVersion(token);
      }),
    );
    return [...new Set(differing.map(({ id }) => id))];
  }

  #liveFollowers(): Map<string, Follower> {
    for (const [name, { seenAtMs }] of this.#followers)
      if (performance.now() - seenAtMs > FOLLOWER_EXPIRY_MS) this.#followers.delete(name);
    return this.#followers;
  }

  /** Those of an earlier leader count until they have had the time to call this one. */
  #runningGateways(): ReadonlySet<string> {
    const { table, memberIds } = this.#parts;
    const isNewLeader = performance.now() - this.#leadershipChangedAtMs <= FOLLOWER_EXPIRY_MS;
    const names = new Set([
      ...this.#liveFollowers().keys(),
      ...(isNewLeader ? table.gateways : []),
    ]);
    for (const id of memberIds()) names.delete(id);
    return names;
  }
}
