// Applies each entry once to a Redis without faults, and reads what it changed in the same round trip.
import type { Redis } from "ioredis";
import { RedisApplier } from "../../../src/queue/redis/apply/applier.js";
import type { ApplyOutcome } from "../../../src/queue/redis/apply/apply-outcome.js";
import { pairsOf } from "../../../src/queue/redis/keyspace.js";
import { assembleScript } from "../../../src/queue/redis/script.js";
import type { CommittedEntry } from "../../../src/queue/state/committed-entry.js";
import { KEYS } from "./lockstep-redis.js";

/** Returns the reply of apply.lua, and then each task, step list and variable that it may have written. */
const APPLY_AND_READ = String.raw`
local real, named = redis, {}
local function recording(send)
  return function(command, ...)
    if command ~= "GET" and string.sub(command, 1, 1) ~= "Z" then
      for _, argument in ipairs({ ... }) do named[argument] = true end
    end
    return send(command, ...)
  end
end
local redis = setmetatable({ call = recording(real.call), pcall = recording(real.pcall) }, { __index = real })
local reply = { (function() ${assembleScript("apply.lua")} end)() }
if type(reply[1]) == "table" then return reply[1] end
for key in pairs(named) do
  local kind = string.sub(key, 1, #KEYS[1]) == KEYS[1] and string.match(key, "^%a+:\5?", #KEYS[1] + 1)
  if kind == "steps:" then
    local records = {}
    repeat
      local record = real.call("HGET", key, #records + 1)
      records[#records + 1] = record or nil
    until not record
    reply[#reply + 1], reply[#reply + 2] = key, table.concat(records)
  elseif kind == "task:" or kind == "data:" or kind == "result:" or kind == "idempotent:\5" then
    reply[#reply + 1], reply[#reply + 2] = key, real.call("GET", key) or ""
  end
end
return reply`;

export interface AppliedEntry {
  readonly outcome: ApplyOutcome | undefined;
  /** The value of a deleted key is empty. */
  readonly changes: readonly (readonly [key: Buffer, value: Buffer])[];
}

export async function applyWithoutFaults(
  redis: Redis,
  entry: CommittedEntry,
): Promise<AppliedEntry> {
  let changes: AppliedEntry["changes"] = [];
  const callBuffer = async (_command: string, [, ...args]: string[]): Promise<unknown> => {
    const [reply, ...values] = (await redis.callBuffer("EVAL", [
      APPLY_AND_READ,
      ...args,
    ])) as Buffer[];
    changes = pairsOf(values);
    return reply;
  };
  const applier = new RedisApplier({ redis: { callBuffer } as Redis, keys: KEYS });
  const [outcome] = await applier.apply([entry]);
  return { outcome, changes };
}
