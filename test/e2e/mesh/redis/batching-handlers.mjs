// Handlers for a node. Their writes are made by a timer that belongs to no attempt, or to a finished one.
import { setInterval } from "node:timers";
import { connect } from "taskmesh/client";

/** @typedef {{ data: import("taskmesh/client").ClientOptions }} Task */

function batcher() {
  /** @type {(() => void)[]} */
  const batch = [];
  setInterval(() => batch.splice(0).forEach((flush) => flush()), 20).unref();
  return async (/** @type {Task} */ { data }) => {
    const client = await connect(data);
    await new Promise((resolve) =>
      batch.push(() => resolve(client.submit("unhandled", 1))),
    ).finally(() => client.close());
  };
}

const handler = batcher();
/** @type {typeof handler | undefined} */
let lazy;

export default {
  hosted: handler,
  threaded: { handler, thread: true },
  lazy: (/** @type {Task} */ task) => (lazy ??= batcher())(task),
};
