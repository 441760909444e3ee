// A titled section of the task page.
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { formatNumber } from "../../pieces/figure.js";

export interface PartProps {
  readonly title: string;
  readonly children: ComponentChildren;
}

export function Part({ title, children }: PartProps) {
  return (
    <section aria-label={title}>
      <h2>{title}</h2>
      {children}
    </section>
  );
}

// Shows a JSON value for reading and copying.

/** Initial display limit, because data can have a million characters. */
const FIRST_CHARS = 4_000;

export function JsonText({ value }: { readonly value: unknown }) {
  const isWhole = useSignal(false);
  const text = JSON.stringify(value, null, 2);
  const isCut = text.length > FIRST_CHARS && !isWhole.value;
  return (
    <>
      {/* A scrollable region must be reachable by keyboard. */}
      <pre class="json" tabIndex={0}>
        {isCut ? text.slice(0, FIRST_CHARS) : text}
      </pre>
      {isCut ? (
        <button type="button" onClick={() => (isWhole.value = true)}>
          Show all {formatNumber(text.length)} characters
        </button>
      ) : null}
    </>
  );
}
