// Shows the chunks that a task's handler writes with `ctx.stream`, as they arrive.
import { useSignal } from "@preact/signals";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import type { StreamItem } from "../../../contract/resources/stream-item.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { Section } from "./section.js";

/** The page keeps the end of a longer output. */
const MAX_CHARS = 200_000;
const MAX_PARTS = 100;
const RECONNECT_MS = 3_000;

/** A run of chunks, and the note that precedes it. */
interface Part {
  readonly note: string | null;
  readonly text: string;
}

/** Give it the task's ID as its key. */
export function TaskOutput({ task }: { readonly task: TaskJson }) {
  const parts = useOutput(task);
  const box = useRef<HTMLPreElement>(null);
  const isAtEnd = useRef(true);
  useLayoutEffect(() => {
    if (isAtEnd.current) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [parts]);
  if (parts.every(({ text }) => text === "")) return null;
  return (
    <div class="parts">
      <Section title="Output">
        <pre
          class="output"
          tabIndex={0}
          ref={box}
          onScroll={({ currentTarget: { scrollHeight, scrollTop, clientHeight } }) => {
            isAtEnd.current = scrollHeight - scrollTop - clientHeight < 2;
          }}
        >
          {parts.map(({ note, text }) => [note && <span class="aside">{note}</span>, text])}
        </pre>
      </Section>
    </div>
  );
}

function useOutput({ id, payloadHidden, finishedAt }: TaskJson): readonly Part[] {
  const parts = useSignal<readonly Part[]>([]);
  const cursor = useRef("");
  // The stream of a finished task continues if the task is retried.
  useEffect(() => {
    if (payloadHidden === true) return undefined;
    let source: EventSource | undefined;
    let timer: ReturnType<typeof setTimeout> | undefined;
    const disconnect = (): void => {
      clearTimeout(timer);
      source?.close();
    };
    const connect = (): void => {
      disconnect();
      // A browser allows only six connections to a host, for all of its tabs.
      if (document.hidden) return;
      source = new EventSource(`tasks/${id}/stream${cursor.current && `?after=${cursor.current}`}`);
      source.addEventListener("message", ({ data }: MessageEvent<string>) => {
        const item = JSON.parse(data) as StreamItem;
        cursor.current = item.cursor;
        parts.value = withItem(parts.value, item);
      });
      source.addEventListener("end", disconnect);
      // An EventSource gives up after a 503.
      source.addEventListener("error", () => {
        disconnect();
        timer = setTimeout(connect, RECONNECT_MS);
      });
    };
    connect();
    document.addEventListener("visibilitychange", connect);
    return () => {
      document.removeEventListener("visibilitychange", connect);
      disconnect();
    };
  }, [id, payloadHidden, finishedAt]);
  return parts.value;
}

function withItem(parts: readonly Part[], item: StreamItem): readonly Part[] {
  const withNote = (note: string): Part[] => [...parts.slice(1 - MAX_PARTS), { note, text: "" }];
  if (item.type === "gap") return withNote("Some output may be missing.");
  if (item.type === "status" && item.restarted)
    return withNote(`Restarted, attempt ${item.attempt}`);
  if (item.type !== "chunk") return parts;
  const { note, text } = parts.at(-1) ?? { note: null, text: "" };
  const lineBreak = text === "" || text.endsWith("\n") ? "" : "\n";
  const added =
    typeof item.chunk === "string" ? item.chunk : `${lineBreak}${JSON.stringify(item.chunk)}\n`;
  if (text.length <= MAX_CHARS) return [...parts.slice(0, -1), { note, text: text + added }];
  return [{ note: "Earlier output is not shown.", text: text.slice(-MAX_CHARS / 2) + added }];
}
