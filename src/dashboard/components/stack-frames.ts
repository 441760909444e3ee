// Reduces a JavaScript or Python stack trace to the application's frames.

/** A frame with its source lines, or any other line. */
const ENTRY = /^ +File ".*(?:\n {4}.*)*|^.+/gm;
const FRAME = /^\s+(at |File ")/;
const SDK_FRAME = new RegExp(
  [
    "[( ]node:",
    "\\((<anonymous>|index \\d+)\\)$",
    "/node_modules/(taskmesh|taskmesh-sdk|bullmq)/",
    "/(site-packages|dist-packages|python/src)/(taskmesh|celery)/",
    "/lib/python[\\d.]+/(asyncio|concurrent)/",
    // A clone or a linked package.
    "/dist/(sdk/(chunks|worker|bullmq)|chunks/[a-z-]+-[\\w-]{8}\\.js)",
  ].join("|"),
);

/** @param shownText the error as the page already shows it, which the stack need not repeat */
export function foldStack(stack: string, shownText: string): { text: string; folded: number } {
  const entries: readonly string[] = stack.match(ENTRY) ?? [];
  const first = entries.findIndex((entry) => FRAME.test(entry));
  const last = entries.findLastIndex((entry) => FRAME.test(entry));
  // A stack can name the error's class differently, as "Error" or with its module.
  const unseen = entries.filter(
    (entry, at) =>
      (at >= first && at <= last) || !shownText.includes(entry.replace(/^[\w.]+: /, "")),
  );
  const own = unseen.filter((entry) => !FRAME.test(entry) || !SDK_FRAME.test(entry));
  return { text: own.join("\n"), folded: unseen.length - own.length };
}
