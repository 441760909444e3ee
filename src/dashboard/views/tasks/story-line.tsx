// The story of a task, drawn from left to right; where the screen is narrow from top to bottom.
import { formatClock } from "../../pieces/age.js";
import { StateMark } from "../../pieces/state-mark.js";
import type { Chapter } from "./story.js";

export function Story({ chapters }: { readonly chapters: readonly Chapter[] }) {
  return (
    <ol class="tale" aria-label="Task history">
      {chapters.map(({ state, title, atMs, before, lines }, at) => (
        <li key={at}>
          <p class="before">{before}</p>
          <h2>{state === null ? title : <StateMark state={state}>{title}</StateMark>}</h2>
          <time dateTime={new Date(atMs).toISOString()}>{formatClock(atMs)}</time>
          {lines.map((line) => (
            <p key={line}>{line}</p>
          ))}
        </li>
      ))}
    </ol>
  );
}
