// Scrolls an opened panel into view. On a phone, it may be below the element that opened it.
import type { RefObject } from "preact";
import { useEffect, useRef } from "preact/hooks";

/** Returns a `ref` for an element that scrolls into view whenever `contentKey` changes. */
export function useScrollIntoView(contentKey: string): RefObject<HTMLElement | null> {
  const element = useRef<HTMLElement>(null);
  useEffect(() => {
    element.current?.scrollIntoView({ block: "nearest" });
  }, [contentKey]);
  return element;
}
