// Keyboard shortcuts. Each view registers its own while it is mounted, and `?` lists the active ones.
import { signal } from "@preact/signals";
import { useEffect } from "preact/hooks";

export interface KeyBinding {
  /** A `KeyboardEvent.key` value, or a sequence of two: "g m". */
  readonly keys: string;
  /** The description in the shortcut list: "go to Mesh". */
  readonly description: string;
  readonly run: () => void;
}

/** Maximum delay between the two keys of a sequence. */
const SEQUENCE_TIMEOUT_MS = 1_200;

const groups = signal<readonly (readonly KeyBinding[])[]>([]);
let previousKey: { readonly key: string; readonly atMs: number } | undefined;

/** All active shortcuts, in registration order. */
export function activeKeys(): readonly KeyBinding[] {
  return groups.value.flat();
}

/**
 * Registers shortcuts while the component is mounted. Define `bindings` outside the component, so that it is
 * stable.
 */
export function useKeys(bindings: readonly KeyBinding[]): void {
  useEffect(() => {
    groups.value = [...groups.peek(), bindings];
    return () => {
      groups.value = groups.peek().filter((other) => other !== bindings);
    };
  }, [bindings]);
}

document.addEventListener("keydown", (event) => {
  if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey) return;
  if (isTyping(event.target) || document.querySelector("dialog[open]") !== null) return;
  const continuesSequence =
    previousKey !== undefined && event.timeStamp - previousKey.atMs < SEQUENCE_TIMEOUT_MS;
  const sequence = continuesSequence ? `${previousKey?.key ?? ""} ${event.key}` : undefined;
  const bindings = groups.peek().flat();
  const binding =
    bindings.find(({ keys }) => keys === sequence) ??
    bindings.findLast(({ keys }) => keys === event.key);
  previousKey = binding === undefined ? { key: event.key, atMs: event.timeStamp } : undefined;
  if (binding === undefined) return;
  event.preventDefault();
  binding.run();
});

function isTyping(target: EventTarget | null): boolean {
  return (
    target instanceof Element &&
    target.closest("input, textarea, select, [contenteditable]") !== null
  );
}
