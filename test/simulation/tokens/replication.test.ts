// Runs the real token tables, leader and followers of two nodes and a gateway under fake timers.
// A list replaces Raft. Calls go to `leader`, but every node would serve them.
import path from "node:path";
import { Readable } from "node:stream";
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from "vitest";
import { type Command, CommandBatch } from "../../../src/gen/mesh/v1/command.js";
import type { FollowTokensRequest, RevokeTokenRequest } from "../../../src/gen/mesh/v1/token.js";
import { replicateTokens } from "../../../src/node/assembly/node-tokens.js";
import type { LeaderTokens } from "../../../src/node/leadership/tokens/leader-tokens.js";
import { QueueMachine } from "../../../src/queue/state/queue-machine.js";
import {
  encodeFrame,
  SNAPSHOT_FORMAT,
  STATE_LAYOUT,
} from "../../../src/queue/state/snapshot-format.js";
import { type Entry, logIndex, term } from "../../../src/raft/index.js";
import { newToken } from "../../../src/security/access/access-token.js";
import { KnownTokens } from "../../../src/security/access/known-tokens.js";
import { readRevocations } from "../../../src/security/access/revocation-file.js";
import { readTokenFile, updateTokenFile } from "../../../src/security/access/token-file.js";
import { storedToken } from "../../../src/security/access/token-messages.js";
import { TestTokens } from "../../support/tokens.js";

const NODES = ["n1", "n2"];
const ALL = [...NODES, "gateway"];
const LATENCY_MS = 100;
const logger = { info: () => undefined, warn: () => undefined, error: () => undefined };

const advance = (ms: number) => vi.advanceTimersByTimeAsync(ms);

function createToken(name: string, role = "read") {
  const { token: secret, record } = newToken();
  const createdAt = new Date().toISOString();
  return { secret, token: { ...record, name, roles: [role], createdAt, expiresAt: "" } };
}
type TestToken = ReturnType<typeof createToken>;

class Follower {
  readonly #folder = new TestTokens();
  readonly file = this.#folder.file;
  readonly tokens: KnownTokens;
  reachesLeader = true;

  constructor(
    readonly name: string,
    revokedIds: string[] = [],
  ) {
    this.tokens = new KnownTokens({ file: this.file, log: logger, revokedIds });
    onTestFinished(() => {
      this.tokens.close();
      this.#folder.remove();
    });
  }

  readonly call = async (request: FollowTokensRequest | RevokeTokenRequest) => {
    await this.#transit();
    const { service } = leader;
    const response = await ("ids" in request ? service.revoke(request) : service.follow(request));
    await this.#transit();
    return { changes: undefined, ...response };
  };

  writeFile(...tokens: TestToken[]): void {
    updateTokenFile(this.file, (all) => [
      ...all.filter(({ name }) => name === "mesh"),
      ...tokens.map(({ token }) => storedToken(token)),
    ]);
    this.tokens.check();
  }

  async #transit(): Promise<void> {
    do await new Promise((resolve) => setTimeout(resolve, LATENCY_MS));
    while (!this.reachesLeader);
  }
}

class Node extends Follower {
  readonly machine = new QueueMachine();
  readonly startIndex = { index: 0 };
  readonly service: LeaderTokens;
  hasQuorum = true;
  onElected = (): void => undefined;

  constructor(id: string, revokedIds?: string[]) {
    super(id, revokedIds);
    const config = { nodes: { dataDir: path.dirname(this.file) } };
    const membership = { voters: NODES.map((one) => ({ id: one })), outgoing: [], learners: [] };
    const consensus = {
      machine: this.machine,
      startIndex: this.startIndex,
      raft: {
        status: () => ({ membership }),
        readIndex: () =>
          this.hasQuorum ? Promise.resolve() : Promise.reject(new Error("deposed")),
      },
      leadership: {
        leader: { command: (kind: Command["kind"]) => Promise.resolve(this.#commit(kind)) },
        onChange: (listener: () => void) => (this.onElected = listener),
      },
    };
    this.service = replicateTokens(
      { id, config, access: { tokens: this.tokens }, meshId: "mesh", storage: {}, logger } as never,
      consensus as never,
      { run: ({ request }: { request: FollowTokensRequest }) => this.call(request) } as never,
    );
  }

  installSnapshot(): Promise<void> {
    const { tableIndex, lastAtMs, frames } = leader.machine.tableImage();
    const formats = { format: SNAPSHOT_FORMAT, stateLayout: STATE_LAYOUT };
    const value = { ...formats, redisIndex: tableIndex, tableIndex, lastAtMs };
    const end = encodeFrame({ $case: "end", value: { tasks: 0, keys: 0 } });
    const content = Readable.from([encodeFrame({ $case: "header", value }), ...frames, end]);
    return this.machine.restore({ index: logIndex(tableIndex) }, content);
  }

  /** The other node applies the log only if a test asks it to. */
  #commit(kind: Command["kind"]): number {
    const data = CommandBatch.encode({ atMs: Date.now(), commands: [{ kind }] }).finish();
    log.push({ index: logIndex(log.length + 1), term: term(1), kind: "command", data });
    this.machine.apply(log.slice(-1));
    return log.length;
  }
}

let log: Entry[];
let leader: Node;
let n1: Node;
let n2: Node;
let gateway: Follower;

beforeEach(async () => {
  vi.useFakeTimers();
  // Fake timers do not replace this one.
  vi.spyOn(AbortSignal, "timeout").mockImplementation((ms) => {
    const controller = new AbortController();
    setTimeout(() => controller.abort(), ms);
    return controller.signal;
  });
  log = [];
  [n1, n2, gateway] = [new Node("n1"), new Node("n2"), new Follower("gateway")];
  leader = n1;
  gateway.tokens.follow({ name: gateway.name, call: gateway.call });
  await advance(10 * LATENCY_MS);
});
afterEach(() => void vi.useRealTimers().restoreAllMocks());

const accepting = ({ secret }: TestToken): string[] =>
  [n1, n2, gateway]
    .filter(({ tokens }) => tokens.principalOfToken(secret).kind === "granted")
    .map(({ name }) => name);

/** Returns the response, and the processes that accepted the token at that moment. */
async function outcomeOf(call: Promise<{ unconfirmed: string[] }>, token: TestToken) {
  const startMs = Date.now();
  const observed = call.then(({ unconfirmed }) => {
    if (unconfirmed.length === 0) expect(Date.now() - startMs).toBeLessThan(5 * LATENCY_MS);
    return { unconfirmed, accepting: accepting(token) };
  });
  return (await Promise.all([observed, advance(4_500)]))[0];
}

const add = (one: TestToken) => outcomeOf(leader.service.add(one), one);
const revoke = (one: TestToken) =>
  outcomeOf(leader.service.revoke({ name: "", ids: [one.token.id] }), one);

test("each change is in effect everywhere when its call returns", async () => {
  const tokens = [createToken("a"), createToken("b")];

  for (const one of tokens) expect(await add(one)).toEqual({ unconfirmed: [], accepting: ALL });
  for (const one of tokens) {
    expect(accepting(one)).toEqual(ALL);
    expect(await revoke(one)).toEqual({ unconfirmed: [], accepting: [] });
  }
});

test.for(["n2", "gateway"])("%s is named while it lacks a change, and catches up", async (name) => {
  const [follower, token] = [name === "n2" ? n2 : gateway, createToken("a")];
  const others = ALL.filter((one) => one !== name);

  for (const [change, before, after] of [
    [add, others, ALL],
    [revoke, [name], []],
  ] as const) {
    follower.reachesLeader = false;
    expect(await change(token)).toEqual({ unconfirmed: [name], accepting: before });
    follower.reachesLeader = true;
    await advance(10 * LATENCY_MS);
    expect(accepting(token)).toEqual(after);
  }
});

test.for(["log", "snapshot"])(
  "a node learns the changes from the %s, and leads",
  async (source) => {
    const [kept, revoked, filed] = [createToken("a"), createToken("b"), createToken("c")];
    n2.writeFile(filed);
    await add(revoked);
    n2.machine.apply(log);
    n2.reachesLeader = false;
    await add(kept);
    await revoke(revoked);
    await revoke(filed);

    if (source === "log") n2.machine.apply(log.slice(n2.machine.appliedIndex));
    else await n2.installSnapshot();
    expect([kept, revoked, filed].map(accepting)).toEqual([ALL, [], []]);
    expect(n2.machine.tokens.changes()).toEqual({
      index: log.length,
      added: [kept.token],
      revokedIds: [revoked.token.id, filed.token.id],
      gateways: [],
      endedSessions: [],
    });

    [leader, n2.reachesLeader, gateway.reachesLeader] = [n2, true, false];
    n2.onElected();
    expect(await revoke(kept)).toEqual({ unconfirmed: ["gateway"], accepting: ["gateway"] });
  },
);

test("a node that replays its log never accepts a token that was revoked later", async () => {
  const token = createToken("a");
  n2.reachesLeader = false;
  await add(token);
  await revoke(token);
  n2.startIndex.index = log.length;

  for (const entry of log) {
    n2.machine.apply([entry]);
    expect(accepting(token)).toEqual([]);
  }
});

test.for(["log", "response"])("a late %s does not undo a newer change", async (late) => {
  const token = createToken("b");
  n2.reachesLeader = late === "log";
  await add(createToken("a"));
  await add(token);

  n2.machine.apply(late === "log" ? log.slice(0, -1) : log);
  n2.reachesLeader = true;
  await advance(LATENCY_MS);

  expect(accepting(token)).toEqual(ALL);
});

test("a revocation outlasts a token file that lists it again, and a log that lacks it", async () => {
  const token = createToken("a");
  for (const one of [n1, n2, gateway]) one.writeFile(token);
  expect(await revoke(token)).toEqual({ unconfirmed: [], accepting: [] });
  expect(readTokenFile(n2.file).map(({ name }) => name)).toEqual(["mesh", "a"]);

  const stored = () => readRevocations(path.dirname(n2.file));
  await expect.poll(stored).toEqual([token.token.id]);

  for (const node of [n1, n2]) node.tokens.close();
  [log, n1, n2] = [[], new Node("n1"), new Node("n2", stored())];
  leader = n1;
  for (const node of [n1, n2]) node.writeFile(token);
  await advance(5_000);

  expect(accepting(token)).toEqual([]);
  expect([...n1.machine.tokens.revokedIds]).toEqual([token.token.id]);
});

test("once every file lists an added token, deleting it from them revokes it", async () => {
  const token = createToken("a");
  await add(token);

  for (const followers of [
    [n1, n2],
    [n1, n2, gateway],
  ]) {
    for (const one of followers) one.writeFile(token);
    await advance(5_000);
    expect(accepting(token)).toEqual(ALL);
    for (const one of followers) one.writeFile();
    expect(accepting(token)).toEqual(followers.includes(gateway) ? [] : ALL);
    await n2.installSnapshot();
    expect(n2.machine.tokens.changes()).toEqual(n1.machine.tokens.changes());
  }
});

test("a deposed leader does not serve its tokens", async () => {
  n1.hasQuorum = false;

  for (const call of [n1.service.follow({ follower: "n2", fileTokens: [] }), n1.service.list()])
    await expect(call).rejects.toMatchObject({ code: "not_leader" });
});

test("a revoked token, a name in use and the nodes' role cannot be added", async () => {
  const revoked = createToken("revoked");
  await revoke(revoked);
  await add(createToken("used"));

  for (const token of [revoked, createToken("used"), createToken("node", "mesh")])
    await expect(n1.service.add(token)).rejects.toMatchObject({ code: "invalid_field" });
});
