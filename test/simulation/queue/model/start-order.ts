// The reference model of the order in which listed tasks start.
import type { Task, Tasks } from "./tasks.js";

/** Where a task has joined its rank: at the front, at the back, or ahead of both with a sort key. */
export interface Place {
  readonly end: "sorted" | "front" | "back";
  readonly sortKey?: string;
  readonly index: number;
  readonly tick: number;
  /**
   * A parent that wakes keeps its turn only if its child ends with `Transaction.ordered`. A task that is ranked while it
   * runs may restart from either place.
   */
  readonly cause?: "woken" | "ranked while running" | undefined;
}

const ENDS = ["sorted", "front", "back"];

export function precedes({ rank, place }: Task, other: Task): boolean {
  if (rank !== other.rank) return rank < other.rank;
  const { end, sortKey = "", tick } = other.place;
  if (place.end !== end) return ENDS.indexOf(place.end) < ENDS.indexOf(end);
  if ((place.sortKey ?? "") !== sortKey) return (place.sortKey ?? "") < sortKey;
  return end === "front" ? place.tick > tick : place.tick < tick;
}

/** The same workers can run all tasks of a line. */
const lineOf = ({ definition: { queue, type, requires }, priority }: Task): string =>
  `${queue} ${priority} ${type} ${requires.join()}`;

/**
 * Finds a task that should have started first. The leader learns of some pending tasks only from Redis, so a task may
 * pass one that became pending after it, until a client could know of that one.
 *
 * @param knownTick the last change that was acknowledged, or that had to be applied, before the assignment
 */
export function findOvertaken(tasks: Tasks, started: Task, knownTick: number): Task | undefined {
  if (started.externalId === undefined || started.place.cause === "ranked while running")
    return undefined;
  const isKnown = ({ changed, place }: Task): boolean => {
    const tick = Math.max(changed.tick, place.tick);
    if (place.cause === undefined) return tick <= Math.max(knownTick, started.place.tick);
    return place.cause === "woken" && tick <= knownTick && place.index !== started.place.index;
  };
  return tasks.where(
    (other) =>
      other.status === "pending" &&
      isKnown(other) &&
      precedes(other, started) &&
      lineOf(other) === lineOf(started),
  )[0];
}
