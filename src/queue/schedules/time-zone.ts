// Looks up a time zone's UTC offset at a given time, and when that offset changes.
import { OldestFirstMap } from "../../platform/collections/oldest-first-map.js";

/** Formatters are cached, because creating one costs about a hundred times as much as using it. */
const MAX_CACHED_ZONES = 256;

/** A change of a zone's UTC offset. */
export interface ZoneChange {
  /** When the new offset takes effect, in milliseconds since the epoch. */
  readonly atMs: number;
  readonly offsetBeforeMs: number;
  readonly offsetAfterMs: number;
}

const cache = new OldestFirstMap<string, TimeZone>();

/** The zone with an IANA name. @throws RangeError if the name is unknown */
export function timeZone(name: string): TimeZone {
  const cached = cache.get(name);
  if (cached !== undefined) return cached;
  const zone = new TimeZone(name);
  cache.set(name, zone);
  if (cache.size > MAX_CACHED_ZONES) cache.takeOldest();
  return zone;
}

/** Whether `Intl` accepts the zone name directly. */
export function isNativeZone(name: string): boolean {
  try {
    Intl.DateTimeFormat("en-US", { timeZone: name });
    return true;
  } catch {
    return false;
  }
}

/** It uses `Intl`, because Temporal rejects names such as "BST" and "SystemV/EST5EDT" that stored schedules may have. */
export class TimeZone {
  readonly #format: Intl.DateTimeFormat;

  constructor(name: string) {
    this.#format = new Intl.DateTimeFormat("en-US", {
      timeZone: name,
      calendar: "gregory",
      hourCycle: "h23",
      ...{ era: "short", year: "numeric", month: "numeric", day: "numeric" },
      ...{ hour: "numeric", minute: "numeric", second: "numeric" },
    });
  }

  /** The offset from UTC at a given time. */
  offsetMs(atMs: number): number {
    const parts = new Map(this.#format.formatToParts(atMs).map(({ type, value }) => [type, value]));
    const part = (type: Intl.DateTimeFormatPartTypes): number => Number(parts.get(type));
    const truncatedMs = Math.floor(atMs / 1_000) * 1_000;
    const wallMs = Date.UTC(
      ...([part("year"), part("month") - 1, part("day")] as const),
      ...([part("hour"), part("minute"), part("second")] as const),
    );
    return wallMs - truncatedMs;
  }

  /** The change after `fromMs`, up to `toMs`. The interval must be short enough to contain at most one. */
  changeWithin(fromMs: number, toMs: number): ZoneChange | undefined {
    const offsetBeforeMs = this.offsetMs(fromMs);
    const offsetAfterMs = this.offsetMs(toMs);
    if (offsetBeforeMs === offsetAfterMs) return undefined;
    let [lowSeconds, highSeconds] = [Math.floor(fromMs / 1_000), Math.ceil(toMs / 1_000)];
    while (highSeconds - lowSeconds > 1) {
      const middle = Math.floor((lowSeconds + highSeconds) / 2);
      if (this.offsetMs(middle * 1_000) === offsetBeforeMs) lowSeconds = middle;
      else highSeconds = middle;
    }
    return { atMs: highSeconds * 1_000, offsetBeforeMs, offsetAfterMs };
  }
}
