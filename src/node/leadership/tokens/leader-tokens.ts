// The leader's part in replicating access tokens. It logs additions and revocations, serves them to the nodes and
// gateways that follow them, and reports which of those have yet to confirm a change.
import { EventEmitter, once } from "node:events";
import { notLeaderError, QueueError, requireThat } from "../../../contract/errors.js";
import type { ChangeTokensCommand } from "../../../gen/mesh/v1/command.js";
import type {
  AddTokenRequest,
  AddTokenResponse,
  EndedSession,
  FollowTokensRequest,
  FollowTokensResponse,
  ListTokensResponse,
  RevokeTokenRequest,
  RevokeTokenResponse,
  Token,
} from "../../../gen/mesh/v1/token.js";
import type { Logger } from "../../../platform/telemetry/logger.js";
import type { QueueLeader } from "../../../queue/leader/leader.js";
import { AccessError } from "../../../security/access/secret-files.js";
import { isMeshToken, MAX_TOKENS, TOKEN_ID } from "../../../security/access/token-file.js";
import { FOLLOW_WAIT_MS } from "../../../security/access/token-follower.js";
import { storedToken } from "../../../security/access/token-messages.js";
import type { TokenOperations } from "../../api/handlers.js";
import { type Change, TokenRoster, type TokenRosterParts } from "./token-roster.js";

/** Each takes 14 bytes in every snapshot, permanently. */
const MAX_REVOKED = 100_000;
/** Per token, so that a client that keeps logging out affects no other. */
const MAX_ENDED_SESSIONS = 1_000;
/** How long a change waits for the followers' confirmations. */
const CONFIRM_WAIT_MS = 3_000;
/** How long a new leader waits to learn the members' token files, and a new gateway to be logged. */
const REPORT_WAIT_MS = 1_000;

export interface LeaderTokensParts extends TokenRosterParts {
  /** Whether this node has token authentication on. */
  readonly isEnabled: boolean;
  readonly leadership: { readonly leader: Pick<QueueLeader, "command"> | undefined };
  /** Resolves once a quorum confirms that this node leads. */
  readonly confirmLeadership: () => Promise<unknown>;
  readonly logger: Pick<Logger, "info">;
}

const NO_CHANGE: ChangeTokensCommand = {
  added: [],
  revokedIds: [],
  filedIds: [],
  startedGateways: [],
  stoppedGateways: [],
};

export class LeaderTokens implements TokenOperations {
  readonly #parts: LeaderTokensParts;
  readonly #roster: TokenRoster;
  readonly #events = new EventEmitter().setMaxListeners(0);
  /** Changes run one at a time, so that each is checked against the result of the previous one. */
  #lastChange: Promise<unknown> = Promise.resolve();
  #isStopped = false;

  constructor(parts: LeaderTokensParts) {
    this.#parts = parts;
    this.#roster = new TokenRoster(parts);
  }

  onLeadershipChange(): void {
    this.#roster.onLeadershipChange();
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
      const known = this.#roster.acceptedTokens();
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

  async revoke({ name, ids, session }: RevokeTokenRequest): Promise<RevokeTokenResponse> {
    if (session !== undefined) return this.#endSession(session);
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
    const { revokedIds } = this.#parts.table;
    const tokens = this.#roster.acceptedTokens();
    const differingIds = this.#roster.differingIds(tokens);
    return { tokens, revokedIds: [...revokedIds], differingIds };
  }

  async follow(request: FollowTokensRequest): Promise<FollowTokensResponse> {
    const { table } = this.#parts;
    this.#requireLeader();
    this.#roster.record(request);
    this.wake();
    this.#changeInBackground(() => this.#roster.gatewayChanges() ?? this.#roster.filedTokens());
    // A gateway that has a response trusts its tokens, so the next leader must know of it by then.
    const isLogged = (): boolean =>
      !this.#roster.gatewayChanges()?.startedGateways?.includes(request.follower);
    await this.#waitUntil(isLogged, REPORT_WAIT_MS);
    const hasChanged = (): boolean => request.knownIndex !== table.index;
    await this.#waitUntil(hasChanged, FOLLOW_WAIT_MS);
    this.#requireLeader();
    if (!hasChanged()) return { changes: undefined };
    // The table of a deposed leader could undo a revocation.
    await this.#confirmLeadership();
    return { changes: table.changes() };
  }

  async #endSession(session: EndedSession): Promise<RevokeTokenResponse> {
    const { table } = this.#parts;
    await this.#prepareChange();
    const index = await this.#change(() => {
      const own = table.endedSessions.filter(({ owner }) => owner === session.owner);
      if (own.some(({ digest }) => digest === session.digest)) return undefined;
      if (own.filter(({ untilMs }) => untilMs > Date.now()).length < MAX_ENDED_SESSIONS)
        return { endedSession: session };
      const message = `${session.owner} has logged out of ${MAX_ENDED_SESSIONS} unexpired sessions, which is the maximum: revoke the token`;
      throw new QueueError("overloaded", message);
    });
    return { unconfirmed: await this.#awaitConfirmations(index) };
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
    const { isEnabled, memberIds } = this.#parts;
    this.#requireLeader();
    if (!isEnabled)
      throw invalidToken("this mesh has no token authentication: set access.tokensFile");
    await this.#waitUntil(
      () => memberIds().every((id) => this.#roster.knownIndexOf(id) !== undefined),
      REPORT_WAIT_MS,
    );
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
    const expected = this.#roster.expectedFollowers();
    const unconfirmed = (): string[] =>
      expected.filter((name) => (this.#roster.knownIndexOf(name) ?? 0) < index);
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
