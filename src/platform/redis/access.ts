// Whether the user of a connection may call all that taskmesh calls: a script that is kept from a command
// in its middle leaves its work half done.
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import type { Redis } from "ioredis";
import { errorCode, isErrorReply } from "./error-reply.js";

const source = readFileSync(new URL("./scripts/access.lua", import.meta.url), "utf8");
const digest = createHash("sha1").update(source).digest("hex");

/** Commands that are named; the others are counted. */
const MAX_NAMED = 5;

/** What somebody has to do about it. */
export const ACCESS_REMEDY = "grant that user all commands on the mesh's keys and channels";

/** How Dragonfly and Alibaba Cloud's proxy reject a key that a script did not receive in KEYS. */
const UNDECLARED_KEY = /accessing undeclared key|should be passed using the KEYS array/;
const UNDECLARED_KEY_REMEDY =
  "let scripts access keys that they do not declare (start Dragonfly with " +
  "--default_lua_flags=allow-undeclared-keys), or use Redis or Valkey";

export interface Denial {
  readonly reason: string;
  readonly remedy: string;
}

/** The reason and the remedy in one line. */
export function describeDenial(denial: Denial | undefined): string | undefined {
  return denial && `${denial.reason}; ${denial.remedy}`;
}

/**
 * Tries every command, and scripts both by source and by digest.
 *
 * @param prefix of the keys that the mesh uses
 * @returns undefined if everything is allowed
 * @throws what the connection throws, and error replies of other reasons, such as BUSY
 */
export async function deniedAccess(redis: Redis, prefix: string): Promise<Denial | undefined> {
  try {
    const denied = (await redis.eval(source, 1, prefix)) as string[];
    const undeclared = denied.find((why) => UNDECLARED_KEY.test(why));
    if (undeclared !== undefined) return { reason: undeclared, remedy: UNDECLARED_KEY_REMEDY };
    if (denied.length > 0) return { reason: inWords(denied), remedy: ACCESS_REMEDY };
    await redis.evalsha(digest, 1, prefix);
    return undefined;
  } catch (error) {
    return denialOf(error);
  }
}

/** Whether the user may listen to a channel; the connection then does, and is good for nothing else. */
export async function deniedChannel(redis: Redis, channel: string): Promise<Denial | undefined> {
  try {
    await redis.subscribe(channel);
    return undefined;
  } catch (error) {
    return denialOf(error);
  }
}

/** A command may be taken from the user, or from the server altogether. */
function denialOf(error: unknown): Denial {
  if (isErrorReply(error)) {
    const reason = error.message;
    if (UNDECLARED_KEY.test(reason)) return { reason, remedy: UNDECLARED_KEY_REMEDY };
    if (errorCode(error) === "NOPERM" || /unknown command/i.test(reason)) {
      return { reason, remedy: ACCESS_REMEDY };
    }
  }
  throw error;
}

/** @param denied command, why, command, why, … */
function inWords(denied: readonly string[]): string {
  const commands = denied.filter((_, at) => at % 2 === 0);
  const more = commands.length > MAX_NAMED ? ` and ${commands.length - MAX_NAMED} more` : "";
  return `NOPERM its user may not call ${commands.slice(0, MAX_NAMED).join(", ")}${more}`;
}
