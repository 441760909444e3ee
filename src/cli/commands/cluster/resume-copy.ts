// `taskmesh resume-copy`: starts the work that `restore --copy` has paused.
import type { Command } from "commander";
import { pluralize } from "../../../tooling/format.js";
import { type GatewayClient, queryStringOf } from "../../../tooling/gateway-client.js";
import { callGateway, clientCommand, type ClientOptions, gatewayOf } from "../../context.js";
import { printOutput } from "../../terminal/output.js";

type Collection = "queues" | "schedules";
type Page = Readonly<Record<Collection, readonly { name: string; pausedByCopy?: boolean }[]>> & {
  readonly nextCursor: string | null;
};

export function resumeCopyCommand(): Command {
  const description = "resume the queues and schedules that restore --copy has paused";
  return clientCommand("resume-copy", description).action(async (options: ClientOptions) => {
    const gateway = gatewayOf(options);
    const queues = await resumeAll(gateway, "queues");
    const schedules = await resumeAll(gateway, "schedules");
    printOutput(options, { queues, schedules }, () => [
      `resumed ${pluralize(queues.length, "queue")} and ${pluralize(schedules.length, "schedule")}`,
    ]);
  });
}

/** Returns the names that it has resumed. */
async function resumeAll(gateway: GatewayClient, collection: Collection): Promise<string[]> {
  const names: string[] = [];
  let cursor: string | undefined;
  do {
    const page = await callGateway<Page>(gateway, `/${collection}${queryStringOf({ cursor })}`);
    const paused = page[collection].filter(({ pausedByCopy }) => pausedByCopy);
    for (const { name } of paused) {
      await callGateway(gateway, `/${collection}/${encodeURIComponent(name)}/resume`, {
        method: "POST",
      });
      names.push(name);
    }
    cursor = page.nextCursor ?? undefined;
  } while (cursor !== undefined);
  return names;
}
