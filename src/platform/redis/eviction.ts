// Parses INFO to determine what Redis does when it reaches maxmemory.

/** Above this share of maxmemory, a burst of writes can trigger evictions at any moment. */
const NEARLY_FULL = 0.8;

/** Undefined unless the policy evicts tasks. */
export function evictionWarning(info: string): string | undefined {
  const policy = policyOf(info);
  if (policy === "noeviction" || evictsOnlyVolatileKeys(info)) return undefined;
  return `Redis has maxmemory-policy ${policy}: when full, it evicts tasks instead of rejecting writes; set maxmemory-policy to noeviction`;
}

export function evictsOnlyVolatileKeys(info: string): boolean {
  return policyOf(info).startsWith("volatile-");
}

export function evictsAnyKey(info: string): boolean {
  return policyOf(info).startsWith("allkeys-");
}

/** Whether a key with a TTL could be evicted soon. */
export function isEvictionNear(info: string): boolean {
  const maxBytes = infoNumber(info, "maxmemory");
  const isNearlyFull = maxBytes > 0 && infoNumber(info, "used_memory") >= NEARLY_FULL * maxBytes;
  return isNearlyFull && policyOf(info) !== "noeviction";
}

/** Returns 0 if INFO lacks the field. */
export function infoNumber(info: string, field: string): number {
  return Number(new RegExp(`^${field}:(\\d+)`, "m").exec(info)?.[1] ?? 0);
}

function policyOf(info: string): string {
  return /^maxmemory_policy:(\S+)/m.exec(info)?.[1] ?? "noeviction";
}
