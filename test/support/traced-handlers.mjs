// Task types that create spans using only the OpenTelemetry API, as users' handlers do.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { context, propagation, trace } from "@opentelemetry/api";

const tracer = trace.getTracer("shop");

/** Runs in a span, and returns the headers that an outgoing call would propagate. */
async function charge() {
  return tracer.startActiveSpan("charge card", async (span) => {
    span.setAttribute("shop.amount", 12);
    // Crosses an event loop turn, as any real call would.
    await nextTurn();
    /** @type {Record<string, string>} */
    const headers = {};
    propagation.inject(context.active(), headers);
    span.end();
    return headers;
  });
}

/**
 * Whether this is the task's first run. The first call creates a marker file.
 * @param {string} id
 */
function isFirstRun(id) {
  try {
    writeFileSync(join(process.env["JOURNAL_FOLDER"] ?? "", `${id}.first`), "", { flag: "wx" });
    return true;
  } catch {
    return false;
  }
}

export default {
  charge,
  "charge-apart": { thread: true, handler: charge },

  /** The first attempt fails. */
  "charge-again": (/** @type {{ attempt: number }} */ { attempt }) => {
    if (attempt === 1) throw new RangeError("the card is not known yet");
    return charge();
  },

  /** The first run never finishes. */
  "charge-late": (/** @type {{ id: string }} */ { id }) =>
    isFirstRun(id) ? new Promise(() => undefined) : charge(),
};
