// What `?` shows: every key that works where the page is.
import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { activeKeys } from "../state/keys.js";

const isOpen = signal(false);

const IN_TABLES = [
  { keys: "↑ ↓", does: "move in a table" },
  { keys: "Enter", does: "open the row" },
  { keys: "x", does: "select the row" },
] as const;

export function openKeyList(): void {
  isOpen.value = true;
}

export function KeyList() {
  return isOpen.value ? <KeyDialog /> : null;
}

function KeyDialog() {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-labelledby="keys" onClose={() => (isOpen.value = false)}>
      <h2 id="keys">Keyboard shortcuts</h2>
      <dl class="keys">
        {[...activeKeys(), ...IN_TABLES].map(({ keys, does }) => (
          <div key={keys + does}>
            <dt>
              {keys.split(" ").map((key) => (
                <kbd key={key}>{key}</kbd>
              ))}
            </dt>
            <dd>{does}</dd>
          </div>
        ))}
      </dl>
      <form method="dialog" class="actions">
        <button>Close</button>
      </form>
    </dialog>
  );
}
