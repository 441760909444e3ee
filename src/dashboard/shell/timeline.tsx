// The timeline below every view. It shows the leaders and events of the last ten minutes, and navigates to any
// time in them.
import type { Happening } from "../../contract/resources/overview.js";
import { formatClock } from "../pieces/age.js";
import { doAndTell } from "../pieces/confirm.js";
import { firstAfter, KEPT_MS, type History, type Moment } from "../state/history.js";
import { type KeyBinding, useKeys } from "../state/keys.js";
import { lookAt, play, playheadMs, type Speed, speed, SPEEDS } from "../state/playback.js";
import { readRecording, saveRecording } from "../state/recording.js";
import { endMs, openRecording, shownHistory, shownMoment } from "../state/store.js";

const KEYS: readonly KeyBinding[] = [
  { keys: ",", does: "previous event", run: () => step(-1) },
  { keys: ".", does: "next event", run: () => step(1) },
  { keys: "p", does: "pause or play", run: toggle },
  { keys: "l", does: "back to now", run: () => lookAt(null) },
];

/** Minimum span of the timeline, for a mesh that has just started. */
const LEAST_MS = 60_000;

export function Timeline({ moment }: { readonly moment: Moment }) {
  useKeys(KEYS);
  const { isRecording } = shownHistory.value;
  const isPlaying = playheadMs.value !== null || !moment.isPast;
  return (
    <footer class="timeline" aria-label="Timeline">
      <div class="steps">
        <button type="button" onClick={() => step(-1)} disabled={next(-1) === undefined}>
          <span aria-hidden="true">◀</span>
          <span class="word"> Step back</span>
        </button>
        <button type="button" class="play" onClick={toggle}>
          {isPlaying ? "Pause view" : "Play"}
        </button>
        <button type="button" onClick={() => step(1)} disabled={next(1) === undefined}>
          <span class="word">Step forward </span>
          <span aria-hidden="true">▶</span>
        </button>
        <label>
          <span class="unseen">Speed</span>
          <select
            value={speed.value}
            onChange={({ currentTarget }) => (speed.value = Number(currentTarget.value) as Speed)}
          >
            {SPEEDS.map((one) => (
              <option key={one} value={one}>
                {one}×
              </option>
            ))}
          </select>
        </label>
        <span class="spring" />
        <button
          type="button"
          class="quiet"
          onClick={() => saveRecording(shownHistory.peek().history)}
        >
          Save recording
        </button>
        {isRecording ? (
          <button type="button" onClick={() => openRecording(undefined)}>
            Close the recording
          </button>
        ) : (
          <label class="quiet file">
            Open recording
            <input type="file" accept=".json" onChange={(event) => open(event.currentTarget)} />
          </label>
        )}
      </div>
      <Track moment={moment} />
    </footer>
  );
}

function Track({ moment }: { readonly moment: Moment }) {
  const { history } = shownHistory.value;
  const toMs = endMs.value;
  const fromMs = Math.max(toMs - KEPT_MS, Math.min(history.oldest?.atMs ?? 0, toMs - LEAST_MS));
  const lengthMs = toMs - fromMs;
  const placeOf = (atMs: number): string =>
    `${Math.max(0, Math.min(100, ((atMs - fromMs) / lengthMs) * 100)).toFixed(2)}%`;
  return (
    <div class="track">
      <div class="reigns" aria-hidden="true">
        {leaderships(history, fromMs, toMs).map(({ leaderId, term, beginMs, endsMs }) => (
          <span
            key={beginMs}
            data-led={leaderId !== null}
            style={{ left: placeOf(beginMs), width: `${((endsMs - beginMs) / lengthMs) * 100}%` }}
          >
            {leaderId === null ? "" : `${leaderId} · term ${term}`}
          </span>
        ))}
      </div>
      <input
        type="range"
        aria-label="Displayed time"
        aria-valuetext={moment.isPast ? formatClock(moment.nowMs) : "now"}
        min={fromMs}
        max={toMs}
        step={1_000}
        value={moment.nowMs}
        onInput={({ currentTarget }) => {
          const atMs = Number(currentTarget.value);
          lookAt(toMs - atMs < 1_000 ? null : atMs);
        }}
      />
      <div class="marks" aria-hidden="true">
        {marksOf(history.happenings, fromMs).map(({ atMs, tone, shape, text }) => (
          <button
            key={atMs}
            type="button"
            tabIndex={-1}
            class={`tone-${tone}`}
            style={{ left: placeOf(atMs) }}
            title={`${formatClock(atMs)}  ${text}`}
            onClick={() => lookAt(atMs)}
          >
            {shape}
          </button>
        ))}
      </div>
      <span class="playhead" style={{ left: placeOf(moment.nowMs) }} data-past={moment.isPast} />
    </div>
  );
}

/** The event before or after the displayed time. */
function next(direction: 1 | -1): Happening | undefined {
  const { history } = shownHistory.value;
  const moment = shownMoment.value;
  if (moment === undefined) return undefined;
  const after = firstAfter(history.happenings, moment.nowMs);
  if (direction === 1) return moment.isPast ? history.happenings[after] : undefined;
  const isAtOne = moment.isPast && history.happenings[after - 1]?.atMs === moment.nowMs;
  return history.happenings[after - (isAtOne ? 2 : 1)];
}

function step(direction: 1 | -1): void {
  const happening = next(direction);
  if (happening !== undefined) lookAt(happening.atMs);
}

function toggle(): void {
  const moment = shownMoment.peek();
  if (moment === undefined) return;
  if (playheadMs.peek() === null && moment.isPast) play(moment.nowMs, () => endMs.peek());
  else lookAt(moment.nowMs);
}

function open(input: HTMLInputElement): void {
  const [file] = input.files ?? [];
  input.value = "";
  if (file === undefined) return;
  const opened = readRecording(file).then(openRecording);
  void doAndTell(opened, () => `Viewing ${file.name} (read-only).`);
}

// The timeline's content: leadership spans and notable events.

export interface Leadership {
  readonly leaderId: string | null;
  readonly term: number;
  readonly beginMs: number;
  readonly endsMs: number;
}

/** Contiguous spans of leadership. `leaderId` is null while there is no leader. */
function leaderships(history: History, fromMs: number, toMs: number): readonly Leadership[] {
  const spans: Leadership[] = [];
  for (const { atMs, leaderId, term } of history.frames()) {
    const last = spans.at(-1);
    if (last !== undefined && last.leaderId === leaderId && last.term === term) continue;
    if (last !== undefined) spans[spans.length - 1] = { ...last, endsMs: atMs };
    spans.push({ leaderId, term, beginMs: Math.max(atMs, fromMs), endsMs: toMs });
  }
  return spans.filter(({ beginMs, endsMs }) => endsMs > beginMs);
}

interface Look {
  readonly tone: string;
  readonly shape: string;
  /** If several marks overlap, the one with the highest weight is shown. */
  readonly weight: number;
}

/** Votes and leases have no mark, because every election has them. They appear in the event list. */
const LOOKS: Readonly<Record<string, Look>> = {
  leader: { tone: "ink", shape: "●", weight: 5 },
  process: { tone: "dead", shape: "▲", weight: 4 },
  link: { tone: "lost", shape: "✕", weight: 3 },
  redis: { tone: "failed", shape: "■", weight: 3 },
  "step-down": { tone: "waiting", shape: "○", weight: 2 },
  "member-added": { tone: "done", shape: "+", weight: 2 },
  "member-removed": { tone: "quiet", shape: "−", weight: 2 },
  drain: { tone: "waiting", shape: "−", weight: 2 },
};

/** Minimum spacing of marks, which allows about 100 on the timeline. */
const APART_MS = 6_000;

export interface TimelineMark extends Look {
  readonly atMs: number;
  readonly text: string;
}

function marksOf(happenings: readonly Happening[], fromMs: number): readonly TimelineMark[] {
  const marks: TimelineMark[] = [];
  for (const { kind, atMs, text } of happenings) {
    const look = LOOKS[kind];
    if (look === undefined || atMs < fromMs) continue;
    const last = marks.at(-1);
    const isApart = last === undefined || atMs - last.atMs >= APART_MS;
    if (!isApart && look.weight <= last.weight) continue;
    if (!isApart) marks.pop();
    marks.push({ ...look, atMs, text });
  }
  return marks;
}
