// Deletes single keys from the Redis that the leader uses.
import { KEY_KINDS } from "../../../src/queue/redis/key-kinds.js";
import type { Prng } from "../raft/prng.js";
import { KEYS } from "./lockstep-redis.js";
import type { Task } from "./model/tasks.js";
import type { World } from "./world.js";

/** A name through its first colon identifies the role of a key. */
const stemOfName = (name: string): string => name.replace(/:.*/s, ":");
export const stemOf = (key: string): string => stemOfName(key.slice(KEYS.prefix.length));

const STATE_STEMS = new Set(
  Object.values(KEY_KINDS).flatMap(({ name, guard }) =>
    guard === undefined ? [] : stemOfName(name),
  ),
);
/** These describe the state instead of holding it. */
const BOOKKEEPING = [KEY_KINDS.applied, KEY_KINDS.ledger, KEY_KINDS.backlogApplied].map(
  ({ name }) => KEYS.prefix + name,
);

/** Whether the log determines the key. */
export const holdsState = (key: string): boolean =>
  key.startsWith(KEYS.prefix) && STATE_STEMS.has(stemOf(key));

/**
 * Call it with time frozen. Every kind of key is equally likely, however many keys it has.
 * @param task a task whose own keys are preferred
 */
export async function loseKey(world: World, random: Prng, task?: Task): Promise<void> {
  const { primary } = world.databases;
  const keys = (await primary.keys("*"))
    .filter((key) => holdsState(key) || BOOKKEEPING.includes(key))
    .sort();
  const parts =
    task && random.chance(0.7) ? [task.id, task.status, task.definition.uniqueKey || task.id] : [];
  const own = keys.filter((key) => parts.some((part) => key.includes(part)));
  const candidates = own.length > 0 ? own : keys;
  const stem = random.pick([...new Set(candidates.map(stemOf))]);
  const key = random.pick(candidates.filter((one) => stemOf(one) === stem));
  if (key === undefined) return;
  world.note(`fault: the key ${JSON.stringify(key)} is lost`);
  world.coverage.count("lost key");
  world.hasLostKey = true;
  world.disturb(0);
  await primary.del(key);
}
