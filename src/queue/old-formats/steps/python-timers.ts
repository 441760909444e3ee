// Converts the asyncio timers that have limited Python's calls. An old timer's key is a digest of its place in the source,
// whereas a journal names it after the call that began with it. That is the last call that had started, unless the timer
// may be older or is one of several.
import { CallKind, FactType } from "../../../gen/mesh/v1/workflow.js";
import { type History, numbered, split, unnumbered } from "./history.js";
import type { Listed, PythonOrder } from "./python-order.js";

export function convertTimers(history: History, order: PythonOrder): void {
  const sleeps = storedTimers(history, order);
  const items = [...sleeps.values(), ...order.entries.values()]
    .filter(({ key, marker }) => !key.startsWith("/") && history.isCurrent(marker))
    .sort((a, b) => a.rank - b.rank);
  const isCall = (key = ""): boolean => order.calls.has(key) || order.entries.has(`+${key}`);
  const nameOf = callNamer(order);
  const names = new Map<string, string | undefined>();
  const open = new Set<string>();
  let latestCall: string | undefined;
  for (const [at, item] of items.entries()) {
    const { key, marker, listsTasks } = item;
    const previous = items[at - 1]?.marker === marker ? items[at - 1]?.key : undefined;
    if (key.startsWith("+")) {
      const call = key.slice(1);
      // Format 4 has also listed the starts of submissions, but neither as open nor with an outcome.
      if (!listsTasks || marker.value?.includes(`"${call}"`)) open.add(call);
      const name = nameOf(call);
      // Without a timer or a parallel call, the previous outcome would not be listed.
      latestCall = isCall(previous) ? undefined : name;
    } else if (isCall(key)) open.delete(key);
    else if (!key.startsWith("-")) {
      // A timer has a key for each call that it limits. Without an open call, it has decided nothing.
      const isAlias = /^\w/.test(previous ?? "") && (listsTasks || !isCall(previous));
      if (!sleeps.has(key) && (isAlias || open.size === 0)) continue;
      if (!names.has(key)) {
        names.set(key, latestCall);
        latestCall = undefined;
      }
      addTimer(history, order, item, names.get(key));
    }
  }
}

/** The timers that were pending at a suspension, and that no call has beaten since. */
function storedTimers(history: History, order: PythonOrder): Map<string, Listed> {
  const timers = new Map<string, Listed>();
  for (const marker of history.ofType("timer")) {
    const [key, restarts] = split(marker.subject);
    if (Number(restarts) === (order.restarts.get(key) ?? 0) && !order.entries.has(`-${key}`))
      timers.set(key, { key, rank: marker.position, marker, listsTasks: false });
  }
  return timers;
}

/** A wait that followed a cancelled one has kept its name. A journal numbers it, and so shifts all later ones. */
function callNamer(order: PythonOrder): (key: string) => string | undefined {
  const shifts = new Map<string, number>();
  return (key) => {
    const call = order.calls.get(key);
    if (call?.noun !== "event") return call?.count === 1 ? call.name : undefined;
    const [given, number] = unnumbered(call.name);
    const shift = (shifts.get(given) ?? 0) + Number(call.count > 1);
    shifts.set(given, shift);
    return numbered(given, number + shift);
  };
}

function addTimer(
  history: History,
  order: PythonOrder,
  { rank, marker }: Listed,
  name: string | undefined,
): void {
  if (name === undefined)
    history.reject("its record does not show which call an asyncio timer limits");
  else if (marker.type === "timer")
    history.add(rank, marker, {
      type: FactType.STARTED,
      kind: CallKind.TIMER,
      name,
      delayMs: marker.durationMs,
    });
  else {
    history.add(rank, marker, { type: FactType.COMPLETED, kind: CallKind.TIMER, name });
    order.overtaken.add(unnumbered(name)[0]);
  }
}
