// Suggests the intended name for a typo.
import leven from "leven";

/** Returns the candidate nearest to `name` by edit distance, if it is close enough to be a typo. */
export function nearest(name: string, candidates: Iterable<string>): string | undefined {
  // With two edits, a short name would match almost anything.
  const maxDistance = name.length < 4 ? 1 : Math.max(2, Math.floor(name.length / 3));
  let best: { candidate: string; distance: number } | undefined;
  for (const candidate of candidates) {
    const distance = leven(name.toLowerCase(), candidate.toLowerCase());
    if (distance <= maxDistance && (best === undefined || distance < best.distance)) {
      best = { candidate, distance };
    }
  }
  return best?.candidate;
}

/** The error text that follows the name of an unknown option. */
export function unknownOptionRule(name: string, valid: readonly string[]): string {
  const intended =
    nearest(name, valid) ?? valid.find((one) => one.toLowerCase().includes(name.toLowerCase()));
  const suggestion = intended === undefined ? "" : ` did you mean ${intended}?`;
  return `is not a valid option;${suggestion} valid options: ${valid.join(", ")}`;
}

/** @throws TypeError */
export function rejectUnknownOptions(
  caller: string,
  options: object,
  valid: readonly string[],
): void {
  const name = Object.keys(options).find((one) => !valid.includes(one));
  if (name !== undefined)
    throw new TypeError(`${caller}: ${name} ${unknownOptionRule(name, valid)}`);
}
