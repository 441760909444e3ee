// Groups dead tasks by error.
import { commonCauses, commonMessage } from "../../../contract/error-groups.js";
import { TaskError, TaskStatus } from "../../../gen/mesh/v1/task.js";
import { decryptError } from "../../../security/encryption/decrypt.js";
import { errorGroupKey, errorGroupOf } from "./task-filter.js";
import { cursorOf, decodeCursor, type ScanPage, type ScanQuery } from "./task-list.js";
import { StateView } from "../records/state-view.js";
import type { TaskSearch } from "./task-search.js";

/** Maximum groups per response. The caller continues with the cursor. */
const MAX_GROUPS = 1_000;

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
  readonly groups: readonly DeadLetterGroup[];
}

/** @throws InvalidCursor, RedisUnavailable */
export async function groupDeadLetters(
  search: TaskSearch,
  { cursor, ...query }: ScanQuery,
): Promise<GroupPage> {
  const after = cursor === undefined ? undefined : decodeCursor(cursor);
  const groups = new Map<string, DeadLetterGroup>();
  const deadQuery = { ...query, statuses: [TaskStatus.DEAD], after };
  const { next, searched } = await search.scan(deadQuery, (id, state) => {
    const view = new StateView(state);
    addToGroup(groups, id, view, decryptError(id, TaskError.decode(view.error), search.keyring));
    return groups.size < MAX_GROUPS;
  });
  return {
    groups: [...groups.values()].sort((a, b) => b.count - a.count),
    nextCursor: cursorOf(next),
    searched,
  };
}

function addToGroup(
  groups: Map<string, DeadLetterGroup>,
  taskId: string,
  { type, finishedAtMs }: StateView,
  error: TaskError,
): void {
  const groupKey = errorGroupKey(type, error);
  const group = groups.get(groupKey);
  if (group !== undefined) {
    group.count += 1;
    group.error = commonError(group.error, error);
    group.firstDiedAtMs = Math.min(group.firstDiedAtMs, finishedAtMs);
    group.lastDiedAtMs = Math.max(group.lastDiedAtMs, finishedAtMs);
    return;
  }
  groups.set(groupKey, {
    ...{ id: errorGroupOf(type, error), type, error: { ...error, stack: "" } },
    ...{ lastTaskId: taskId, count: 1, firstDiedAtMs: finishedAtMs, lastDiedAtMs: finishedAtMs },
  });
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
