// The leader's part in replicating access tokens. It logs additions and revocations, serves them to the nodes and
// gateways that follow them, and reports which of those have yet to confirm a change.
import { EventEmitter, once } from "node:events";
import { notLeaderError, QueueError, requireThat } from "../../contract/errors.js";
import { notUpgraded, VERSION_7 } from "../../contract/input/mesh-versions.js";
import type { ChangeTokensCommand } from "../../gen/mesh/v1/command.js";
import type {
  AddTokenRequest,
  AddTokenResponse,
  FollowTokensRequest,
  FollowTokensResponse,
  ListTokensResponse,
  RevokeTokenRequest,
  RevokeTokenResponse,
  Token,
} from "../../gen/mesh/v1/token.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import type { TokenTable } from "../../queue/state/token-table.js";
import { AccessError } from "../../security/access/secret-files.js";
import { isMeshToken, MAX_TOKENS, TOKEN_ID } from "../../security/access/token-file.js";
import { FOLLOW_WAIT_MS } from "../../security/access/token-follower.js";
import { storedToken, tokenVersion } from "../../security/access/token-messages.js";
import type { TokenOperations } from "../api/handlers.js";

/** Each takes 14 bytes in every snapshot, permanently. */
const MAX_REVOKED = 100_000;
const MAX_FOLLOWERS = 1_000;
const MAX_FOLLOWER_NAME_LENGTH = 300;
/** A gateway that has not called for this long counts as stopped. */
const FOLLOWER_EXPIRY_MS = 10_000;
/** How long a change waits for the followers' confirmations. */
const CONFIRM_WAIT_MS = 3_000;
/** How long a new leader waits to learn the members' token files, and a new gateway to be logged. */
const REPORT_WAIT_MS = 1_000;

export interface LeaderTokensParts {
  /** Whether this node has token authentication on. */
  readonly isEnabled: boolean;
  readonly table: TokenTable;
  readonly leadership: { readonly leader: Pick<QueueLeader, "command"> | undefined };
  /** Resolves once a quorum confirms that this node leads. */
  readonly confirmLeadership: () => Promise<unknown>;
  /** Voters and learners. */
  readonly memberIds: () => readonly string[];
  readonly version: () => number;
  readonly logger: Pick<Logger, "info">;
}

type Change = Partial<ChangeTokensCommand>;

const NO_CHANGE: ChangeTokensCommand = {
  added: [],
  revokedIds: [],
  filedIds: [],
  startedGateways: [],
  stoppedGateways: [],
};

interface Follower {
  readonly knownIndex: number;
  /** Its token file, by ID. */
  readonly file: ReadonlyMap<string, Token>;
  readonly seenAtMs: number;
}

export class LeaderTokens implements TokenOperations {
  readonly #parts: LeaderTokensParts;
  readonly #followers = new Map<string, Follower>();
  readonly #events = new EventEmitter().setMaxListeners(0);
  /** Changes run one at a time, so that each is checked against the result of the previous one. */
  #lastChange: Promise<unknown> = Promise.resolve();
  #leadershipChangedAtMs = performance.now();
  #isStopped = false;

  constructor(parts: LeaderTokensParts) {
    this.#parts = parts;
  }

  onLeadershipChange(): void {
    this.#leadershipChangedAtMs = performance.now();
    this.wake();
  }

  /** Call when the table has changed. */
  wake(): void {
    this.#events.emit("change");
  }

  /** Ends the calls that wait. */
  stop(): void {
    this.#isStopped = true;
    this.wake();
  }

  async add({ token }: AddTokenRequest): Promise<AddTokenResponse> {
    if (token === undefined) throw invalidToken("token is required");
    requireValid(token);
    await this.#prepareChange();
    const { table, logger } = this.#parts;
    const index = await this.#change(() => {
      const { id, name } = token;
      if (table.revokedIds.has(id)) throw invalidToken(`the token of ${name} has been revoked`);
      const known = this.#acceptedTokens();
      if (known.some((other) => other.name === name && other.id !== id))
        throw invalidToken(
          `the mesh already has a token for ${name}: remove it, or choose another name`,
        );
      if (known.length >= MAX_TOKENS)
        throw invalidToken(`the mesh has ${MAX_TOKENS} tokens, which is the maximum: remove one`);
      return { added: [token] };
    });
    logger.info({ name: token.name, roles: token.roles }, "a token was added");
    return { unconfirmed: await this.#awaitConfirmations(index) };
  }

  async revoke({ name, ids }: RevokeTokenRequest): Promise<RevokeTokenResponse> {
    const areValid = ids.length > 0 && ids.every((id) => TOKEN_ID.test(id));
    requireThat(areValid, "ids", "must be one or more IDs of 12 hexadecimal digits");
    await this.#prepareChange();
    const { table, logger } = this.#parts;
    const index = await this.#change(() => {
      const rule = `must not exceed the limit of ${MAX_REVOKED} revocations: delete the token from each token file instead`;
      requireThat(table.revokedIds.size + ids.length <= MAX_REVOKED, "ids", rule);
      return { revokedIds: ids };
    });
    logger.info({ name, ids }, "a token was revoked");
    return { unconfirmed: await this.#awaitConfirmations(index) };
  }

  async list(): Promise<ListTokensResponse> {
    await this.#prepareChange();
    await this.#confirmLeadership();
    const { added, revokedIds } = this.#parts.table;
    const tokens = this.#acceptedTokens();
    const followers = [...this.#followers.values()];
    const differing = tokens.filter((token) =>
      followers.some(({ file }) => {
        const own = file.get(token.id) ?? added.get(token.id);
        return own === undefined || tokenVersion(own) !== tokenVersion(token);
      }),
    );
    const differingIds = [...new Set(differing.map(({ id }) => id))];
    return { tokens, revokedIds: [...revokedIds], differingIds };
  }

  async follow(request: FollowTokensRequest): Promise<FollowTokensResponse> {
    const { table } = this.#parts;
    this.#requireLeader();
    this.#record(request);
    this.#changeInBackground(() => this.#gatewayChanges() ?? this.#filedTokens());
    // A gateway that has a response trusts its tokens, so the next leader must know of it by then.
    const isLogged = (): boolean =>
      !this.#gatewayChanges()?.startedGateways?.includes(request.follower);
    await this.#waitUntil(isLogged, REPORT_WAIT_MS);
    const hasChanged = (): boolean => request.knownIndex !== table.index;
    await this.#waitUntil(hasChanged, FOLLOW_WAIT_MS);
    this.#requireLeader();
    if (!hasChanged()) return { changes: undefined };
    // The table of a deposed leader could undo a revocation.
    await this.#confirmLeadership();
    return { changes: table.changes() };
  }

  #record({ follower, knownIndex = 0, fileTokens }: FollowTokensRequest): void {
    const followers = this.#liveFollowers();
    const lengthRule = `must have at most ${MAX_FOLLOWER_NAME_LENGTH} characters`;
    requireThat(follower.length <= MAX_FOLLOWER_NAME_LENGTH, "follower", lengthRule);
    requireThat(fileTokens.length <= MAX_TOKENS, "fileTokens", `must be at most ${MAX_TOKENS}`);
    // Any further ones still get the changes, but nobody waits for them.
    if (followers.size >= MAX_FOLLOWERS && !followers.has(follower)) return;
    const file = new Map(fileTokens.map((token) => [token.id, token]));
    followers.set(follower, { knownIndex, file, seenAtMs: performance.now() });
    this.wake();
  }

  #liveFollowers(): Map<string, Follower> {
    for (const [name, { seenAtMs }] of this.#followers)
      if (performance.now() - seenAtMs > FOLLOWER_EXPIRY_MS) this.#followers.delete(name);
    return this.#followers;
  }

  /** Every member, and the gateways that are running. */
  #expectedFollowers(): readonly string[] {
    return [...new Set([...this.#parts.memberIds(), ...this.#runningGateways()])];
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

  #gatewayChanges(): Change | undefined {
    const { table, version } = this.#parts;
    if (version() < VERSION_7) return undefined;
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
  #acceptedTokens(): Token[] {
    const { added, revokedIds } = this.#parts.table;
    const filed = [...this.#liveFollowers().values()].flatMap(({ file }) => [...file.values()]);
    const versions = new Map([...added.values(), ...filed].map((one) => [tokenVersion(one), one]));
    return [...versions.values()].filter(
      ({ id, roles }) => !revokedIds.has(id) || roles.includes("mesh"),
    );
  }

  /** Once every file lists an added token, the files decide about it, so that deleting it from them revokes it. */
  #filedTokens(): Change | undefined {
    const files = this.#expectedFollowers().map((name) => this.#followers.get(name)?.file);
    const filedIds = [...this.#parts.table.added.keys()].filter((id) =>
      files.every((file) => file?.has(id)),
    );
    return filedIds.length > 0 ? { filedIds } : undefined;
  }

  /** After a failure, the next call of a follower tries again. */
  #changeInBackground(plan: () => Change | undefined): void {
    if (plan() !== undefined)
      this.#change(plan).then(
        () => this.wake(),
        () => undefined,
      );
  }

  async #prepareChange(): Promise<void> {
    const { isEnabled, version, memberIds } = this.#parts;
    this.#requireLeader();
    if (!isEnabled)
      throw invalidToken("this mesh has no token authentication: set access.tokensFile");
    if (version() < VERSION_7) throw notUpgraded("token", VERSION_7);
    await this.#waitUntil(() => memberIds().every((id) => this.#followers.has(id)), REPORT_WAIT_MS);
  }

  /** Resolves with the table's index after the change. @param plan returns undefined if nothing is left to do */
  #change(plan: () => Change | undefined): Promise<number> {
    const change = this.#lastChange.then(() => {
      const leader = this.#requireLeader();
      const planned = plan();
      if (planned === undefined) return this.#parts.table.index;
      const value = { ...NO_CHANGE, ...planned };
      return leader.command({ $case: "changeTokens", value });
    });
    this.#lastChange = change.catch(() => undefined);
    return change;
  }

  /** Resolves with the followers that have not applied the change in time. */
  async #awaitConfirmations(index: number): Promise<string[]> {
    const expected = this.#expectedFollowers();
    const unconfirmed = (): string[] =>
      expected.filter((name) => (this.#followers.get(name)?.knownIndex ?? 0) < index);
    await this.#waitUntil(() => unconfirmed().length === 0, CONFIRM_WAIT_MS);
    return unconfirmed();
  }

  /** Also returns if this node stops leading. */
  async #waitUntil(condition: () => boolean, timeoutMs: number): Promise<void> {
    const signal = AbortSignal.timeout(timeoutMs);
    while (!condition() && !signal.aborted && this.#leader !== undefined)
      await once(this.#events, "change", { signal }).catch(() => undefined);
  }

  get #leader(): Pick<QueueLeader, "command"> | undefined {
    return this.#isStopped ? undefined : this.#parts.leadership.leader;
  }

  #requireLeader(): Pick<QueueLeader, "command"> {
    const leader = this.#leader;
    if (leader === undefined) throw notLeaderError();
    return leader;
  }

  async #confirmLeadership(): Promise<void> {
    await this.#parts.confirmLeadership().catch(() => {
      throw notLeaderError();
    });
  }
}

/** An administrator must not gain the rights of a node. */
function requireValid(token: Token): void {
  try {
    if (!isMeshToken(storedToken(token))) return;
  } catch (error) {
    throw error instanceof AccessError ? invalidToken(error.message) : error;
  }
  throw invalidToken("a token with the role mesh can be added only to the token files");
}

function invalidToken(message: string): QueueError {
  return new QueueError("invalid_field", message, { field: "token" });
}
