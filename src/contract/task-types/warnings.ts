// Process warnings about steps and children.

/** Paths may contain IDs, so the number of distinct warnings needs a limit. */
const MAX_WARNINGS = 100;

const emitted = new Set<string>();

function warnOnce(code: string, message: string): void {
  const key = message.replace(/\[\d+\]/g, "[]");
  if (emitted.has(key) || emitted.size >= MAX_WARNINGS) return;
  emitted.add(key);
  process.emitWarning(message, { type: "TaskmeshWarning", code });
}

export function warnAboutChangedChild(childType: string): void {
  warnOnce(
    "TASKMESH_CHILD_CHANGED",
    `ctx.submit("${childType}") was ignored, because an earlier run submitted different data at the same position. ` +
      "Give each child a stable { key }, in new tasks only: a key makes it another child",
  );
}

export function warnAboutUnsafeReplay(message: string): void {
  warnOnce("TASKMESH_UNSAFE_REPLAY", `unsafe-replay: ${message}`);
}
