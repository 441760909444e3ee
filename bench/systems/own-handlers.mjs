// Application handlers, used by both nodes (`worker.handlers`) and external workers.
import { setTimeout as delay } from "node:timers/promises";

/** @typedef {{ data: any }} Task */

export default {
  process: (/** @type {Task} */ { data }) => ({ output: `Processed: ${String(data)}` }),

  sleep: async (
    /** @type {Task} */ { data },
    /** @type {{ signal: AbortSignal }} */ { signal },
  ) => {
    await delay(Number(data.ms), undefined, { signal });
    return { sleptMs: data.ms };
  },
};
