// Lists, pauses and resumes queues through the gateway.
import type { QueueJson } from "../../../contract/resources/queue.js";
import type { QueuePage } from "../../../contract/resources/responses.js";
import { requestConfirmation, runAndNotify } from "../../components/confirm.js";
import { formatNumber } from "../../components/figure.js";
import { useResponse } from "../../state/responses.js";
import { call } from "../../state/calls.js";

/** The gateway's maximum page size. */
export const MAX_PAGE_SIZE = 1_000;

/** The first thousand queues by name. Undefined until loaded. */
export function useQueues(): {
  readonly queues: readonly QueueJson[] | undefined;
  readonly hasMore: boolean;
  readonly problem: string | null;
} {
  const { data, problem } = useResponse<QueuePage>(`queues?limit=${MAX_PAGE_SIZE}`);
  return { queues: data?.queues, hasMore: (data?.nextCursor ?? null) !== null, problem };
}

/** Asks for confirmation before pausing, and reports the outcome. */
export async function pauseOrResume({ name, paused, counts }: QueueJson): Promise<void> {
  const path = `queues/${encodeURIComponent(name)}`;
  if (paused) {
    await runAndNotify(call("POST", `${path}/resume`), () => `Resumed ${name}.`);
    return;
  }
  const waiting = formatNumber(counts?.pending ?? 0);
  const running = formatNumber(counts?.running ?? 0);
  const isConfirmed = await requestConfirmation({
    title: `Pause ${name}?`,
    consequence: `No task starts until you resume the queue (${waiting} waiting). Submissions are still accepted, and running tasks continue (${running}).`,
    action: `Pause ${name}`,
  });
  if (isConfirmed) await runAndNotify(call("POST", `${path}/pause`), () => `${name} is paused.`);
}
