// Repeats some of the run's script calls on a copy of Redis that has lost a key which the call uses. The call must report
// the damage or return the same reply, and must not hide the loss from the next scrub. This needs no rebuild, so it
// tries many more losses than the fault `loseKey` can.
import type { Redis } from "ioredis";
import { RedisDamaged, toRedisError } from "../../../src/queue/redis/errors.js";
import { RedisScrubber } from "../../../src/queue/redis/scrubber.js";
import type { Prng } from "../raft/prng.js";
import type { Coverage } from "./coverage.js";
import { copyDatabase, type Databases, KEYS } from "./lockstep-redis.js";
import { holdsState, stemOf } from "./lost-keys.js";
import { contentOf } from "./rebuild-checker.js";
import { check, checkEqual } from "./violation.js";

/** A script's first calls in a run are the most likely to be repeated. */
const chanceOf = (calls: number): number => Math.max(0.05, 1 / (calls + 1));
const LOSSES_PER_CALL = 2;
/** These inspect, repair or copy Redis. The rebuild check covers them. */
const UNGUARDED = /^ledger\.guards_reads = /m;

/** Returns the script's reply, and then "<command> <key>" for each existing key that it used. */
const recording = (source: string): string => `
local real, used, seen = redis, { false }, {}
local function call(command, ...)
  for _, key in ipairs({ ... }) do
    if string.sub(key, 1, #KEYS[1]) ~= KEYS[1] then break end
    if not seen[command .. key] and real.call("EXISTS", key) == 1 then used[#used + 1] = command .. " " .. key end
    seen[command .. key] = true
  end
  return real.call(command, ...)
end
local redis = setmetatable({ call = call }, { __index = real })
used[1] = (function() ${source} end)() or false
return used`;

const recorders = new Map<string, string | undefined>();

export class LossChecker {
  readonly #calls = new Map<string, number>();
  /** By command and kind of key. */
  readonly #losses = new Map<string, number>();

  constructor(
    readonly databases: Databases,
    readonly random: Prng,
    readonly coverage: Coverage,
  ) {}

  /** Call it before an intact server runs the script. */
  async check(server: Redis, source: string, args: string[]): Promise<void> {
    if (!recorders.has(source))
      recorders.set(source, UNGUARDED.test(source) ? undefined : recording(source));
    const [recorder, calls = 0] = [recorders.get(source), this.#calls.get(source)];
    this.#calls.set(source, calls + 1);
    if (recorder === undefined || !this.random.chance(chanceOf(calls + 1))) return;
    if (!(parseInt((await server.get(KEYS.applied)) ?? "") > 0)) return;
    const { intact, damaged } = this.databases;
    await copyDatabase(server, intact);
    const [reply, ...used] = (await intact.callBuffer("EVAL", [recorder, ...args])) as unknown[];
    if (reply instanceof Error) return;
    for (const key of this.#chooseKeys(used.map(String))) {
      await copyDatabase(server, damaged);
      if ((await damaged.del(key)) === 1) await this.#checkLoss(key, source, args, reply);
    }
  }

  /** Prefers the uses that the run has tried least. */
  #chooseKeys(used: string[]): string[] {
    const uses = this.random.shuffled(used.sort()).flatMap((use) => {
      const [command = "", key = ""] = use.split(/ (.*)/s);
      return holdsState(key) ? { key, kind: `${command} ${stemOf(key)}` } : [];
    });
    const triesOf = ({ kind }: { kind: string }): number => this.#losses.get(kind) ?? 0;
    const chosen = uses.sort((a, b) => triesOf(a) - triesOf(b)).slice(0, LOSSES_PER_CALL);
    for (const use of chosen) this.#losses.set(use.kind, triesOf(use) + 1);
    return chosen.map(({ key }) => key);
  }

  async #checkLoss(key: string, source: string, args: string[], expected: unknown): Promise<void> {
    const { intact, damaged } = this.databases;
    const subject = `"${source.slice(3, 50)}…" without the key ${JSON.stringify(key)}`;
    this.coverage.count(`call without ${stemOf(key)}`);
    const reply = await damaged.callBuffer("EVAL", [source, ...args]).catch(toRedisError);
    if (reply instanceof RedisDamaged) {
      const position = (await damaged.get(KEYS.applied)) ?? "";
      check(position.startsWith("-"), "loss", `${subject} fails, but starts no rebuild`);
      return;
    }
    checkEqual(reply, expected, "loss", `the reply of ${subject}`);
    if ((await new RedisScrubber({ redis: damaged, keys: KEYS }).findDamage()).length > 0) return;
    const [found, whole] = [await contentOf(damaged), await contentOf(intact)];
    const wrong = [...whole.keys(), ...found.keys()].find(
      (one) => found.get(one) !== whole.get(one),
    );
    check(wrong === undefined, "loss", `after ${subject}, no scrub finds that ${wrong} is wrong`);
  }
}
