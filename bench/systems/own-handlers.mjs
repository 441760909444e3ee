// Handlers as an application has them, for nodes (worker.handlers) and for processes of its own alike.
import { setTimeout as pause } from "node:timers/promises";

/** @typedef {{ data: any }} Task */

export default {
  process: (/** @type {Task} */ { data }) => ({ output: `Processed: ${String(data)}` }),

  sleep: async (
    /** @type {Task} */ { data },
    /** @type {{ signal: AbortSignal }} */ { signal },
  ) => {
    await pause(Number(data.ms), undefined, { signal });
    return { sleptMs: data.ms };
  },
};
