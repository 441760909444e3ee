// Paces the calls of a load generator and counts their outcomes.
import { setTimeout as sleep } from "node:timers/promises";

/**
 * @typedef {object} Outcome
 * @property {number} accepted Operations that succeeded.
 * @property {Record<string, number>} [errors] Failed operations by error code.
 * @property {number} [retryAfterMs] How long the caller must wait before its next call.
 *
 * @typedef {object} Pace
 * @property {number} durationMs
 * @property {number} inFlight Maximum number of concurrent calls.
 * @property {number} [callsPerSecond] Makes the loop open. Without it, every slot calls continuously.
 *
 * @typedef {object} Tally
 * @property {number} accepted Operations that succeeded before the load ended.
 * @property {number} late Operations that succeeded after it ended.
 * @property {Record<string, number>} errors Includes calls that failed after the load ended.
 * @property {number} skipped Calls that were due while no slot was free.
 * @property {number} unanswered Calls that were still in flight after the grace period.
 */

const GRACE_MS = 15_000;
/** The delay after a failure that suggests none, so that a closed port does not cause a busy loop. */
const ERROR_DELAY_MS = 100;

/**
 * A call that is asked to retry later keeps its slot for that time, like a client that backs off.
 * @param {() => Promise<Outcome>} call
 * @param {Pace} pace
 * @returns {Promise<Tally>}
 */
export async function generate(call, { durationMs, inFlight, callsPerSecond }, graceMs = GRACE_MS) {
  const startMs = performance.now();
  const remainingMs = () => startMs + durationMs - performance.now();
  /** @type {Tally} */
  const tally = { accepted: 0, late: 0, errors: {}, skipped: 0, unanswered: 0 };
  let busySlots = 0;
  const callOnce = async () => {
    busySlots += 1;
    const { accepted, errors = {}, retryAfterMs = 0 } = await call().catch(outcomeOfError);
    tally[remainingMs() > 0 ? "accepted" : "late"] += accepted;
    for (const [code, count] of Object.entries(errors)) {
      tally.errors[code] = (tally.errors[code] ?? 0) + count;
    }
    // Timers can fire early, so this checks the clock.
    const retryAtMs = Math.min(performance.now() + retryAfterMs, startMs + durationMs);
    while (performance.now() < retryAtMs) await sleep(Math.max(0, retryAtMs - performance.now()));
    busySlots -= 1;
  };
  const callContinuously = async () => {
    while (remainingMs() > 0) await callOnce();
  };

  if (callsPerSecond === undefined) {
    for (let slot = 0; slot < inFlight; slot += 1) void callContinuously();
  } else {
    for (let index = 0; index < (callsPerSecond * durationMs) / 1_000; index += 1) {
      const waitMs = startMs + (1_000 * index) / callsPerSecond - performance.now();
      if (waitMs > 0) await sleep(waitMs);
      if (busySlots < inFlight) void callOnce();
      else tally.skipped += 1;
    }
  }
  await sleep(Math.max(0, remainingMs()));
  const isWaiting = () => busySlots > 0 && remainingMs() > -graceMs;
  while (isWaiting()) await sleep(10);
  return { ...tally, unanswered: busySlots };
}

/**
 * @param {{ code?: unknown, name: string, retryAfterMs?: number }} error
 * @returns {Outcome}
 */
function outcomeOfError({ code, name, retryAfterMs = ERROR_DELAY_MS }) {
  return { accepted: 0, errors: { [typeof code === "string" ? code : name]: 1 }, retryAfterMs };
}

/**
 * Reads a gateway response to `items` operations. It searches for error codes, because parsing
 * every task would take CPU time from the system under test.
 * @param {{ status: number, retryAfter: unknown, body: string }} response
 * @param {number} items
 * @returns {Outcome}
 */
export function outcomeOfResponse({ status, retryAfter, body }, items) {
  const codes = [...body.matchAll(/"code":"(\w+)"/g)].map(([, code = ""]) => code);
  if (status < 300 && codes.length === 0) return { accepted: items };
  // A batch with only some rejected items may have no header.
  const retryAfterMs = 1_000 * Number(retryAfter ?? 1);
  if (status >= 300) {
    return { accepted: 0, errors: { [codes[0] ?? `http_${status}`]: items }, retryAfterMs };
  }
  /** @type {Record<string, number>} */
  const errors = {};
  for (const code of codes) errors[code] = (errors[code] ?? 0) + 1;
  return { accepted: items - codes.length, errors, retryAfterMs };
}
