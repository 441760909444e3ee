// Shows the chunks that a task's handler writes with `ctx.stream`, as they arrive.
import { useSignal } from "@preact/signals";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";
import type { StreamItem } from "../../../contract/resources/stream-item.js";
import type { TaskJson } from "../../../contract/resources/task.js";
import { Section } from "./section.js";

/** The page keeps the end of a longer output. */
const MAX_CHARS = 200_000;
const MAX_PARTS = 1_000;
const RECONNECT_MS = 3_000;

/** Consecutive chunks of one step, or a note if `step` is null. */
interface Part {
  readonly step: string | null;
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
  if (parts.every(({ step }) => step === null)) return null;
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
          {parts.map(({ step, text }) =>
            step === null ? <span class="aside">{text}</span> : text,
          )}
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
      // An EventSource gives up after a proxy's 502.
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

function withItem(earlier: readonly Part[], item: StreamItem): readonly Part[] {
  const { step } = item;
  const parts = earlier.filter((part) => !item.restarted || part.step !== step).slice(-MAX_PARTS);
  if (item.type === "gap") return [...parts, { step: null, text: "Some output may be missing." }];
  if (item.type !== "chunk") return parts;
  const text = parts.at(-1)?.step === step ? (parts.pop()?.text ?? "") : "";
  const lineBreak = text === "" || text.endsWith("\n") ? "" : "\n";
  const added =
    typeof item.chunk === "string" ? item.chunk : `${lineBreak}${JSON.stringify(item.chunk)}\n`;
  return [
    ...parts,
    { step, text: (text.length > MAX_CHARS ? `…${text.slice(-MAX_CHARS / 2)}` : text) + added },
  ];
}
