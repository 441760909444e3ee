// Draws the nodes' log entries as cells that show their terms, with one column for each index.
import { useSignal } from "@preact/signals";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { FrameNode } from "../../../contract/resources/overview.js";
import {
  entryName,
  entryOf,
  type EntryRef,
  nearestEntry,
  selectedEntry,
  selectEntry,
} from "./entry-selection.js";

/** A node reports its last 32 terms, which cover at least as many entries. */
const MAX_COLUMNS = 32;
const MIN_COLUMN_PX = 26;
const DIGIT_PX = 8;
const INDEX_LABEL_STEP = 5;
const SELECTED_ID = "selected-entry";

export function EntryGrid({ nodes }: { readonly nodes: readonly FrameNode[] }) {
  const selected = selectedEntry();
  const isPointedAt = useSignal(false);
  const { ruler, columns } = useColumns(Math.max(0, ...nodes.map(({ term }) => term)));
  const liveStart = Math.max(1, ...nodes.map(({ log }) => log.last - columns + 1));
  // Under load the cells would move away before a click, so they stop for the pointer and for a selection.
  const start = useRef(liveStart);
  if (selected !== undefined) {
    const isShown = selected.index >= start.current && selected.index < start.current + columns;
    if (!isShown) start.current = Math.max(1, selected.index - Math.floor(columns / 2));
  } else if (!isPointedAt.value) start.current = liveStart;
  const indexes = Array.from({ length: columns }, (_, at) => start.current + at);
  const hasSelectedCell = nodes.some(
    (node) =>
      selected !== undefined &&
      selected.index <= node.log.last &&
      isSelected(entryOf(node, selected.index)),
  );
  return (
    <>
      <p class="load entry-legend" id="entry-legend">
        Each entry's term; dashed if uncommitted. Select one for its commands.
      </p>
      <div
        class="entry-grid"
        style={{ "--columns": String(columns) }}
        role="listbox"
        aria-label="Log entries"
        aria-describedby="entry-legend"
        aria-activedescendant={hasSelectedCell ? SELECTED_ID : undefined}
        tabIndex={0}
        onKeyDown={(event) => moveSelection(event, nodes)}
        onPointerEnter={() => (isPointedAt.value = true)}
        onPointerLeave={() => (isPointedAt.value = false)}
      >
        <span class="load" aria-hidden="true">
          {start.current < liveStart ? "Paused" : "Index"}
        </span>
        <div ref={ruler} class="cells load" aria-hidden="true">
          {indexes.map((index, at) => (
            <span key={index}>
              {at % INDEX_LABEL_STEP === 0 && at < columns - 2 ? index : null}
            </span>
          ))}
        </div>
        {nodes.map((node) => (
          <NodeRow key={node.id} node={node} indexes={indexes} />
        ))}
      </div>
    </>
  );
}

/** The number of cells that fit across `ruler`. */
function useColumns(maxTerm: number) {
  const ruler = useRef<HTMLDivElement>(null);
  const widthPx = useSignal(Infinity);
  useLayoutEffect(() => {
    const measure = (): void => void (widthPx.value = ruler.current?.clientWidth ?? 0);
    const observer = new ResizeObserver(measure);
    if (ruler.current !== null) observer.observe(ruler.current);
    measure();
    return () => observer.disconnect();
  }, []);
  const columnPx = Math.max(MIN_COLUMN_PX, (String(maxTerm).length + 1) * DIGIT_PX);
  return {
    ruler,
    columns: Math.max(1, Math.min(MAX_COLUMNS, Math.floor(widthPx.value / columnPx))),
  };
}

function NodeRow({
  node,
  indexes,
}: {
  readonly node: FrameNode;
  readonly indexes: readonly number[];
}) {
  const { id, log } = node;
  const present = indexes.filter((index) => index <= log.last);
  return (
    <>
      <span aria-hidden="true">{id}</span>
      <div class="cells" role="group" aria-label={id}>
        {present.map((index) => (
          <Cell key={index} node={node} index={index} />
        ))}
        {/* A partitioned node soon falls out of the range, and its tail must stay within reach. */}
        {present.length === 0 && log.last > 0 ? (
          <Cell node={node} index={log.last} isBehind />
        ) : null}
      </div>
    </>
  );
}

interface CellProps {
  readonly node: FrameNode;
  readonly index: number;
  readonly isBehind?: boolean;
}

function Cell({ node, index, isBehind = false }: CellProps) {
  const entry = entryOf(node, index);
  const { first, commit } = node.log;
  const state = index < first ? "compacted" : index <= commit ? "committed" : "uncommitted";
  const label = `Entry ${entryName(entry)} on ${node.id}, ${state}`;
  const term = entry.term ?? (state === "compacted" ? "·" : "?");
  return (
    <span
      id={isSelected(entry) ? SELECTED_ID : undefined}
      role="option"
      aria-selected={isSelected(entry)}
      aria-label={label}
      title={label}
      data-state={state}
      data-behind={isBehind}
      onClick={() => selectEntry(entry)}
    >
      {isBehind ? `← ends at ${entryName(entry)}` : term}
    </span>
  );
}

function isSelected({ nodeId, index, term }: EntryRef): boolean {
  const selected = selectedEntry();
  if (selected?.nodeId !== nodeId || selected.index !== index) return false;
  return term === undefined || (selected.term ?? term) === term;
}

/** The change of row and of index for each key. */
const MOVES: Readonly<Record<string, readonly [number, number]>> = {
  ArrowLeft: [0, -1],
  ArrowRight: [0, 1],
  ArrowUp: [-1, 0],
  ArrowDown: [1, 0],
  Home: [0, -Infinity],
  End: [0, Infinity],
  Enter: [0, 0],
};

function moveSelection(event: KeyboardEvent, nodes: readonly FrameNode[]): void {
  const selected = selectedEntry();
  if (event.key === "Escape" && selected !== undefined) {
    event.preventDefault();
    selectEntry(null);
  }
  const move = MOVES[event.key];
  if (move === undefined || event.altKey || event.metaKey) return;
  event.preventDefault();
  const row = nodes.findIndex(({ id }) => id === selected?.nodeId);
  const node = nodes[row < 0 ? 0 : row + move[0]];
  if (node === undefined) return;
  selectEntry(nearestEntry(node, selected === undefined ? Infinity : selected.index + move[1]));
}
