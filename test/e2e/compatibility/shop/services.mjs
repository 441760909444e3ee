// Stand-ins for the shop's services. They record each call in a journal, and some fail while the file "outage" exists.
import { randomUUID } from "node:crypto";
import { appendFileSync, existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

/** @param key identifies the call, so that a service could detect a repetition */
export function record(subject, effect, key = "") {
  appendFileSync("journal", `${JSON.stringify({ subject, effect, key })}\n`);
  return `${effect}-${key}`;
}

export const isOutage = () => existsSync("outage");

export function failInOutage() {
  if (isOutage()) throw new Error("service unavailable");
}

/** Calls `request` with a new name each time, until SIGTERM. */
export async function repeatUntilStopped(request) {
  const stopped = new AbortController();
  process.once("SIGTERM", () => stopped.abort());
  while (!stopped.signal.aborted) {
    await request(`load ${randomUUID()}`);
    await sleep(1_000);
  }
}
