// The leader of the floor. It batches requests into entries, replicates them to a majority and assigns tasks to
// free slots. It writes each task to Redis once, when the task has finished. Arguments: FOLDER WORKERS SLOTS
// REDIS-PORT.
import path from "node:path";
import { Redis } from "ioredis";
import { encodeEntry, decodeEntry, ID_LENGTH, decodeLocation, records, resultOf } from "./entry.js";
import { type Link, listen, encodeUint32s, send, serve } from "./link.js";
import { SyncedLog, Worker } from "./member.js";

/** While this many entries are in flight, new requests join the next entry. */
const MAX_ENTRIES_IN_FLIGHT = 2;
/** Marks a call whose response is sent when its task finishes, instead of when it is submitted. */
const AWAITED = 1;

const [folder = "", ...numericArgs] = process.argv.slice(2);
const [workers = 0, slots = 0, redisPort = 0] = numericArgs.map(Number);

interface Submission {
  readonly callId: Buffer;
  readonly isAwaited: boolean;
  readonly tasks: Buffer;
}

interface InFlightEntry {
  readonly bytes: Buffer;
  readonly submissions: readonly Submission[];
}

const redis = new Redis(redisPort);
const log = new SyncedLog(path.join(folder, "leader"));
const localWorker = new Worker(0, (pendingResults) => handleResults(0, pendingResults));
const followers: Link[] = [];
let gateway: Link | undefined;

let submissions: Submission[] = [];
let ended: Buffer[] = [];
let pending: Buffer[] = [];
const freeSlots = Array.from({ length: workers }, () => slots);
let isPaused = false;

/** The last entry that each member has stored. */
const storedIndexes = Array.from({ length: workers }, () => 0);
const inFlight = new Map<number, InFlightEntry>();
let lastIndex = 0;
let committed = 0;

/** Calls that wait for a task to finish, by the task's location. */
const awaitingCalls = new Map<string, Buffer>();
let unwritten: Buffer[] = [];
let isWriting = false;
let unfinished = 0;

function handleResults(worker: number, results: Buffer): void {
  ended.push(results);
  freeSlots[worker] = (freeSlots[worker] ?? 0) + [...records(results)].length;
  schedulePropose();
}

let isScheduled = false;
function schedulePropose(): void {
  if (isScheduled) return;
  isScheduled = true;
  setImmediate(() => {
    isScheduled = false;
    propose();
  });
}

function propose(): void {
  if (inFlight.size >= MAX_ENTRIES_IN_FLIGHT) return;
  const batch = { submissions, ended };
  [submissions, ended] = [[], []];
  const submitted = Buffer.concat(batch.submissions.map(({ tasks }) => tasks));
  for (const { offset } of records(submitted)) pending.push(encodeUint32s(lastIndex + 1, offset));
  const assigned = assign();
  if (submitted.length + assigned.length + batch.ended.length === 0) return;
  lastIndex += 1;
  const index = lastIndex;
  const bytes = encodeEntry([submitted], assigned, batch.ended);
  inFlight.set(index, { bytes, submissions: batch.submissions });
  for (const follower of followers) send(follower, "entry", encodeUint32s(committed, index), bytes);
  log.append(bytes, () => recordStored(0, index));
}

function assign(): Buffer[] {
  const assigned: Buffer[] = [];
  for (const location of isPaused ? [] : pending) {
    const maxFree = Math.max(...freeSlots);
    if (maxFree === 0) break;
    const worker = freeSlots.indexOf(maxFree);
    freeSlots[worker] = maxFree - 1;
    assigned.push(encodeUint32s(worker), location);
  }
  pending = pending.slice(assigned.length / 2);
  return assigned;
}

function recordStored(member: number, index: number): void {
  storedIndexes[member] = index;
  const sortedIndexes = storedIndexes.toSorted((a, b) => a - b);
  const quorumIndex = sortedIndexes[Math.floor((workers - 1) / 2)] ?? 0;
  if (quorumIndex <= committed) return;
  for (const follower of followers) send(follower, "entry", encodeUint32s(quorumIndex, 0));
  while (committed < quorumIndex) {
    committed += 1;
    apply(committed);
  }
  flushToRedis();
  schedulePropose();
}

function apply(index: number): void {
  const { bytes, submissions: entrySubmissions } = inFlight.get(index) ?? {
    bytes: encodeUint32s(0, 0),
    submissions: [],
  };
  inFlight.delete(index);
  let offset = 0;
  for (const { callId, isAwaited, tasks } of entrySubmissions) {
    if (isAwaited) awaitingCalls.set(encodeUint32s(index, offset).toString("hex"), callId);
    else if (gateway !== undefined) send(gateway, "answer", callId);
    offset += tasks.length;
  }
  const entry = decodeEntry(bytes);
  localWorker.apply(index, entry);
  for (const { content } of records(entry.ended)) unwritten.push(content);
}

/** Only one Redis call is in flight. Tasks that finish meanwhile join the next one. */
function flushToRedis(): void {
  if (isWriting || unwritten.length === 0) return;
  isWriting = true;
  const written = unwritten;
  unwritten = [];
  const tasks: Buffer[] = [];
  const args: (Buffer | number)[] = [];
  for (const content of written) {
    const task = localWorker.task(decodeLocation(content));
    const id = task.subarray(0, ID_LENGTH);
    tasks.push(id, Buffer.concat([task, resultOf(content)]));
    args.push(committed, id);
  }
  void redis
    .multi()
    .mset(...tasks)
    .zadd("ended", ...args)
    .exec()
    .then(() => {
      isWriting = false;
      unfinished -= written.length;
      for (const content of awaitingCalls.size > 0 ? written : []) {
        const key = content.toString("hex", 0, 8);
        const callId = awaitingCalls.get(key);
        if (callId !== undefined && gateway !== undefined) send(gateway, "answer", callId);
        awaitingCalls.delete(key);
      }
      flushToRedis();
    });
}

const port = await serve((link) => {
  let member = 0;
  listen(link, {
    hello(body) {
      member = body.readUInt32LE(0);
      if (member === 0) gateway = link;
      else followers.push(link);
      // Members wait for this reply, because an unregistered member would miss the first entries.
      send(link, "hello");
    },
    stored: (body) => recordStored(member, body.readUInt32LE(0)),
    ended: (body) => handleResults(member, body),
    submit(body) {
      const tasks = body.subarray(8);
      unfinished += [...records(tasks)].length;
      const isAwaited = body.readUInt32LE(4) === AWAITED;
      submissions.push({ callId: body.subarray(0, 4), isAwaited, tasks });
      schedulePropose();
    },
  });
});
process.on("message", (args: { readonly paused?: boolean }) => {
  isPaused = args.paused ?? isPaused;
  schedulePropose();
  process.send?.(unfinished);
});
process.on("disconnect", () => process.exit());
process.send?.(port);
