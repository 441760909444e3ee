// `taskmesh dead-letters groups`: what tasks died of, the most frequent first.
import { type ClientOptions, gatewayOf } from "../../context.js";
import { exitCode, ExitError } from "../../exit.js";
import { type JsonObject, objectOf, objectsOf, searchOf, textOf } from "../../connect/gateway-client.js";
import { cut, print, printJson } from "../../terminal/output.js";
import { type Column, table } from "../../terminal/table.js";
import { withProgress } from "../../terminal/progress.js";
import { relativeTime } from "../../terminal/when.js";

const ERROR_LENGTH = 60;
const COLUMNS: readonly (string | Column)[] = [
  "COUNT",
  { title: "TYPE", min: 6 },
  { title: "LAST DIED", narrow: { title: "LAST", cell: relativeTime } },
  "GROUP",
  { title: "ERROR", min: 10 },
];

interface GroupOptions extends ClientOptions {
  readonly type?: string;
  readonly queue?: string;
  readonly limit?: number;
  readonly cursor?: string;
}

/** Lists all groups of the tasks that match. */
export async function listGroups({ type, queue, ...options }: GroupOptions): Promise<void> {
  if (options.limit !== undefined || options.cursor !== undefined) {
    throw new ExitError("groups is not paginated: omit --limit and --cursor", exitCode.usage);
  }
  const gateway = gatewayOf(options);
  const byId = new Map<string, JsonObject>();
  let cursor: string | undefined;
  let searched = 0;
  const standing = () => ({ text: `${searched.toLocaleString("en")} dead letters searched` });
  await withProgress(standing, async () => {
    do {
      const answer = await gateway.call(`/dead-letters/groups${searchOf({ type, queue, cursor })}`);
      for (const group of objectsOf(answer["groups"])) add(byId, group);
      searched += Number(answer["searched"] ?? 0);
      cursor = textOf(answer["nextCursor"]) || undefined;
    } while (cursor !== undefined);
  });
  const groups = [...byId.values()].sort((a, b) => Number(b["count"]) - Number(a["count"]));
  if (options.json === true) printJson({ groups });
  else if (groups.length === 0) print("no dead letters");
  else for (const line of table(COLUMNS, groups.map(row))) print(line);
}

/** A later answer is of tasks that were submitted earlier. */
function add(byId: Map<string, JsonObject>, group: JsonObject): void {
  const id = textOf(group["id"]);
  const known = byId.get(id);
  if (known === undefined) {
    byId.set(id, group);
    return;
  }
  const [firstDiedAt = ""] = [known, group].map((one) => textOf(one["firstDiedAt"])).sort();
  const lastDiedAt = [known, group].map((one) => textOf(one["lastDiedAt"])).sort()[1] ?? "";
  const count = Number(known["count"]) + Number(group["count"]);
  byId.set(id, { ...known, count, firstDiedAt, lastDiedAt });
}

function row(group: JsonObject): string[] {
  return [
    textOf(group["count"]),
    textOf(group["type"]),
    textOf(group["lastDiedAt"]),
    textOf(group["id"]),
    cut(textOf(objectOf(group["error"])["message"]), ERROR_LENGTH),
  ];
}
