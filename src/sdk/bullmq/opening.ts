// What a process does once for each queue that it uses. One read shows whether an import is waiting for the new release
// to open the queue, and which application the queue belongs to. That read also reports the mesh's time. A queue
// that has no owner yet may hold data in an old format, which is converted before the owner is recorded.
import { isOverloaded } from "../../rpc/calls/writer-scope.js";
import { startTimer } from "../../worker/attempts/real-time.js";
import { hasRevision, write, writeJson } from "./changes.js";
import type { MeshQueue, Stored } from "./mesh-queue.js";
import { convertVariables } from "./old-format.js";
import { checkOwner, recordOwner } from "./owner.js";
import { IMPORT_PREFIX } from "./standby.js";
import { listUnlisted } from "./unlisted-tasks.js";

/** Exists once `import bullmq --follow` has seen the queue. Its value is whether the queue has been opened. */
export const OPENED_KEY = `${IMPORT_PREFIX}opened`;
/** Exists from the opening until the backlog has moved. It expires, because the import may have been killed. */
export const MOVING_KEY = `${IMPORT_PREFIX}moving`;
const MAX_MOVE_WAIT_MS = 10_000;
const MOVE_POLL_MS = 100;

/** By the Redis of the `connection` option. */
const OPENINGS = new WeakMap<MeshQueue, Map<string, Opening>>();

export function openingOf(queue: MeshQueue, redis: string): Opening {
  const openings = OPENINGS.get(queue) ?? new Map<string, Opening>();
  const opening = openings.get(redis) ?? new Opening(queue, redis);
  OPENINGS.set(queue, openings.set(redis, opening));
  return opening;
}

/** Makes the next call open the queue again, since it may have lost its owner. */
export function forgetOpenings(queue: MeshQueue): void {
  OPENINGS.delete(queue);
}

export function readOpened(queue: MeshQueue): Promise<Stored<boolean> | undefined> {
  return queue.read<boolean>(queue.variable(OPENED_KEY));
}

/** Lets the import move the queue, unless another process has done so since `stored` was read. */
export async function markOpened(
  queue: MeshQueue,
  stored: Stored<boolean> | undefined,
): Promise<void> {
  const [opened, moving] = [queue.variable(OPENED_KEY), queue.variable(MOVING_KEY)];
  const changes = [
    writeJson(opened, true),
    write(moving, { $case: "text", value: "true" }, { ttlMs: MAX_MOVE_WAIT_MS }),
  ];
  await queue.transact(changes, { conditions: [hasRevision(opened, stored?.revision)] });
}

/** Lists every job of the queue, and converts what it has stored in an old format. */
export async function convertQueue(queue: MeshQueue): Promise<void> {
  await Promise.all([listUnlisted(queue), convertVariables(queue)]);
}

function ignoreOverload(error: unknown): void {
  if (!isOverloaded(error)) throw error;
}

/** Returns undefined once it has succeeded. After a failure, the next call tries again. */
type Step = () => Promise<void> | undefined;

function once(work: () => Promise<void>): Step {
  let [running, isDone] = [undefined as ReturnType<Step>, false];
  const run = (): Promise<void> =>
    work()
      .then(() => void (isDone = true))
      .finally(() => (running = undefined));
  return () => (isDone ? undefined : (running ??= run()));
}

export class Opening {
  readonly #queue: MeshQueue;
  readonly #redis: string;
  #isRecorded = false;

  constructor(queue: MeshQueue, redis: string) {
    this.#queue = queue;
    this.#redis = redis;
  }

  /** Resolves once the queue may be used. Undefined if it already may. */
  open(purpose: "read" | "write"): Promise<void> | undefined {
    const arrival = this.#awaitBacklog();
    if (purpose === "read") return arrival;
    return arrival?.then(() => this.claim()) ?? this.claim();
  }

  /** Resolves once the queue belongs to this application. A full Redis must not stop the calls that free it. */
  claim(): Promise<void> | undefined {
    if (this.#isRecorded) return undefined;
    return this.#record()?.catch(ignoreOverload);
  }

  /** Rejects what was just read if another application has taken the queue, which it does before its first write. */
  confirm(): Promise<void> | undefined {
    return this.#isRecorded || this.#queue.namespace !== "" ? undefined : this.#check();
  }

  async #check(): Promise<void> {
    this.#isRecorded ||= await checkOwner(this.#queue, "application", this.#redis);
  }

  readonly #record = once(async () => {
    await this.#check();
    if (this.#isRecorded) return;
    await this.#convert();
    await recordOwner(this.#queue, "application", this.#redis);
    this.#isRecorded = true;
  });

  readonly #convert = once(() => convertQueue(this.#queue));

  readonly #awaitBacklog = once(async () => {
    const queue = this.#queue;
    const isMoving = async (): Promise<boolean> =>
      (await queue.readText(queue.variable(MOVING_KEY))) !== undefined;
    const [opened, wasMoving] = await Promise.all([readOpened(queue), isMoving(), this.#check()]);
    if (!this.#isRecorded) await this.#convert()?.catch(ignoreOverload);
    const isAwaited = opened?.value === false;
    if (isAwaited) await markOpened(queue, opened);
    // A call such as `remove` must find the jobs that are still in Redis.
    if (isAwaited || wasMoving)
      while (await isMoving())
        await new Promise<void>((resolve) => startTimer(MOVE_POLL_MS, resolve));
  });
}
