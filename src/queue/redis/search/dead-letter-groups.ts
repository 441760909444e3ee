// Groups dead tasks by error.
import { commonCauses, commonMessage } from "../../../contract/error-groups.js";
import { frameworkOf, jobOf } from "../../../contract/jobs.js";
import { TaskError, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { decryptDefinitionForSearch, decryptError } from "../../../security/encryption/decrypt.js";
import { payloadText } from "../../../wire/payload.js";
import { errorGroupKey, errorGroupOf } from "./task-filter.js";
import { cursorOf, decodeCursor, type ScanPage, type ScanQuery } from "./task-list.js";
import { StateView } from "../records/state-view.js";
import type { TaskSearch } from "./task-search.js";

/** Maximum groups per response. The caller continues with the cursor. */
const MAX_GROUPS = 1_000;
const NAME_SAMPLE = { groups: 50, jobs: 10 };

export interface DeadLetterGroup {
  readonly id: string;
  readonly type: string;
  /** What the errors of its members have in common. */
  error: TaskError;
  /** The member that was submitted last. */
  readonly lastTaskId: string;
  count: number;
  /** Milliseconds since the epoch. */
  firstDiedAtMs: number;
  lastDiedAtMs: number;
}

export interface GroupPage extends ScanPage {
  /** Largest first. */
  readonly groups: readonly (DeadLetterGroup & { readonly jobNames: string[] })[];
}

/** @throws InvalidCursor, RedisUnavailable */
export async function groupDeadLetters(
  search: TaskSearch,
  { cursor, ...query }: ScanQuery,
): Promise<GroupPage> {
  const after = cursor === undefined ? undefined : decodeCursor(cursor);
  const groups = new Map<string, DeadLetterGroup>();
  const sample = new JobNameSample<DeadLetterGroup>();
  const deadQuery = { ...query, statuses: [TaskStatus.DEAD], after };
  const { next, searched } = await search.scan(deadQuery, (id, state) => {
    const view = new StateView(state);
    const error = decryptError(id, TaskError.decode(view.error), search.keyring);
    sample.add(addToGroup(groups, id, view, error), id);
    return groups.size < MAX_GROUPS;
  });
  const names = await sample.read(search);
  return {
    groups: [...groups.values()]
      .sort((a, b) => b.count - a.count)
      .map((group) => ({ ...group, jobNames: names.get(group) ?? [] })),
    nextCursor: cursorOf(next),
    searched,
  };
}

function addToGroup(
  groups: Map<string, DeadLetterGroup>,
  taskId: string,
  { type, finishedAtMs }: StateView,
  error: TaskError,
): DeadLetterGroup {
  const groupKey = errorGroupKey(type, error);
  const group = groups.get(groupKey);
  if (group !== undefined) {
    group.count += 1;
    group.error = commonError(group.error, error);
    group.firstDiedAtMs = Math.min(group.firstDiedAtMs, finishedAtMs);
    group.lastDiedAtMs = Math.max(group.lastDiedAtMs, finishedAtMs);
    return group;
  }
  const created = {
    ...{ id: errorGroupOf(type, error), type, error: { ...error, stack: "" } },
    ...{ lastTaskId: taskId, count: 1, firstDiedAtMs: finishedAtMs, lastDiedAtMs: finishedAtMs },
  };
  groups.set(groupKey, created);
  return created;
}

function commonError(groupError: TaskError, { message, details }: TaskError): TaskError {
  return {
    ...groupError,
    message: commonMessage(groupError.message, message),
    details: groupError.details &&
      details && {
        code: groupError.details.code === details.code ? details.code : "",
        causes: commonCauses(groupError.details.causes, details.causes),
      },
  };
}

/** Names groups of BullMQ jobs. A name is part of its job's data, so only a few members are read. */
export class JobNameSample<
  Group extends { readonly type?: string | undefined; readonly count: number },
> {
  readonly #taskIds = new Map<Group, string[]>();

  add(group: Group, taskId: string): void {
    const ids = this.#taskIds.get(group) ?? [];
    const isJob = frameworkOf({ type: group.type ?? "", requires: [] }) === "bullmq";
    if (isJob && ids.length < NAME_SAMPLE.jobs) this.#taskIds.set(group, [...ids, taskId]);
  }

  /** @throws RedisUnavailable */
  async read(search: TaskSearch): Promise<ReadonlyMap<Group, string[]>> {
    const largest = [...this.#taskIds]
      .sort(([a], [b]) => b.count - a.count)
      .slice(0, NAME_SAMPLE.groups);
    if (largest.length === 0) return new Map();
    const definitions = await search.getDefinitions(largest.flatMap(([, ids]) => ids));
    const nameOf = (id: string): string | [] => {
      const stored = definitions.get(id);
      const task = stored && decryptDefinitionForSearch(stored, search.keyring);
      return (task && jobOf({ ...task, data: payloadText(task.data) })?.name) || [];
    };
    return new Map(
      largest.map(([group, ids]) => [group, [...new Set(ids.flatMap(nameOf))].sort()]),
    );
  }
}
