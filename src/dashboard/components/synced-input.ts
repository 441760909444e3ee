// Syncs an editable field with a URL parameter. Views render several times a second, so a controlled `value`
// would discard the user's typing.
import type { RefObject } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";

/** Returns a `ref` for the field. The field is overwritten only when `text` changes. */
export function useSyncedInput(text: string): RefObject<HTMLInputElement> {
  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => {
    if (field.current !== null) field.current.value = text;
  }, [text]);
  return field as RefObject<HTMLInputElement>;
}
