// Wraps the real core with one bug at a time, to verify that the checkers detect it.
import {
  type HardState,
  type LogIndex,
  logIndex,
  type Message,
  RaftCore,
  type RaftCoreOptions,
  type Ready,
} from "../../../src/raft/core/index.js";
import type { Core, CoreFactory } from "./node.js";
import type { Rule } from "./violation.js";

export interface BrokenCore {
  /** Completes "a core that ...". */
  readonly bug: string;
  readonly createCore: CoreFactory;
  /** Rules that it may violate. Which one is violated first depends on the seed. */
  readonly violates: readonly Rule[];
}

/** The real core with some methods replaced. */
const wrap = (core: RaftCore, overrides: Partial<Core>): Core =>
  new Proxy<Core>(core, {
    get: (_, name) => {
      const value: unknown = Reflect.get(name in overrides ? overrides : core, name, core);
      if (typeof value !== "function") return value;
      const bound: unknown = value.bind(core);
      return bound;
    },
  });

const withReady =
  (change: (ready: Ready, core: RaftCore) => Ready): CoreFactory =>
  (options) => {
    const core = new RaftCore(options);
    return wrap(core, { ready: () => change(core.ready(), core) });
  };

const withInput =
  (change: (message: Message, options: RaftCoreOptions) => Message | undefined): CoreFactory =>
  (options) => {
    const core = new RaftCore(options);
    return wrap(core, {
      step: (message) => {
        const changed = change(message, options);
        if (changed !== undefined) core.step(changed);
      },
    });
  };

const withHardState =
  (change: (hardState: HardState) => HardState): CoreFactory =>
  (options) =>
    new RaftCore({ ...options, hardState: change(options.hardState) });

const forceGrant = (message: Message): Message =>
  message.kind === "vote-response" && !message.preVote ? { ...message, granted: true } : message;

const FAR_INDEX = 1_000_000 as LogIndex;

export const BROKEN_CORES: readonly BrokenCore[] = [
  {
    bug: "grants every vote request",
    createCore: withReady((ready) => ({ ...ready, messages: ready.messages.map(forceGrant) })),
    violates: ["one vote a term", "persist before answering", "election safety"],
  },
  {
    bug: "counts a denied vote as granted",
    createCore: withInput(forceGrant),
    violates: ["persist before answering", "election safety", "leader completeness", "core threw"],
  },
  {
    bug: "votes for candidates whose log lacks committed entries",
    createCore: withInput((message) =>
      message.kind === "vote-request" ? { ...message, lastLogIndex: FAR_INDEX } : message,
    ),
    violates: ["leader completeness", "commit needs a quorum on disk", "core threw"],
  },
  {
    bug: "forgets its vote when it restarts",
    createCore: withHardState((hardState) => ({ ...hardState, vote: undefined })),
    violates: ["one vote a term", "election safety", "persist before answering"],
  },
  {
    bug: "responds before its write is durable",
    createCore: withReady((ready) =>
      ready.write === undefined
        ? ready
        : {
            ...ready,
            messages: [...ready.messages, ...ready.write.messagesAfter],
            write: { ...ready.write, messagesAfter: [] },
          },
    ),
    violates: ["persist before answering"],
  },
  {
    bug: "commits entries that no follower has yet",
    createCore: (options) => {
      const core = new RaftCore(options);
      return wrap(core, {
        propose: (data) => {
          const result = core.propose(data);
          if (result.kind === "refused") return result;
          for (const { id } of core.status().peers) {
            core.step({
              kind: "append-response",
              from: id,
              to: options.id,
              term: result.term,
              result: { success: true, matchIndex: result.index },
            });
          }
          return result;
        },
      });
    },
    violates: ["commit needs a quorum on disk"],
  },
  {
    bug: "serves reads without confirming its leadership with a quorum",
    createCore: (options) => {
      const core = new RaftCore(options);
      let pendingReads: number[] = [];
      return wrap(core, {
        readIndex: (requestId) => pendingReads.push(requestId),
        hasReady: () => pendingReads.length > 0 || core.hasReady(),
        ready: () => {
          const { commit } = core.status();
          const reads = pendingReads.map((requestId) => ({ requestId, readIndex: commit }));
          pendingReads = [];
          const ready = core.ready();
          return { ...ready, reads };
        },
      });
    },
    violates: ["read index freshness", "linearizability"],
  },
  {
    bug: "skips the consistency check of appends",
    createCore: (options) => {
      const core = new RaftCore(options);
      const ownTermAt = (index: LogIndex) => options.log.term(index);
      return wrap(core, {
        step: (message) => {
          if (message.kind !== "append-request") {
            core.step(message);
            return;
          }
          const prevLogTerm = ownTermAt(message.prevLogIndex) ?? message.prevLogTerm;
          core.step({ ...message, prevLogTerm });
        },
      });
    },
    violates: ["log matching", "core threw", "state machine safety", "leader completeness"],
  },
  {
    bug: "skips some entries when applying",
    createCore: withReady((ready) => ({
      ...ready,
      committed: ready.committed.filter(({ index }) => index % 10 !== 0),
    })),
    violates: ["driver contract"],
  },
  {
    bug: "applies different commands on different servers",
    createCore: (options) => {
      const core = new RaftCore(options);
      if (options.id !== "n2") return core;
      return wrap(core, {
        ready: () => {
          const ready = core.ready();
          const committed = ready.committed.map((entry) =>
            entry.kind === "command"
              ? { ...entry, data: entry.data.map((byte) => byte ^ 1) }
              : entry,
          );
          return { ...ready, committed };
        },
      });
    },
    violates: ["log matching", "state machine safety"],
  },
  {
    bug: "rewrites no-op entries as commands when it persists them",
    createCore: withReady((ready) => {
      const { write } = ready;
      if (write === undefined) return ready;
      const entries = write.entries.map((entry) =>
        entry.kind === "noop" && entry.index > 3 ? { ...entry, kind: "command" as const } : entry,
      );
      return { ...ready, write: { ...write, entries } };
    }),
    violates: ["log matching", "state machine safety"],
  },
  {
    bug: "reports uncommitted entries as applied",
    createCore: (options) => {
      const core = new RaftCore(options);
      return wrap(core, {
        status: () => ({ ...core.status(), applied: logIndex(core.status().commit + 1) }),
      });
    },
    violates: ["commit never goes back"],
  },
  {
    bug: "never campaigns",
    createCore: (options) => wrap(new RaftCore(options), { tick: () => undefined }),
    violates: ["liveness after healing"],
  },
  {
    bug: "drops every acknowledgement",
    createCore: withInput((message) =>
      message.kind === "append-response" && message.result.success ? undefined : message,
    ),
    violates: ["liveness after healing"],
  },
  {
    bug: "does not catch up from voters that deny its vote",
    createCore: (options) => new RaftCore({ ...options, catchUp: false }),
    violates: ["liveness under lasting cuts"],
  },
];
