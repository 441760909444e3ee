// `taskmesh dead-letters`: lists, retries or drops permanently failed tasks.
import { Argument, type Command } from "commander";
import { commonCauses, commonMessage, groupTitle } from "../../../contract/error-groups.js";
import { messageWithCodes } from "../../../contract/error-text.js";
import type {
  DeadLetterPage,
  GroupPage,
  DeadLetterActionJson,
} from "../../../contract/resources/responses.js";
import type {
  DeadLetterGroupJson,
  DeadLetterJson,
  ErrorJson,
} from "../../../contract/resources/task.js";
import {
  type GatewayClient,
  objectsOf,
  queryStringOf,
  textOf,
} from "../../../tooling/gateway-client.js";
import {
  callGateway,
  clientCommand,
  gatewayOf,
  printPage,
  type PageOptions,
} from "../../context.js";
import { usageError } from "../../../tooling/exit.js";
import { truncate, printJson, printOutput } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";
import { type Column, table, relativeTime } from "../../terminal/table.js";
import { nameOf, tableWithJobs } from "./task-view.js";

/** Maximum tasks per call, which is also the gateway's default. */
const MAX_PER_CALL = 1_000;

interface DeadLetterOptions extends PageOptions {
  readonly ids?: readonly string[];
  readonly type?: string;
  readonly queue?: string;
  readonly jobName?: string;
  readonly all?: boolean;
  readonly dependents?: boolean;
}

const PAST_TENSE = { retry: "retried", drop: "dropped" } as const;
const ACTIONS = ["list", "groups", "retry", "drop"] as const;
type Action = (typeof ACTIONS)[number];
type ChangedPage = Pick<DeadLetterActionJson, "ids" | "nextCursor" | "more">;

const COLUMNS: readonly (string | Column)[] = [
  "ID",
  { title: "TYPE", minWidth: 6 },
  { title: "QUEUE", minWidth: 6 },
  { title: "REASON", minWidth: 12 },
  { title: "ATTEMPTS", narrow: { title: "TRY" } },
  { title: "DIED", narrow: { title: "DIED", cell: relativeTime } },
  { title: "ERROR", minWidth: 10 },
];
const MAX_ERROR_LENGTH = 60;

export function deadLettersCommand(): Command {
  return clientCommand("dead-letters", "list, group, retry or drop permanently failed tasks")
    .addArgument(new Argument("[action]", "action to perform").choices(ACTIONS).default("list"))
    .option("--ids <ids>", "tasks to retry or drop: ID,ID", (text) => text.split(","))
    .option("--type <type>", "filter by task type")
    .option("--queue <name>", "filter by queue")
    .option("--job-name <job>", "filter by the exact name of a BullMQ or Celery job")
    .integer("--limit <count>", "maximum number of tasks", 1, MAX_PER_CALL)
    .option("--cursor <cursor>", "with list: continue from a previous page")
    .option("--all", "retry or drop all matching tasks")
    .option("--dependents", "with retry: also retry the tasks that were cancelled with each task")
    .addHelpText("after", "\nretry and drop require --ids, a filter or --all.")
    .action((action: Action, options: DeadLetterOptions) => {
      if (options.dependents !== undefined && action !== "retry")
        throw usageError("--dependents applies only to retry");
      if (action === "retry" || action === "drop") return retryOrDrop(action, options);
      if (options.ids !== undefined || options.all !== undefined) {
        throw usageError("--ids and --all apply only to retry and drop");
      }
      return action === "list" ? list(options) : listGroups(options);
    });
}

async function list(options: DeadLetterOptions): Promise<void> {
  const { type, queue, jobName, limit, cursor } = options;
  const response = await callGateway<DeadLetterPage>(
    gatewayOf(options),
    `/dead-letters${queryStringOf({ type, queue, jobName, limit, cursor })}`,
  );
  printPage(options, response, response.deadLetters, "no dead letters", (letters) =>
    tableWithJobs(COLUMNS, letters.map(deadLetterRow), letters),
  );
}

function deadLetterRow(letter: DeadLetterJson): string[] {
  return [
    textOf(letter.id),
    nameOf(letter),
    textOf(letter.queue),
    textOf(letter.reason),
    `${textOf(letter.attempts)}/${textOf(letter.maxAttempts)}`,
    textOf(letter.finishedAt),
    letter.error ? errorCell(letter.error) : "",
  ];
}

async function retryOrDrop(action: "retry" | "drop", options: DeadLetterOptions): Promise<void> {
  const body = selectionOf(options);
  const gateway = gatewayOf(options);
  const ids: string[] = [];
  const progress = () => ({ text: `${ids.length.toLocaleString("en")} ${PAST_TENSE[action]}` });
  const hasMore = await withProgress(progress, async () => {
    for (let cursor: string | undefined; ;) {
      const page = await (options.dependents === true
        ? retryWithDependents(gateway, options, cursor)
        : call(gateway, action, { ...body, cursor }));
      const changedIds = Array.isArray(page.ids) ? page.ids.map(textOf) : [];
      ids.push(...changedIds);
      cursor = textOf(page.nextCursor) || undefined;
      if (options.all !== true || cursor === undefined) return page.more;
    }
  });
  const pastTense = PAST_TENSE[action];
  const lines = [`${ids.length} ${pastTense}`];
  if (hasMore) lines.push("more tasks match: run the command again, or use --all");
  printOutput(options, { [pastTense]: ids.length, ids, more: hasMore }, () => lines);
}

function call(gateway: GatewayClient, action: "retry" | "drop", body: object) {
  return action === "retry"
    ? gateway.call<DeadLetterActionJson>("/dead-letters/retry", { method: "POST", body })
    : gateway.call<DeadLetterActionJson>("/dead-letters", { method: "DELETE", body });
}

/** Only the general bulk action restores dependents. */
async function retryWithDependents(
  gateway: GatewayClient,
  { ids, type, queue, jobName, limit, dependents }: DeadLetterOptions,
  cursor: string | undefined,
): Promise<ChangedPage> {
  const filter = { status: "dead", type, queue, jobName };
  const body = { action: "retry", dependents, ids, filter, limit, cursor };
  const page = await gateway.call<Omit<ChangedPage, "more">>("/tasks/actions", {
    method: "POST",
    body,
  });
  return { ...page, more: textOf(page.nextCursor) !== "" };
}

function selectionOf({ ids, type, queue, jobName, limit, cursor, all }: DeadLetterOptions): object {
  const hasFilter = (type ?? queue ?? jobName) !== undefined;
  if (cursor !== undefined) throw usageError("--cursor applies only to list");
  if (ids !== undefined && (hasFilter || limit !== undefined || all === true)) {
    throw usageError("--ids cannot be combined with a filter, --limit or --all");
  }
  if (all === true && limit !== undefined) {
    throw usageError("use --limit or --all, not both");
  }
  if (ids === undefined && !hasFilter && limit === undefined && all !== true) {
    throw usageError("select tasks with --ids, --type, --queue, --limit or --all");
  }
  return ids === undefined ? { type, queue, jobName, limit: limit ?? MAX_PER_CALL } : { ids };
}

// `taskmesh dead-letters groups`: groups dead tasks by error, most frequent first.

const GROUP_COLUMNS: readonly (string | Column)[] = [
  "COUNT",
  { title: "TYPE", minWidth: 6 },
  { title: "LAST DIED", narrow: { title: "LAST", cell: relativeTime } },
  "GROUP",
  { title: "ERROR", minWidth: 10 },
];

/** Lists all groups of the matching tasks. */
async function listGroups({ type, queue, jobName, ...options }: DeadLetterOptions): Promise<void> {
  if (options.limit !== undefined || options.cursor !== undefined) {
    throw usageError("groups is not paginated: omit --limit and --cursor");
  }
  const gateway = gatewayOf(options);
  const byId = new Map<string, DeadLetterGroupJson>();
  let cursor: string | undefined;
  let searched = 0;
  let retained: GroupPage["retained"];
  const progress = () => ({ text: `${searched.toLocaleString("en")} dead letters searched` });
  await withProgress(progress, async () => {
    do {
      const response = await gateway.call<GroupPage>(
        `/dead-letters/groups${queryStringOf({ type, queue, jobName, cursor })}`,
      );
      for (const group of objectsOf(response.groups)) mergeGroup(byId, group);
      searched += response.searched;
      ({ retained } = response);
      cursor = textOf(response.nextCursor) || undefined;
    } while (cursor !== undefined);
  });
  const groups = [...byId.values()].sort((a, b) => b.count - a.count);
  if (options.json === true) printJson({ groups });
  else
    printPage(options, { nextCursor: null, retained }, groups, "no dead letters", () =>
      table(GROUP_COLUMNS, groups.map(groupRow)),
    );
}

/** Merges a group into the totals. Later pages cover tasks that were submitted earlier. */
function mergeGroup(byId: Map<string, DeadLetterGroupJson>, group: DeadLetterGroupJson): void {
  const id = textOf(group.id);
  const existing = byId.get(id);
  if (existing === undefined) {
    byId.set(id, group);
    return;
  }
  const [firstDiedAt = ""] = [existing, group].map((one) => textOf(one.firstDiedAt)).sort();
  const lastDiedAt = [existing, group].map((one) => textOf(one.lastDiedAt)).sort()[1] ?? "";
  const count = existing.count + group.count;
  const error = commonError(existing.error, group.error);
  const jobNames = [...new Set([existing, group].flatMap((one) => one.jobNames ?? []))].sort();
  byId.set(id, {
    ...group,
    ...existing,
    ...(jobNames.length > 0 && { jobNames }),
    count,
    error,
    firstDiedAt,
    lastDiedAt,
  });
}

function commonError(one: ErrorJson, other: ErrorJson): ErrorJson {
  const causes = commonCauses(one.causes ?? [], other.causes ?? []);
  return {
    name: one.name,
    message: commonMessage(one.message, other.message),
    ...(one.code !== undefined && one.code === other.code && { code: one.code }),
    ...(causes.length > 0 && { causes }),
  };
}

function errorCell(error: ErrorJson): string {
  return truncate(textOf(messageWithCodes(error) || error.name), MAX_ERROR_LENGTH);
}

function groupRow(group: DeadLetterGroupJson): string[] {
  return [
    textOf(group.count),
    textOf(groupTitle(group)),
    textOf(group.lastDiedAt),
    textOf(group.id),
    errorCell(group.error),
  ];
}
