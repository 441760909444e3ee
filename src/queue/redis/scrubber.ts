// Searches Redis for keys that are missing, incomplete or of the wrong type. If it finds one, Redis is marked so that
// the leader rebuilds it. See scrub.lua and ledger.lua.
import { pairsOf, type KeyspaceOptions } from "./keyspace.js";
import { RedisScript } from "./script.js";

/** Per step and scan. A step blocks Redis for a few milliseconds. */
const ITEMS_PER_STEP = 500;
const START = ["0", "0", "0"];

const scrubScript = new RedisScript("scrub.lua");

export interface ScrubStep {
  /** Describes each damaged key of this page. */
  readonly damage: readonly string[];
  /** Whether a pass has ended, because it covered everything or found damage. */
  readonly isPassOver: boolean;
}

/** Methods throw RedisUnavailable, also while Redis is being rebuilt, and RedisRefused. */
export class RedisScrubber {
  readonly #options: KeyspaceOptions;
  #cursors = START;
  /** Which scans have finished in this pass. */
  #finished: boolean[] = [];

  constructor(options: KeyspaceOptions) {
    this.#options = options;
  }

  /** Checks the next page. The scans of keys and indexes repeat while the scan of the tasks continues. */
  step(): Promise<ScrubStep> {
    return this.#scan(this.#cursors.map((cursor) => cursor || "0"));
  }

  /** Checks everything, up to the first page that has damage. @param afterStep throws to abort */
  async findDamage(afterStep?: () => unknown): Promise<readonly string[]> {
    for (;;) {
      const { damage, isPassOver } = await this.#scan(this.#cursors);
      if (damage.length === 0) await afterStep?.();
      if (isPassOver) return damage;
    }
  }

  async #scan([tasks = "0", ...others]: readonly string[]): Promise<ScrubStep> {
    const args = [ITEMS_PER_STEP, this.#finished[0] === true ? "" : tasks, ...others];
    const [cursors, findings] = await scrubScript.call<[Buffer[], Buffer[]]>(this.#options, args);
    const damage = pairsOf(findings.map(String)).map(
      ([key, problem]) => `the key ${key} ${problem}`,
    );
    const finished = cursors.map(
      (cursor, scan) => cursor.length === 0 || this.#finished[scan] === true,
    );
    const isPassOver = damage.length > 0 || finished.every(Boolean);
    this.#cursors = isPassOver ? START : cursors.map(String);
    this.#finished = isPassOver ? [] : finished;
    return { damage, isPassOver };
  }
}
