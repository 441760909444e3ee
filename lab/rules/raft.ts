// Connects the Raft simulator, as `npm run simulate` runs it, to a check's recorder and properties.
import { logIndex, RaftCore } from "../../src/raft/core/index.js";
import type { Cluster } from "../../test/simulation/raft/cluster.js";
import { HEALTHY_DISK } from "../../test/simulation/raft/disk.js";
import { type EventQueue, US_PER_MS } from "../../test/simulation/raft/event-queue.js";
import { HEALTHY_NETWORK } from "../../test/simulation/raft/network.js";
import type { CoreFactory, SimNode } from "../../test/simulation/raft/node.js";
import { simulate } from "../../test/simulation/raft/simulation.js";
import type { Swarm } from "../../test/simulation/raft/swarm.js";
import type { Rule, Violation } from "../../test/simulation/raft/violation.js";
import { type PropertyName, PropertyViolation } from "../check/properties.js";
import type { Recorder } from "../check/recorder.js";
import { planRun, type Run } from "../check/run.js";
import type { NodeView } from "../check/verdict.js";

/** For each kind of fault, the setting that disables it. */
const DISABLED: Partial<Swarm> = {
  network: HEALTHY_NETWORK,
  disk: HEALTHY_DISK,
  learners: 0,
  crashes: undefined,
  blackouts: undefined,
  pauses: undefined,
  partitions: undefined,
  oneWayCuts: undefined,
  flapping: undefined,
  maxClockSkew: 1,
  replayEveryUs: undefined,
  bitRotEveryUs: undefined,
  membershipChangeEveryUs: undefined,
  transferEveryUs: undefined,
  randomCallEveryUs: undefined,
};

const BY_RULE: Partial<Record<Rule, PropertyName>> = {
  "election safety": "election safety",
  "one vote a term": "one vote per term",
  "persist before answering": "durability",
  "log matching": "log matching",
  "leader completeness": "leader completeness",
  "commit needs a quorum on disk": "commit safety",
  "state machine safety": "state machine safety",
  "read index freshness": "linearizability",
  linearizability: "linearizability",
  "liveness after healing": "liveness",
  "liveness under lasting cuts": "liveness",
};

/** The core asserts some properties itself, before a checker can detect a violation. */
const BY_ASSERTION: readonly (readonly [RegExp, PropertyName])[] = [
  [/second vote/, "one vote per term"],
  [/two leaders/, "election safety"],
  [/conflicts with the committed/, "state machine safety"],
];

const FAULTS = /^(crashes|is paused|resumes|starts: t[1-9])/;
/** The random ID of a forwarded read. */
const READ_ID = / #\d{6,}/;

export function raftRun(seed: number, nodes: number): Run {
  return planRun(Object.keys(DISABLED), (faults, recorder) => {
    const { violation } = simulate({
      seed,
      nodes,
      swarm: Object.fromEntries(
        Object.entries(DISABLED).filter(([fault]) => !faults.includes(fault)),
      ),
      createCore: coresFor(recorder),
      onLine: linesFor(recorder),
      onStart: (cluster, events) => observe(cluster, events, recorder),
    });
    if (violation !== undefined) throw fromViolation(violation);
  });
}

export function fromViolation({ rule, detail, cause }: Violation): PropertyViolation {
  if (cause instanceof PropertyViolation) return cause;
  const property = BY_RULE[rule];
  return property === undefined ? fromAssertion(detail) : new PropertyViolation(property, detail);
}

export function fromAssertion(detail: string): PropertyViolation {
  const property = BY_ASSERTION.find(([pattern]) => pattern.test(detail))?.[1];
  return new PropertyViolation(property ?? "core invariant", detail);
}

/** Creates real cores. If steps are kept, they tell the recorder which node is running. */
export function coresFor(recorder: Recorder): CoreFactory {
  return (options) => {
    const core = new RaftCore(options);
    if (!recorder.options.keepsSteps) return core;
    return new Proxy(core, {
      get: (target, key: keyof RaftCore) => {
        recorder.node = options.id;
        return target[key].bind(target);
      },
    });
  };
}

/** Turns the simulator's trace lines into steps. A message is kept only when it arrives. */
export function linesFor(recorder: Recorder): ((line: string) => void) | undefined {
  if (!recorder.options.keepsSteps) return undefined;
  return (line) => {
    const [, node = "", text = ""] = /^\s*\S+ (\S+) +(.*)$/s.exec(line) ?? [];
    if (/^(→|VIOLATION|starts: t0)/.test(text)) return;
    const [, from, message] = /^got (\S+) → \S+ (.*)$/.exec(text) ?? [];
    if (message !== undefined) recorder.add("message", node, message.replace(READ_ID, ""), from);
    else if (node === "net" || node === "all") recorder.add("fault", "", text);
    else if (FAULTS.test(text)) recorder.add("fault", node, text);
    else recorder.add(/^is (leader|candidate)/.test(text) ? "event" : "detail", node, text);
  };
}

export function observe(cluster: Cluster, events: EventQueue, recorder: Recorder): void {
  recorder.subject = {
    nowMs: () => events.now / US_PER_MS,
    views: () => cluster.nodes.map((node) => viewOf(node, cluster)),
  };
}

function viewOf(
  { id, state, isPaused, softState, disk, machine }: SimNode,
  cluster: Cluster,
): NodeView {
  const firstIndex = disk.firstIndex();
  const entries = Array.from({ length: disk.lastIndex() + 1 - firstIndex }, (_, offset) => ({
    term: disk.term(logIndex(firstIndex + offset)) ?? 0,
    command: "",
  }));
  const running = isPaused ? "frozen" : "up";
  return {
    id,
    condition: state === "up" ? running : "down",
    state: softState === undefined ? "" : `${softState.role} in term ${softState.term}`,
    cutFrom: cluster.nodes
      .map((other) => other.id)
      .filter((other) => cluster.network.isCut(id, other)),
    log: { firstIndex, entries, appliedIndex: machine.appliedIndex },
  };
}
