// Bounds of a client, in one place.

/** How long a call may take where its caller sets no bound. */
export const DEFAULT_TIMEOUT_MS = 10_000;
/** Of that, what is kept for the last try: it then says why nobody answered. */
export const LAST_TRY_MS = 2_000;
/** Longest time of a call: what a timer of Node.js can count. */
export const MAX_TIMEOUT_MS = 2_147_483_647;
/** Calls under way at a time, submissions and awaited results counted in; past it `overloaded`. */
export const MAX_OPEN_CALLS = 50_000;
/** Tasks of `submitMany` that are under way at a time. */
export const MAX_SUBMITTED_TOGETHER = 5_000;
/** How long one read waits for the end of a task before it is made anew. */
export const AWAIT_MS = 20_000;
/** Pause between reads where the nodes do not let a read wait. */
export const POLL_MS = 250;
/** Tasks, queues or schedules that are fetched at a time. */
export const PAGE_ITEMS = 100;
/** How long a gateway or the registry may take to name the nodes. */
export const LOOKUP_MS = 2_000;
/** Pause before they are asked again. */
export const LOOKUP_PAUSE_MS = 500;
