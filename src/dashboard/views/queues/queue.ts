// Lists, pauses, resumes and removes queues through the gateway.
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { QueuePage } from "../../../contract/resources/responses.js";
import type { Action } from "../../components/action.js";
import { formatNumber } from "../../components/figure.js";
import { amendResponse, useResponse } from "../../state/responses.js";
import { goTo } from "../../state/route.js";

/** The gateway's maximum page size. */
export const MAX_PAGE_SIZE = 1_000;
const LIST_PATH = `queues?limit=${MAX_PAGE_SIZE}`;

export const queuePath = (name: string): string => `queues/${encodeURIComponent(name)}`;

/** The first thousand queues by name. Undefined until loaded. */
export function useQueues(): {
  readonly queues: readonly QueueJson[] | undefined;
  readonly hasMore: boolean;
  readonly problem: string | null;
} {
  const { data, problem } = useResponse<QueuePage>(LIST_PATH);
  return { queues: data?.queues, hasMore: (data?.nextCursor ?? null) !== null, problem };
}

export function pauseOrResume({ name, paused, counts }: QueueJson): Action {
  const countText = (count: number | undefined, noun = ""): string =>
    count === undefined ? "" : ` (${formatNumber(count)}${noun})`;
  return async ({ confirm, send }) => {
    if (!paused)
      await confirm({
        title: `Pause ${name}?`,
        consequence: `No task starts until you resume the queue${countText(counts?.pending, " waiting")}. Submissions are still accepted, and running tasks continue${countText(counts?.running)}.`,
        action: `Pause ${name}`,
      });
    const changed = await send<QueueJson>(
      "POST",
      `${queuePath(name)}/${paused ? "resume" : "pause"}`,
    );
    // A queue can be paused without Redis, but not listed.
    amendResponse<QueuePage>(LIST_PATH, (page) => ({
      ...page,
      queues: page.queues.map((queue) => (queue.name === name ? changed : queue)),
    }));
    return paused ? `Resumed ${name}.` : `${name} is paused.`;
  };
}

export function isEmpty({ counts }: QueueJson): boolean {
  return counts !== null && Object.values(counts).every((count) => count === 0);
}

export function removeQueue({ name }: QueueJson): Action {
  return async ({ confirm, send }) => {
    const consequence = "This deletes its settings, and removes its name from the statistics.";
    await confirm({ title: `Remove ${name}?`, consequence, action: `Remove ${name}` });
    await send("DELETE", queuePath(name));
    goTo("queues");
    return `Removed ${name}.`;
  };
}
