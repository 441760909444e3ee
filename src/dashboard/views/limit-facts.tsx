// Shows the state and the limits of a queue, a key or a named limit.
import { formatExactDuration } from "../../contract/input/duration.js";
import type { NamedLimitJson } from "../../contract/resources/limit.js";
import { formatNumber } from "../components/figure.js";
import { StateMark } from "../components/state-mark.js";

export function PauseState({ isPaused }: { readonly isPaused: boolean }) {
  return isPaused ? <StateMark state="waiting">paused</StateMark> : <>open</>;
}

export function rateText({
  count,
  perMs,
  burst,
  fixedWindow,
}: NonNullable<NamedLimitJson["rate"]>): string {
  const pace = fixedWindow === true ? "fixed window" : `burst ${formatNumber(burst)}`;
  return `${formatNumber(count)} in ${formatExactDuration(perMs)}, ${pace}`;
}

export function runningText({
  running,
  concurrency,
}: Pick<NamedLimitJson, "running" | "concurrency">): string {
  return formatNumber(running) + (concurrency === null ? "" : ` / ${formatNumber(concurrency)}`);
}
