// The leader of the floor. It batches requests into entries, replicates them to a majority and assigns tasks to
// free slots. It writes each task to Redis once, when the task has finished. Arguments: FOLDER WORKERS SLOTS
// REDIS-PORT.
import path from "node:path";
import { Redis } from "ioredis";
import { entryBytes, entryOf, ID_LENGTH, placeOf, records, resultOf } from "./entry.js";
import { type Link, listen, numbers, send, serve } from "./link.js";
import { SyncedLog, Worker } from "./member.js";

/** While this many entries are in flight, new requests join the next entry. */
const MAX_ENTRIES_UNDER_WAY = 2;
/** Marks a call whose response is sent when its task finishes, instead of when it is submitted. */
const AWAITED = 1;

const [folder = "", ...figures] = process.argv.slice(2);
const [workers = 0, slots = 0, redisPort = 0] = figures.map(Number);

interface Submission {
  readonly call: Buffer;
  readonly isAwaited: boolean;
  readonly tasks: Buffer;
}

interface UnderWay {
  readonly bytes: Buffer;
  readonly submissions: readonly Submission[];
}

const redis = new Redis(redisPort);
const log = new SyncedLog(path.join(folder, "leader"));
const ownWorker = new Worker(0, (ended) => end(0, ended));
const followers: Link[] = [];
let gateway: Link | undefined;

let submissions: Submission[] = [];
let ended: Buffer[] = [];
let pending: Buffer[] = [];
const free = Array.from({ length: workers }, () => slots);
let isPaused = false;

/** The last entry that each member has stored. */
const stored = Array.from({ length: workers }, () => 0);
const underWay = new Map<number, UnderWay>();
let last = 0;
let committed = 0;

/** Calls that wait for a task to finish, by the task's location. */
const awaited = new Map<string, Buffer>();
let unwritten: Buffer[] = [];
let isWriting = false;
let unfinished = 0;

function end(worker: number, results: Buffer): void {
  ended.push(results);
  free[worker] = (free[worker] ?? 0) + [...records(results)].length;
  soon();
}

let isDue = false;
function soon(): void {
  if (isDue) return;
  isDue = true;
  setImmediate(() => {
    isDue = false;
    propose();
  });
}

function propose(): void {
  if (underWay.size >= MAX_ENTRIES_UNDER_WAY) return;
  const taken = { submissions, ended };
  [submissions, ended] = [[], []];
  const submitted = Buffer.concat(taken.submissions.map(({ tasks }) => tasks));
  for (const { offset } of records(submitted)) pending.push(numbers(last + 1, offset));
  const assigned = assign();
  if (submitted.length + assigned.length + taken.ended.length === 0) return;
  last += 1;
  const index = last;
  const bytes = entryBytes([submitted], assigned, taken.ended);
  underWay.set(index, { bytes, submissions: taken.submissions });
  for (const one of followers) send(one, "entry", numbers(committed, index), bytes);
  log.append(bytes, () => store(0, index));
}

function assign(): Buffer[] {
  const assigned: Buffer[] = [];
  for (const place of isPaused ? [] : pending) {
    const most = Math.max(...free);
    if (most === 0) break;
    const worker = free.indexOf(most);
    free[worker] = most - 1;
    assigned.push(numbers(worker), place);
  }
  pending = pending.slice(assigned.length / 2);
  return assigned;
}

function store(member: number, index: number): void {
  stored[member] = index;
  const byAge = stored.toSorted((a, b) => a - b);
  const agreed = byAge[Math.floor((workers - 1) / 2)] ?? 0;
  if (agreed <= committed) return;
  for (const one of followers) send(one, "entry", numbers(agreed, 0));
  while (committed < agreed) {
    committed += 1;
    apply(committed);
  }
  write();
  soon();
}

function apply(index: number): void {
  const { bytes, submissions: own } = underWay.get(index) ?? {
    bytes: numbers(0, 0),
    submissions: [],
  };
  underWay.delete(index);
  let offset = 0;
  for (const { call, isAwaited, tasks } of own) {
    if (isAwaited) awaited.set(numbers(index, offset).toString("hex"), call);
    else if (gateway !== undefined) send(gateway, "answer", call);
    offset += tasks.length;
  }
  const entry = entryOf(bytes);
  ownWorker.apply(index, entry);
  for (const { content } of records(entry.ended)) unwritten.push(content);
}

/** Only one Redis call is in flight. Tasks that finish meanwhile join the next one. */
function write(): void {
  if (isWriting || unwritten.length === 0) return;
  isWriting = true;
  const written = unwritten;
  unwritten = [];
  const tasks: Buffer[] = [];
  const order: (Buffer | number)[] = [];
  for (const content of written) {
    const task = ownWorker.task(placeOf(content));
    const id = task.subarray(0, ID_LENGTH);
    tasks.push(id, Buffer.concat([task, resultOf(content)]));
    order.push(committed, id);
  }
  void redis
    .multi()
    .mset(...tasks)
    .zadd("ended", ...order)
    .exec()
    .then(() => {
      isWriting = false;
      unfinished -= written.length;
      for (const content of awaited.size > 0 ? written : []) {
        const key = content.toString("hex", 0, 8);
        const call = awaited.get(key);
        if (call !== undefined && gateway !== undefined) send(gateway, "answer", call);
        awaited.delete(key);
      }
      write();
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
    stored: (body) => store(member, body.readUInt32LE(0)),
    ended: (body) => end(member, body),
    submit(body) {
      const tasks = body.subarray(8);
      unfinished += [...records(tasks)].length;
      const isAwaited = body.readUInt32LE(4) === AWAITED;
      submissions.push({ call: body.subarray(0, 4), isAwaited, tasks });
      soon();
    },
  });
});
process.on("message", (order: { readonly paused?: boolean }) => {
  isPaused = order.paused ?? isPaused;
  soon();
  process.send?.(unfinished);
});
process.on("disconnect", () => process.exit());
process.send?.(port);
