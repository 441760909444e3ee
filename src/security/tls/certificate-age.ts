// Describes certificates that are expired, about to expire or not yet valid.
import type { X509Certificate } from "node:crypto";

const DAY_MS = 86_400_000;
const HOUR_MS = 3_600_000;
const MINUTE_MS = 60_000;
/** Warn when a third of the validity period remains, but no earlier than this before expiry. */
const WARN_MS = 30 * DAY_MS;
const WARN_SHARE = 1 / 3;

export interface Validity {
  /** Milliseconds since the epoch. */
  readonly fromMs: number;
  readonly toMs: number;
}

export function validityOf(certificate: Pick<X509Certificate, "validFrom" | "validTo">): Validity {
  return { fromMs: Date.parse(certificate.validFrom), toMs: Date.parse(certificate.validTo) };
}

/**
 * Returns a warning if a certificate is invalid now or expires soon, otherwise undefined.
 * @param subject such as "the certificate of n1"
 */
export function validityWarning(
  subject: string,
  { fromMs, toMs }: Validity,
  nowMs: number,
): string | undefined {
  if (nowMs < fromMs) {
    return `${subject} is not valid before ${formatDate(fromMs)}, ${formatDuration(fromMs - nowMs)} from now: check the system clock`;
  }
  const remainingMs = toMs - nowMs;
  if (remainingMs <= 0) {
    return `${subject} expired on ${formatDate(toMs)}, ${formatDuration(-remainingMs)} ago: renew it`;
  }
  if (remainingMs > Math.min(WARN_MS, (toMs - fromMs) * WARN_SHARE)) return undefined;
  return `${subject} expires in ${formatDuration(remainingMs)}, on ${formatDate(toMs)}: renew it`;
}

/** Formats a duration, such as "12 days", "5 hours" or "1 minute". */
export function formatDuration(ms: number): string {
  for (const [unitMs, unit] of [
    [DAY_MS, "day"],
    [HOUR_MS, "hour"],
  ] as const) {
    const count = Math.round(ms / unitMs);
    if (count > 1) return `${count} ${unit}s`;
  }
  const minutes = Math.max(1, Math.round(ms / MINUTE_MS));
  return minutes === 1 ? "1 minute" : `${minutes} minutes`;
}

function formatDate(ms: number): string {
  return new Date(ms).toISOString().replace(/:\d\d\.\d{3}Z$/, "Z");
}
