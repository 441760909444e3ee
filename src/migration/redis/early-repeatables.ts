// Before 5.10, BullMQ stored a repeatable job only as a plain key: name:jobId:endDate:tz:rule. Later releases of 5
// keep such a key if it exists. Each recognizes the next job only by its own kind of ID, and would add a second one.
import { createHash } from "node:crypto";
import { tryParse } from "../../contract/jobs.js";
import { plainKeyOf } from "../../sdk/bullmq/version5/repeat.js";
import { objectOf } from "../../tooling/gateway-client.js";
import { hasFinished, type JobRecord } from "../model/records.js";

const md5 = (text: string): string => createHash("md5").update(text).digest("hex");

export function isEarlyKey(
  key: string,
  name: string,
  { tz, pattern, every }: Readonly<Record<string, unknown>>,
): boolean {
  return (
    key.startsWith(`${name}:`) &&
    key.endsWith(`:${[tz, pattern ?? every].join(":")}`) &&
    key.split(":").length >= 5
  );
}

/**
 * Gives a scheduler's unfinished job the key and the ID that BullMQ 5 expects.
 * @param isEarlyRelease whether the reader is older than 5.10
 */
export function withEarlyId(record: JobRecord, isEarlyRelease: boolean): JobRecord {
  const { id, name, data, opts, repeatJobKey: schedulerId = "" } = record.job;
  if (hasFinished(record) || !id.startsWith(`repeat:${schedulerId}:`)) return record;
  const repeat = objectOf(objectOf(opts)["repeat"]);
  const hasEarlyKey = isEarlyKey(schedulerId, name, repeat);
  if (!hasEarlyKey && !isEarlyRelease) return record;

  const key = hasEarlyKey ? schedulerId : plainKeyOf(name, repeat);
  const ownId = isEarlyRelease ? repeat["jobId"] : objectOf(tryParse(data))["id"];
  const customKey = isEarlyRelease ? (repeat["key"] as string | undefined) : undefined;
  const checksum = customKey ?? md5(`${name}${(ownId as string | undefined) || ""}${md5(key)}`);
  // Without prevMillis, a worker takes the job's ID for the jobId option, and derives another key.
  const prevMillis = Number(id.slice(id.lastIndexOf(":") + 1));
  const jobId = `repeat:${checksum}:${prevMillis}`;
  const job = { ...record.job, id: jobId, repeatJobKey: key, opts: { ...opts, jobId, prevMillis } };
  return { ...record, job };
}
