// Runs many tasks again, cancels or drops them: first how many they are, then step by step.
import { type ClientOptions, gatewayOf } from "../../context.js";
import { ExitError } from "../../exit.js";
import { type GatewayClient, type JsonObject, textOf } from "../../connect/gateway-client.js";
import { print, printJson } from "../../terminal/output.js";
import { withProgress } from "../../terminal/progress.js";

const DONE = { retry: "retried", cancel: "cancelled", drop: "dropped" } as const;

/** As POST /tasks/actions takes it. */
export interface TaskChange {
  readonly action: keyof typeof DONE;
  readonly ids: readonly string[] | undefined;
  readonly filter: Readonly<Record<string, string>>;
  readonly cursor: string | undefined;
}

/** @param isMeant false: it is only said how many tasks would be changed */
export async function changeTasks(
  change: TaskChange,
  isMeant: boolean,
  options: ClientOptions,
): Promise<void> {
  const count = await countOf(gatewayOf(options), change, isMeant);
  const done = DONE[change.action];
  if (options.json === true) printJson({ count, [done]: isMeant });
  else if (isMeant) print(`${count} ${done}`);
  else print(`${count} would be ${done}: add --yes to confirm`);
}

async function countOf(
  gateway: GatewayClient,
  change: TaskChange,
  isMeant: boolean,
): Promise<number> {
  let [count, cursor] = [0, change.cursor];
  const done = isMeant ? DONE[change.action] : "counted";
  const standing = () => ({ text: `${count.toLocaleString("en")} tasks ${done}` });
  return withProgress(standing, async () => {
    do {
      const body = { ...change, cursor, dryRun: !isMeant };
      const answer = await step(gateway, body, count);
      count += Number(answer["count"]);
      cursor = textOf(answer["nextCursor"]) || undefined;
    } while (cursor !== undefined);
    return count;
  });
}

async function step(
  gateway: GatewayClient,
  body: TaskChange & { readonly dryRun: boolean },
  count: number,
): Promise<JsonObject> {
  try {
    return await gateway.call("/tasks/actions", { method: "POST", body });
  } catch (error) {
    if (!(error instanceof ExitError) || body.dryRun || body.cursor === undefined) throw error;
    const place = `${count} ${DONE[body.action]} so far; continue with --cursor ${body.cursor}`;
    throw new ExitError(`${error.message}\n${place}`);
  }
}
