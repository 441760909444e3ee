// A titled section of the task page.
import { useSignal } from "@preact/signals";
import type { ComponentChildren } from "preact";
import { formatNumber } from "../../components/figure.js";
import { Button } from "../../components/button.js";

export interface SectionProps {
  readonly title: string;
  readonly children: ComponentChildren;
}

export function Section({ title, children }: SectionProps) {
  return (
    <section aria-label={title}>
      <h2>{title}</h2>
      {children}
    </section>
  );
}

// Shows a JSON value for reading and copying.

/** Initial display limit, because data can have a million characters. */
const PREVIEW_CHARS = 4_000;

export function JsonText({ value }: { readonly value: unknown }) {
  const isExpanded = useSignal(false);
  const text = JSON.stringify(value, null, 2);
  const isTruncated = text.length > PREVIEW_CHARS && !isExpanded.value;
  return (
    <>
      {/* A scrollable region must be reachable by keyboard. */}
      <pre class="json" tabIndex={0}>
        {isTruncated ? text.slice(0, PREVIEW_CHARS) : text}
      </pre>
      {isTruncated ? (
        <Button onClick={() => (isExpanded.value = true)}>
          Show all {formatNumber(text.length)} characters
        </Button>
      ) : null}
    </>
  );
}
