// Implements the commands of scenario files. Each is a name, then server numbers, then name=value options.
import { nodeId, term } from "../../src/raft/core/index.js";
import { formatEntries, formatStatus } from "./raft-scenario-format.js";
import { membershipOf } from "./raft-scenario-cluster.js";
import type {
  MemberChange,
  Message,
  NodeId,
  ProposeResult,
  Rejected,
} from "../../src/raft/core/index.js";
import type { ScenarioCluster, ScenarioOptions } from "./raft-scenario-cluster.js";

interface Arguments {
  readonly words: readonly string[];
  readonly options: ReadonlyMap<string, string>;
}

type Command = (cluster: ScenarioCluster, args: Arguments) => void;

/** Runs one command line. Its output goes to the cluster's trace. */
export function runCommand(cluster: ScenarioCluster, line: string): void {
  const [name = "", ...rest] = line.split(" ").filter((word) => word !== "");
  const command = commands[name];
  if (command === undefined) throw new Error(`unknown command ${name}`);
  const isOption = (word: string) => /^[a-z-]+=/.test(word);
  const options = rest.filter(isOption).map((word): [string, string] => {
    const separatorIndex = word.indexOf("=");
    return [word.slice(0, separatorIndex), word.slice(separatorIndex + 1)];
  });
  command(cluster, {
    words: rest.filter((word) => !isOption(word)),
    options: new Map(options),
  });
}

const commands: Readonly<Record<string, Command>> = {
  /** add-nodes 3 [learners=4,5] [option=value]: voters 1 to 3 of a new cluster. */
  "add-nodes": (cluster, { words, options }) => {
    const count = Number(words[0]);
    const voters = Array.from({ length: count }, (_, position) => nodeId(String(position + 1)));
    const learners = splitList(options.get("learners")).map(nodeId);
    for (const id of [...voters, ...learners]) {
      cluster.addNode(id, membershipOf(voters, learners), coreOptions(options));
    }
  },
  /** add-empty-node 4: adds a server with no configuration. */
  "add-empty-node": (cluster, { words, options }) => {
    for (const id of words) cluster.addEmptyNode(nodeId(id), coreOptions(options));
  },
  /** set-log 2 terms=1,1,4 term=4 [vote=3]: sets the server's disk and restarts it. */
  "set-log": (cluster, { words, options }) => {
    const id = firstId(words);
    const terms = splitList(options.get("terms")).map((each) => term(Number(each)));
    const vote = options.get("vote");
    cluster
      .disk(id)
      .prepare(
        terms,
        term(Number(options.get("term"))),
        vote === undefined ? undefined : nodeId(vote),
      );
    cluster.restart(id);
  },
  campaign: (cluster, { words }) => cluster.core(firstId(words)).campaign(),
  /** tick 1 [10] */
  tick: (cluster, { words }) => {
    for (let count = 0; count < Number(words[1] ?? 1); count += 1)
      cluster.core(firstId(words)).tick();
  },
  /** late-tick 1 4: one tick call that covers four ticks. */
  "late-tick": (cluster, { words }) => cluster.core(firstId(words)).tick(Number(words[1])),
  /** tick-all 10: ticks every server, and stabilizes the cluster after each tick. */
  "tick-all": (cluster, { words }) => {
    for (let count = 0; count < Number(words[0] ?? 1); count += 1) {
      for (const id of cluster.ids()) if (cluster.isUp(id)) cluster.core(id).tick();
      cluster.stabilize(cluster.ids());
    }
  },
  /** Like tick-all, but prints only the final status. */
  "pass-time": (cluster, { words }) => {
    for (let count = 0; count < Number(words[0] ?? 1); count += 1) {
      for (const id of cluster.ids()) if (cluster.isUp(id)) cluster.core(id).tick();
      cluster.stabilize(cluster.ids());
    }
    cluster.takeTrace();
    printStatus(cluster, cluster.ids());
  },
  /** propose 1 a b c: one batch. */
  propose: (cluster, { words }) => {
    const data = words.slice(1).map((word) => new TextEncoder().encode(word));
    printResult(cluster, cluster.core(firstId(words)).propose(data));
  },
  /** ready 1: processes one batch and leaves its write in flight. */
  ready: (cluster, { words }) => void cluster.ready(firstId(words), true),
  /** persist 1: completes the oldest write. */
  persist: (cluster, { words }) => {
    if (!cluster.persist(firstId(words))) throw new Error("no write is in flight");
  },
  /** process 1: processes all batches and completes their writes. */
  process: (cluster, { words }) => {
    cluster.stabilize([firstId(words)]);
  },
  /**
   * deliver [from=1] [to=2] [kind=heartbeat] [skip=1]: delivers matching in-flight messages, except the oldest
   * `skip`.
   */
  deliver: (cluster, { options }) => void cluster.deliver(messageFilter(options)),
  /** Like deliver, but leaves a copy in flight. */
  "deliver-copy": (cluster, { options }) => void cluster.deliver(messageFilter(options), true),
  drop: (cluster, { options }) => cluster.drop(messageFilter(options)),
  /** stabilize [1 2]: runs the servers until they are idle. */
  stabilize: (cluster, { words }) => {
    cluster.stabilize(words.length > 0 ? words.map(nodeId) : cluster.ids());
  },
  /** Like stabilize, but prints only the final status. */
  settle: (cluster, { words }) => {
    cluster.stabilize(words.length > 0 ? words.map(nodeId) : cluster.ids());
    cluster.takeTrace();
    printStatus(cluster, cluster.ids());
  },
  /** cut 1 2: both ways. cut 1->2: one way. */
  cut: (cluster, { words }) => {
    for (const [from, to] of links(words)) cluster.cut(from, to);
  },
  heal: (cluster) => cluster.heal(),
  crash: (cluster, { words }) => {
    for (const id of words) cluster.crash(nodeId(id));
  },
  restart: (cluster, { words }) => {
    for (const id of words) cluster.restart(nodeId(id));
  },
  /** transfer 1 2 */
  transfer: (cluster, { words }) => {
    const [from, to] = words;
    const result = cluster
      .core(firstId(words.slice(0, 1)))
      .transferLeadership(to === undefined ? undefined : nodeId(to));
    cluster.log(
      result.kind === "started"
        ? `${String(from)} hands over to ${result.to}`
        : formatRejection(result),
    );
  },
  /** change-membership 1 add-voter=4,5 add-learner=6 remove=2 */
  "change-membership": (cluster, { words, options }) => {
    const changes: MemberChange[] = [];
    for (const [kind, ids] of options) {
      for (const id of splitList(ids).map(nodeId)) {
        const member = { id, address: `host-${id}` };
        if (kind === "remove") changes.push({ kind, id });
        else if (kind === "add-voter" || kind === "add-learner") changes.push({ kind, member });
        else throw new Error(`unknown change ${kind}`);
      }
    }
    printResult(cluster, cluster.core(firstId(words)).proposeMembership(changes));
  },
  /** read 1 77: requests a read index with request id 77. */
  read: (cluster, { words }) => cluster.core(firstId(words)).readIndex(Number(words[1])),
  /** compact 1 [size=100]: takes a snapshot at the applied index. */
  compact: (cluster, { words, options }) => {
    const index = cluster.compact(firstId(words), Number(options.get("size") ?? 100));
    cluster.log(`snapshot at ${index}`);
  },
  /** corrupt-snapshot 2: the next snapshot that 2 receives fails its check. */
  "corrupt-snapshot": (cluster, { words }) => {
    cluster.disk(firstId(words)).corruptNextSnapshot = true;
  },
  /** unreachable 1 2: the transport of 1 lost its in-flight messages to 2. */
  unreachable: (cluster, { words }) => {
    cluster.core(firstId(words)).reportUnreachable(firstId(words.slice(1)));
  },
  /** gone 2 1: the transport of 2 reports that 1 has exited. */
  gone: (cluster, { words }) => cluster.core(firstId(words)).reportExited(firstId(words.slice(1))),
  priority: (cluster, { words }) => {
    cluster.core(firstId(words)).setLeadershipPriority(Number(words[1]));
  },
  status: (cluster, { words }) => {
    printStatus(cluster, words.length > 0 ? words.map(nodeId) : cluster.ids());
  },
  /** log 1 2: prints the contents of their disks. */
  log: (cluster, { words }) => {
    for (const id of words.length > 0 ? words.map(nodeId) : cluster.ids()) {
      const { term: current, vote } = cluster.disk(id).hardState;
      const entries = formatEntries(cluster.disk(id).all());
      cluster.log(`${id}: term ${current} vote ${vote ?? "none"} ${entries}`);
    }
  },
};

function printStatus(cluster: ScenarioCluster, ids: readonly NodeId[]): void {
  for (const id of ids) {
    if (cluster.isUp(id))
      formatStatus(cluster.core(id).status()).forEach((each) => cluster.log(each));
    else cluster.log(`${id}: down`);
  }
}

function printResult<Reason extends string>(
  cluster: ScenarioCluster,
  result: ProposeResult<Reason>,
): void {
  cluster.log(
    result.kind === "accepted"
      ? `accepted at ${result.term}/${result.index}`
      : formatRejection(result),
  );
}

function formatRejection({ reason, leader }: Rejected<string>): string {
  return `refused: ${reason}, leader ${leader ?? "unknown"}`;
}

function messageFilter(options: ReadonlyMap<string, string>): (message: Message) => boolean {
  const matches = (name: string, value: string) =>
    !options.has(name) || splitList(options.get(name)).includes(value);
  const skipped = new Set<Message>();
  return (message) => {
    const { from, to, kind } = message;
    if (!(matches("from", from) && matches("to", to) && matches("kind", kind))) return false;
    if (skipped.size < Number(options.get("skip") ?? 0)) skipped.add(message);
    return !skipped.has(message);
  };
}

function links(words: readonly string[]): readonly (readonly [NodeId, NodeId])[] {
  const [a, b] = words;
  if (a !== undefined && b !== undefined && !a.includes(">")) {
    return words.slice(1).flatMap((other): [NodeId, NodeId][] => [
      [nodeId(a), nodeId(other)],
      [nodeId(other), nodeId(a)],
    ]);
  }
  return words.map((word) => {
    const [from = "", to = ""] = word.split("->");
    return [nodeId(from), nodeId(to)];
  });
}

function coreOptions(options: ReadonlyMap<string, string>): ScenarioOptions {
  const numberOption = (name: string) => {
    const value = options.get(name);
    return value === undefined ? undefined : Number(value);
  };
  const flagOption = (name: string) => options.get(name) !== "off";
  const all = {
    electionTicks: numberOption("election-ticks"),
    heartbeatTicks: numberOption("heartbeat-ticks"),
    maxEntriesBytes: numberOption("max-entries-bytes"),
    maxInflightMessages: numberOption("max-inflight"),
    maxInflightBytes: numberOption("max-inflight-bytes"),
    maxUncommittedBytes: numberOption("max-uncommitted-bytes"),
    snapshotChunkBytes: numberOption("chunk-bytes"),
    leadershipPriority: numberOption("priority"),
    maxPendingReads: numberOption("max-reads"),
    checkQuorum: flagOption("check-quorum"),
    preVote: flagOption("pre-vote"),
    catchUp: flagOption("catch-up"),
    maxCatchUpBytes: numberOption("max-catch-up-bytes"),
  };
  const defined = Object.entries(all).filter(([, value]) => value !== undefined);
  return Object.fromEntries(defined);
}

function firstId(words: readonly string[]): NodeId {
  const [id] = words;
  if (id === undefined) throw new Error("the command needs a server id");
  return nodeId(id);
}

function splitList(value: string | undefined): readonly string[] {
  return value === undefined || value === "" ? [] : value.split(",");
}
