// Limits by type or by queue. To the leader each is a worker of its own, with its own slots: so it gives a process no
// task that would have to wait there, and others can take it.
import { MAX_WORKER_SLOTS } from "../../contract/worker-protocol.js";

/** Each is a thread and a lease. */
const MAX_LANES = 16;
const DEFAULT_CONCURRENCY = 10;

/** Maximum number of concurrent tasks. */
export type Concurrency =
  | number
  | {
      /** Limits by type. Unlisted types share the `others` limit, which defaults to 10. */
      readonly types?: Readonly<Record<string, number>> | undefined;
      readonly others?: number | undefined;
      readonly queues?: undefined;
    }
  | {
      /** Limits by queue. The worker serves only these queues. */
      readonly queues: Readonly<Record<string, number>>;
      readonly types?: undefined;
      readonly others?: undefined;
    };

/** What shares slots. */
export interface Lane {
  readonly types: readonly string[];
  /** None: all. */
  readonly queues: readonly string[];
  readonly slots: number;
}

/**
 * @param types that have a handler
 * @throws TypeError that names the option at fault
 */
export function lanesOf(
  concurrency: Concurrency = DEFAULT_CONCURRENCY,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  if (typeof concurrency === "number") {
    return [{ types, queues, slots: checked("concurrency", concurrency) }];
  }
  const lanes =
    concurrency.queues === undefined
      ? byType(concurrency, types, queues)
      : byQueue(concurrency, types, queues);
  if (lanes.length > 0 && lanes.length <= MAX_LANES) return lanes;
  throw new TypeError(`concurrency must name 1 to ${MAX_LANES} types or queues`);
}

function byType(
  { types: limits = {}, others }: Extract<Concurrency, { readonly queues?: undefined }>,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  const lanes = Object.entries(limits).map(([type, slots]) => {
    const field = `concurrency.types.${type}`;
    if (!types.includes(type)) throw new TypeError(`${field} has no handler`);
    return { types: [type], queues, slots: checked(field, slots) };
  });
  const rest = types.filter((type) => !Object.hasOwn(limits, type));
  if (rest.length === 0) return lanes;
  const slots = checked("concurrency.others", others ?? DEFAULT_CONCURRENCY);
  return [...lanes, { types: rest, queues, slots }];
}

function byQueue(
  { queues: limits, ...more }: Extract<Concurrency, { readonly queues: object }>,
  types: readonly string[],
  queues: readonly string[],
): readonly Lane[] {
  if (queues.length > 0) throw new TypeError("queues cannot be combined with concurrency.queues");
  if (Object.keys(more).length > 0) {
    throw new TypeError(
      "concurrency can be set by type or by queue; use separate workers for both",
    );
  }
  return Object.entries(limits).map(([queue, slots]) => {
    return { types, queues: [queue], slots: checked(`concurrency.queues.${queue}`, slots) };
  });
}

function checked(field: string, slots: number): number {
  if (Number.isInteger(slots) && slots >= 1 && slots <= MAX_WORKER_SLOTS) return slots;
  throw new TypeError(`${field} must be a whole number from 1 to ${MAX_WORKER_SLOTS}`);
}
