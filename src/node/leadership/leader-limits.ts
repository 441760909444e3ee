// The leader's handlers for named limits and the settings of single keys.
import { requireThat } from "../../contract/errors.js";
import type { Assignment } from "../../gen/mesh/v1/command.js";
import type { Key, ListKeysRequest, NamedLimit } from "../../gen/mesh/v1/limit.js";
import type { QueueScope } from "../../gen/mesh/v1/task_family.js";
import { checkKey, limitNotFound } from "../../queue/controls/limit-controls.js";
import { type KeyRemovalParts, removeKey } from "../../queue/leader/changes/key-removal.js";
import { deleteLimit } from "../../queue/leader/changes/limit-removal.js";
import type { QueueLeader } from "../../queue/leader/leader.js";
import { requireQueueName } from "../../queue/redis/search/request-filter.js";
import { ALL_QUEUES, appliesIn, NO_LIMIT } from "../../queue/state/limit-table.js";
import type { Handlers } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import type { NodeTaskReads } from "../reads/task-reads.js";

const MAX_PAGE_SIZE = 1_000;
const DEFAULT_PAGE_SIZE = 100;

export type LimitHandlers = Pick<
  Handlers<"queues">,
  | `${"get" | "limit" | "pause" | "resume" | "remove"}Key`
  | `${"get" | "set" | "block" | "delete"}Limit`
  | `list${"Keys" | "Limits"}`
>;

/** Every handler throws QueueError "not_leader" on another node. */
export function limitHandlers(
  node: NodeContext,
  reads: Pick<NodeTaskReads, "waitForCommitted" | "list" | "states">,
  changeTasks: KeyRemovalParts["changeTasks"],
): LimitHandlers {
  const { leadership, machine } = node;
  /** Resolves once the change is committed, and no task that it holds back can start. */
  const change = async (
    commit: (limits: QueueLeader["limits"]) => Promise<void>,
    isChanged: (task: Assignment) => boolean,
  ): Promise<void> => {
    const { limits, recall } = leadership.requireLeader();
    await commit(limits);
    await recall.recallMatching(isChanged);
  };
  const changeKey =
    <Request extends { key: string; within?: QueueScope | undefined }>(
      commit: (limits: QueueLeader["limits"], request: Request) => Promise<void>,
    ) =>
    async (request: Request): Promise<{ key: Key }> => {
      const { key, within } = request;
      const hasKey = ({ concurrencyKey }: Assignment): boolean => concurrencyKey === key;
      await change((limits) => commit(limits, request), hasKey);
      return { key: keyOf(node, key, within) };
    };
  return {
    listKeys: (request) => reads.waitForCommitted().then(() => listKeys(node, request)),
    getKey: async ({ key, within }) => {
      checkKey(key);
      await reads.waitForCommitted();
      return { key: keyOf(node, key, within) };
    },
    limitKey: changeKey((limits, request) => limits.limitKey(request)),
    pauseKey: changeKey((limits, request) => limits.pauseKey(request)),
    resumeKey: async (request) => {
      await leadership.requireLeader().limits.resumeKey(request);
      return { key: keyOf(node, request.key, request.within) };
    },
    removeKey: (request) => {
      const parts: KeyRemovalParts = {
        leader: leadership.requireLeader(),
        changeTasks,
        listTasks: (page) => reads.list(page),
        getStates: (ids) => reads.states(ids),
      };
      return removeKey(parts, request);
    },
    listLimits: async () => {
      await reads.waitForCommitted();
      const names = [...machine.queues.limits.named.keys()].sort();
      return { limits: names.map((name) => namedLimitOf(node, name)) };
    },
    getLimit: ({ name }) =>
      reads.waitForCommitted().then(() => ({ limit: namedLimitOf(node, name) })),
    setLimit: async (request) => {
      await leadership.requireLeader().limits.set(request);
      return { limit: namedLimitOf(node, request.name) };
    },
    blockLimit: async (request) => {
      const usesLimit = ({ uses }: Assignment): boolean =>
        uses?.items.some(({ name }) => name === request.name) === true;
      await change((limits) => limits.block(request), usesLimit);
      return { limit: namedLimitOf(node, request.name) };
    },
    deleteLimit: async (request) => {
      const leader = leadership.requireLeader();
      await deleteLimit({ leader, listTasks: (page) => reads.list(page) }, request);
      return {};
    },
  };
}

function listKeys(
  node: NodeContext,
  { limit, after, queue, within }: ListKeysRequest,
): { keys: Key[]; nextAfter: string } {
  requireThat(limit <= MAX_PAGE_SIZE, "limit", `must be at most ${MAX_PAGE_SIZE}`);
  requireQueueName(queue);
  const { limits } = node.machine.queues;
  const pageSize = limit || DEFAULT_PAGE_SIZE;
  const page: string[] = [];
  for (const key of limits.sortedKeys()) {
    if (page.length > pageSize) break;
    if (key <= after) continue;
    // The settings for all queues would reveal the keys of other applications to a scoped token.
    const visible = limits.allOfKey(key).filter((one) => isWithin(one.queue, within));
    if (visible.some((one) => queue === "" || appliesIn(one, queue))) page.push(key);
  }
  const keys = page.slice(0, pageSize).map((key) => keyOf(node, key, within));
  return { keys, nextAfter: page.length > pageSize ? (keys.at(-1)?.key ?? "") : "" };
}

function keyOf({ leadership, machine }: NodeContext, key: string, within?: QueueScope): Key {
  const { gates } = leadership.requireLeader();
  const { limits } = machine.queues;
  const queues = limits
    .allOfKey(key)
    .filter(({ queue }) => queue !== ALL_QUEUES && isWithin(queue, within))
    .map(({ queue, limit }) => ({ queue, limit, running: gates.runningOfKey(queue, key) }))
    .sort((a, b) => (a.queue < b.queue ? -1 : 1));
  const counted = within?.queues ?? [ALL_QUEUES];
  const running = counted.reduce((sum, queue) => sum + gates.runningOfKey(queue, key), 0);
  return { key, limit: limits.ofKey(key, ALL_QUEUES)?.limit ?? NO_LIMIT, running, queues };
}

/** @throws QueueError "not_found" */
function namedLimitOf({ leadership, machine, now }: NodeContext, name: string): NamedLimit {
  const { running } = leadership.requireLeader().gates.limitUsageOf(name);
  const allowance = machine.queues.limits.named.get(name);
  if (allowance === undefined) throw limitNotFound(name);
  const { limit, window } = allowance;
  const blockedUntilMs = limit.blockedUntilMs > now() ? limit.blockedUntilMs : 0;
  const used = limit.rate === undefined ? 0 : (window?.usedAt(now()) ?? 0);
  return { name, limit: { ...limit, blockedUntilMs }, running, used };
}

function isWithin(queue: string, within: QueueScope | undefined): boolean {
  return within?.queues.includes(queue) !== false;
}
