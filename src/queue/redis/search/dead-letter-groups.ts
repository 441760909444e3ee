// Groups dead tasks by error.
import { commonCauses, commonMessage, type JobNames } from "../../../contract/error-groups.js";
import { frameworkOf, jobOf } from "../../../contract/jobs.js";
import { type TaskDefinition, TaskError, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { decryptDefinitionForSearch, decryptError } from "../../../security/encryption/decrypt.js";
import { payloadText } from "../../../wire/payload.js";
import { errorGroupKey, errorGroupOf } from "./task-filter.js";
import { cursorOf, decodeCursor, type ScanPage, type ScanQuery } from "./task-list.js";
import { StateView } from "../records/state-view.js";
import type { TaskSearch } from "./task-search.js";

/** Maximum groups per response. The caller continues with the cursor. */
const MAX_GROUPS = 1_000;
const MAX_JOB_NAMES = 10;
const MAX_LARGE_JOBS = 200;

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
  readonly groups: readonly (DeadLetterGroup & JobNames)[];
}

/** @throws InvalidCursor, RedisUnavailable */
export async function groupDeadLetters(
  search: TaskSearch,
  { cursor, ...query }: ScanQuery,
): Promise<GroupPage> {
  const after = cursor === undefined ? undefined : decodeCursor(cursor);
  const groups = new Map<string, DeadLetterGroup>();
  const names = new JobNameCollector<DeadLetterGroup>(search);
  const deadQuery = { ...query, statuses: [TaskStatus.DEAD], after };
  const { next, searched } = await search.scan(deadQuery, (id, state) => {
    const view = new StateView(state);
    const error = decryptError(id, TaskError.decode(view.error), search.keyring);
    names.add(addToGroup(groups, id, view, error), id, view);
    return groups.size < MAX_GROUPS;
  });
  await names.readLargeJobs();
  return {
    groups: [...groups.values()]
      .sort((a, b) => b.count - a.count)
      .map((group) => ({ ...group, ...names.of(group) })),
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

interface GroupNames {
  readonly names: Set<string>;
  /** Members whose name may be missing from `names`. */
  unnamed: number;
  readonly largeIds: string[];
}

/** Collects the names in groups of BullMQ jobs. A name is part of its job's data, which is stored apart if large. */
export class JobNameCollector<Group> {
  readonly #search: TaskSearch;
  readonly #groups = new Map<Group, GroupNames>();

  constructor(search: TaskSearch) {
    this.#search = search;
  }

  add(group: Group, taskId: string, view: StateView): void {
    if (frameworkOf({ type: view.type, requires: [] }) !== "bullmq") return;
    const found = this.#groups.get(group) ?? { names: new Set(), unnamed: 0, largeIds: [] };
    this.#groups.set(group, found);
    found.unnamed += 1;
    if (view.hasData) this.#addName(found, view.definition);
    else if (found.largeIds.length < MAX_LARGE_JOBS) found.largeIds.push(taskId);
  }

  /** The groups take turns, because only the first jobs are read. @throws RedisUnavailable */
  async readLargeJobs(): Promise<void> {
    const jobs = [...this.#groups.values()]
      .flatMap((found) => found.largeIds.map((id, turn) => ({ found, id, turn })))
      .sort((a, b) => a.turn - b.turn)
      .slice(0, MAX_LARGE_JOBS);
    if (jobs.length === 0) return;
    const definitions = await this.#search.getDefinitions(jobs.map(({ id }) => id));
    for (const { found, id } of jobs) this.#addName(found, definitions.get(id));
  }

  of(group: Group): JobNames {
    const { names = [], unnamed = 0 } = this.#groups.get(group) ?? {};
    return { jobNames: [...names].sort(), moreJobNames: unnamed > 0 };
  }

  #addName(found: GroupNames, stored: TaskDefinition | undefined): void {
    const task = stored && decryptDefinitionForSearch(stored, this.#search.keyring);
    const name = task && jobOf({ ...task, data: payloadText(task.data) })?.name;
    if (!name || (found.names.size === MAX_JOB_NAMES && !found.names.has(name))) return;
    found.names.add(name);
    found.unnamed -= 1;
  }
}
