// Keeps 30 days of statistics in Redis, outside the log. Each step of each resolution is a hash with a field per
// series. One more hash, the catalog, holds the size of every step and these fields:
//   revision     changes with every write, so that concurrent writers cannot overwrite each other
//   index        the last log entry that is counted, so that none is counted twice
//   untilMs      the end of the newest data
//   since:<step> the time before which a resolution has been deleted
import type { Redis } from "ioredis";
import { QueueError } from "../../contract/errors.js";
import { MAX_BREAKDOWN_POINTS, MAX_POINTS } from "../../contract/resources/statistics.js";
import type { GetStatisticsResponse, HistoryRange } from "../../gen/mesh/v1/statistics.js";
import { callRedis } from "../redis/errors.js";
import { RedisScript } from "../redis/script.js";
import { Frame, SERIES, seriesOf } from "./history-frame.js";
import type { TaskLabels } from "./tally-table.js";
import { STEP_MS } from "./task-series.js";

const MINUTE_MS = 60_000;
const HOUR_MS = 60 * MINUTE_MS;
const DAY_MS = 24 * HOUR_MS;
const COARSEST = { stepMs: 6 * HOUR_MS, keepMs: 30 * DAY_MS };
export const RESOLUTIONS = [
  { stepMs: STEP_MS, keepMs: 15 * MINUTE_MS },
  { stepMs: MINUTE_MS, keepMs: 3 * HOUR_MS },
  { stepMs: 10 * MINUTE_MS, keepMs: 2 * DAY_MS },
  { stepMs: HOUR_MS, keepMs: 7 * DAY_MS },
  COARSEST,
] as const;

const CATALOG = "history";
const DEFAULT_POINTS = 180;
/** Totals are summed from at least this many steps, so that widening the range adds little. */
const MIN_STORED_STEPS = 5;
/** Approximate memory that Redis needs for a hash field, apart from its name and value. */
const FIELD_OVERHEAD_BYTES = 80;
/** At the size limit, the coarsest steps age this much more slowly, so that detail is lost before whole days. */
const COARSEST_WEIGHT = 10;

const writeScript = new RedisScript("history-write.lua");

type Catalog = Map<string, number>;
type Fields = (readonly [name: string, value: Buffer | number])[];

/** The steps of a response, and the resolution that they are summed from. */
interface Layout {
  readonly fromMs: number;
  readonly toMs: number;
  readonly stepMs: number;
  readonly storedStepMs: number;
}

/** Every method throws RedisUnavailable if Redis is unavailable. */
export class HistoryStore {
  readonly #redis: Redis;
  readonly #prefix: string;
  readonly #maxBytes: () => number;
  /** Every dashboard polls the same breakdown, which is the costly kind of read. */
  #lastBreakdown: { readonly key: string; readonly response: GetStatisticsResponse } | undefined;

  constructor(redis: Redis, prefix: string, maxBytes: () => number) {
    this.#redis = redis;
    this.#prefix = prefix;
    this.#maxBytes = maxBytes;
  }

  /** The last log entry that the history counts. */
  async savedIndex(): Promise<number> {
    return Number(await callRedis(() => this.#redis.hget(this.#prefix + CATALOG, "index")));
  }

  /**
   * Atomically adds the frames whose entries are not counted yet, and enforces the age and size limits.
   * @returns false if another writer intervened, in which case nothing was written
   */
  async add(frames: readonly Frame[], nowMs: number): Promise<boolean> {
    const before = await this.#readCatalog();
    const catalog = new Map(before);
    const steps = new Map<string, Frame[]>();
    for (const frame of frames) {
      if (frame.entries !== undefined && frame.entries.first <= (before.get("index") ?? 0))
        continue;
      raise(catalog, "index", frame.entries?.last ?? 0);
      raise(catalog, "untilMs", floorTo(frame.atMs, STEP_MS) + STEP_MS);
      for (const { stepMs, keepMs } of RESOLUTIONS) {
        const key = stepKey(stepMs, frame.atMs);
        if (frame.atMs + stepMs > nowMs - keepMs)
          steps.set(key, [...(steps.get(key) ?? []), frame]);
      }
    }
    const writes = new Map<string, Fields>();
    for (const [key, added] of steps) {
      const fields = await this.#merge(key, added, catalog);
      if (fields.length > 0) writes.set(key, fields);
    }
    const evicted = evict(catalog, nowMs, this.#maxBytes());
    for (const key of evicted) writes.delete(key);
    const revision = before.get("revision") ?? 0;
    catalog.set("revision", Math.max(revision + 1, nowMs));
    writes.set(
      CATALOG,
      [...catalog].filter(([name, value]) => before.get(name) !== value),
    );
    const args: (string | number | Buffer)[] = [
      revision,
      // Deletions come first, because a full Redis rejects a script that starts by adding data.
      ...evicted.flatMap((key) => [key, 0]),
    ];
    for (const [key, fields] of writes) {
      args.push(key, fields.length);
      for (const [name, value] of fields) args.push(name, value);
    }
    return (await callRedis(() => writeScript.run(this.#redis, this.#prefix, args))) === 1;
  }

  /** Deletes a queue's series. Its tasks stay in the totals, and its bytes in the catalog until they expire. */
  async eraseQueue(queue: string): Promise<void> {
    const revise = (): Promise<number> =>
      callRedis(() => this.#redis.hincrby(this.#prefix + CATALOG, "revision", 1));
    // The first revision rejects a write that is in flight, and the second invalidates cached reads.
    await revise();
    const steps = [...(await this.#readCatalog()).keys()].filter((key) => key.startsWith(CATALOG));
    const erase = (key: string): Promise<number> =>
      this.#redis.hdel(this.#prefix + key, SERIES.queue + queue);
    await callRedis(() => Promise.all(steps.map(erase)));
    await revise();
  }

  /** @throws QueueError if the range is invalid */
  async read(
    range: HistoryRange,
    { queue, type }: TaskLabels,
    nowMs: number,
  ): Promise<GetStatisticsResponse> {
    const catalog = await this.#readCatalog();
    const layout = layoutOf(range, catalog, nowMs);
    const named = [queue && SERIES.queue + queue, type && SERIES.type + type].filter(Boolean);
    if (!range.breakdown || named.length > 0) return this.#readSeries(layout, catalog, named);
    const key = JSON.stringify([layout, catalog.get("revision")]);
    if (this.#lastBreakdown?.key !== key)
      this.#lastBreakdown = { key, response: await this.#readSeries(layout, catalog) };
    return this.#lastBreakdown.response;
  }

  /** @param named the series to read besides that of all tasks; by default, every one */
  async #readSeries(
    { fromMs, toMs, stepMs, storedStepMs }: Layout,
    catalog: Catalog,
    named?: readonly string[],
  ): Promise<GetStatisticsResponse> {
    const length = Math.ceil((toMs - fromMs) / stepMs);
    const frames = Array.from({ length }, (_, at) => new Frame(fromMs + at * stepMs));
    const load = async (atMs: number): Promise<void> => {
      const key = stepKey(storedStepMs, atMs);
      if (!catalog.has(key)) return;
      const frame = frames[Math.floor((atMs - fromMs) / stepMs)];
      const stored = await (named
        ? this.#readFields(key, [SERIES.all, ...named])
        : this.#readHash(key));
      for (const [series, bytes] of stored) frame?.cell(series).addEncoded(bytes);
    };
    const loads: Promise<void>[] = [];
    for (let atMs = fromMs; atMs < toMs; atMs += storedStepMs) {
      // Whole steps are large. Reading one at a time keeps the event loop responsive.
      if (named === undefined) await load(atMs);
      else loads.push(load(atMs));
    }
    await Promise.all(loads);
    const names = named ?? [...new Set(frames.flatMap(({ cells }) => [...cells.keys()]))].sort();
    const select = (prefix: string) =>
      names.filter((name) => name.startsWith(prefix)).map((name) => seriesOf(name, frames));
    return {
      fromMs,
      stepMs,
      currentMs: (toMs - fromMs) % stepMs || undefined,
      all: seriesOf(SERIES.all, frames),
      queues: select(SERIES.queue),
      types: select(SERIES.type),
    };
  }

  /** Returns the fields of a stored step that the frames change, and updates its size in the catalog. */
  async #merge(key: string, added: readonly Frame[], catalog: Catalog): Promise<Fields> {
    const sum = new Frame(0);
    for (const { cells } of added) for (const [series, cell] of cells) sum.cell(series).add(cell);
    const stored = await this.#readFields(key, catalog.has(key) ? [...sum.cells.keys()] : []);
    const fields: Fields = [];
    for (const [series, cell] of sum.cells) {
      const previous = stored.get(series);
      if (previous !== undefined) cell.addEncoded(previous);
      const bytes = cell.encode();
      if (previous?.equals(bytes) === true) continue;
      fields.push([series, bytes]);
      const addedBytes = previous
        ? bytes.length - previous.length
        : bytes.length + Buffer.byteLength(series) + FIELD_OVERHEAD_BYTES;
      catalog.set(key, (catalog.get(key) ?? 0) + addedBytes);
    }
    return fields;
  }

  async #readCatalog(): Promise<Catalog> {
    // A scan is not atomic. With the revision from before it, a write based on a torn read is rejected.
    const revision = await callRedis(() => this.#redis.hget(this.#prefix + CATALOG, "revision"));
    const fields = [...(await this.#readHash(CATALOG))];
    const catalog = new Map(fields.map(([name, value]) => [name, Number(value.toString())]));
    return catalog.set("revision", Number(revision));
  }

  async #readFields(key: string, names: readonly string[]): Promise<Map<string, Buffer>> {
    if (names.length === 0) return new Map();
    const values = await callRedis(() => this.#redis.hmgetBuffer(this.#prefix + key, ...names));
    const fields = new Map<string, Buffer>();
    for (const [at, name] of names.entries()) if (values[at]) fields.set(name, values[at]);
    return fields;
  }

  async #readHash(key: string): Promise<Map<string, Buffer>> {
    const fields = new Map<string, Buffer>();
    let cursor = "0";
    do {
      const [next, page] = await callRedis(() =>
        this.#redis.hscanBuffer(this.#prefix + key, cursor, "COUNT", 1_000),
      );
      for (const [at, value] of page.entries())
        if (at % 2 === 1) fields.set(String(page[at - 1]), value);
      cursor = next.toString();
    } while (cursor !== "0");
    return fields;
  }
}

/** Chooses the coarsest resolution that reaches back far enough and still has the requested detail. */
function layoutOf(range: HistoryRange, catalog: Catalog, nowMs: number): Layout {
  const points = range.points || (range.breakdown ? 1 : DEFAULT_POINTS);
  if (points > (range.breakdown ? MAX_BREAKDOWN_POINTS : MAX_POINTS)) {
    const message = `points must be at most ${MAX_POINTS}, or ${MAX_BREAKDOWN_POINTS} with breakdown`;
    throw new QueueError("invalid_field", message, { field: "points" });
  }
  if (range.toMs !== 0 && range.toMs <= range.fromMs)
    throw new QueueError("invalid_field", "from must be earlier than to", { field: "from" });
  const startMs = Math.max(range.fromMs, nowMs - COARSEST.keepMs);
  const endMs = Math.min(range.toMs || nowMs, nowMs);
  // Rounded, so that the transit time of a request for "the last hour" does not change its steps.
  const spanMs = Math.max(1, Math.round((endMs - startMs) / STEP_MS)) * STEP_MS;
  const available = RESOLUTIONS.filter(
    ({ stepMs, keepMs }) =>
      startMs >= Math.max(nowMs - keepMs - stepMs, catalog.get(`since:${stepMs}`) ?? 0),
  );
  const detailMs = spanMs / Math.max(points, MIN_STORED_STEPS);
  const storedStepMs = (
    available.findLast(({ stepMs }) => stepMs <= detailMs) ??
    available[0] ??
    COARSEST
  ).stepMs;
  const unitMs = points === 1 ? storedStepMs : ceilTo(spanMs / points, storedStepMs);
  const fromMs = floorTo(startMs, unitMs);
  const untilMs = Math.min(
    ceilTo(endMs, unitMs),
    catalog.get("untilMs") ?? floorTo(nowMs, STEP_MS),
  );
  const toMs = endMs > startMs ? Math.max(fromMs, untilMs) : fromMs;
  return { fromMs, toMs, storedStepMs, stepMs: points === 1 ? toMs - fromMs || unitMs : unitMs };
}

/** Removes the steps beyond the age and size limits from the catalog, and returns their keys. */
function evict(catalog: Catalog, nowMs: number, maxBytes: number): string[] {
  const steps = RESOLUTIONS.flatMap(({ stepMs, keepMs }) => {
    const prefix = `${CATALOG}:${stepMs}:`;
    const weight = stepMs === COARSEST.stepMs ? COARSEST_WEIGHT : 1;
    return [...catalog]
      .filter(([key]) => key.startsWith(prefix))
      .map(([key, bytes]) => {
        const endMs = Number(key.slice(prefix.length)) + stepMs;
        const age = endMs <= nowMs - keepMs ? Infinity : (nowMs - endMs) / stepMs / weight;
        return { key, bytes, stepMs, endMs, age };
      });
  });
  const evicted: string[] = [];
  let totalBytes = 0;
  for (const { key, bytes, stepMs, endMs, age } of steps.sort((a, b) => a.age - b.age)) {
    totalBytes += bytes;
    if (totalBytes <= maxBytes && age < Infinity) continue;
    evicted.push(key);
    catalog.delete(key);
    raise(catalog, `since:${stepMs}`, endMs);
  }
  return evicted;
}

function raise(catalog: Catalog, name: string, value: number): void {
  catalog.set(name, Math.max(catalog.get(name) ?? 0, value));
}

function stepKey(stepMs: number, atMs: number): string {
  return `${CATALOG}:${stepMs}:${floorTo(atMs, stepMs)}`;
}

function floorTo(value: number, unit: number): number {
  return Math.floor(value / unit) * unit;
}

function ceilTo(value: number, unit: number): number {
  return Math.ceil(value / unit) * unit;
}
