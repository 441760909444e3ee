// While this node leads, copies the settings (schedules, queues, drained nodes) to Redis. The copy is only for
// recovery when all disks are lost but Redis is not.
import type { Settings } from "../../queue/redis/apply/background-writes.js";

/**
 * Minimum interval between writes, so that a schedule that fires every second does not rewrite everything each
 * time.
 */
const MIN_INTERVAL_MS = 1_000;
/** The interval grows with the size of the settings. */
const BYTES_PER_SECOND = 64 * 1024;

export interface SettingsMirrorParts {
  readonly settings: () => Settings;
  readonly isLeader: () => boolean;
  readonly store: (settings: Settings) => void;
}

export class SettingsMirror {
  readonly #parts: SettingsMirrorParts;
  #timer: NodeJS.Timeout | undefined;
  #intervalMs = MIN_INTERVAL_MS;

  constructor(parts: SettingsMirrorParts) {
    this.#parts = parts;
  }

  /** Call when a setting has changed, or when the copy in Redis is unknown: after an election or a restore. */
  scheduleWrite(): void {
    if (this.#timer !== undefined || !this.#parts.isLeader()) return;
    this.#timer = setTimeout(() => this.#write(), this.#intervalMs).unref();
  }

  #write(): void {
    this.#timer = undefined;
    if (!this.#parts.isLeader()) return;
    const settings = this.#parts.settings();
    this.#intervalMs = MIN_INTERVAL_MS + (settings.tables.length / BYTES_PER_SECOND) * 1_000;
    this.#parts.store(settings);
  }
}
