// Hooks that several views share: scrolling a panel into view, syncing a field, and sending a form.
import type { RefObject } from "preact";
import { useEffect, useRef, useLayoutEffect } from "preact/hooks";
import { useSignal } from "@preact/signals";
import { reasonOf } from "../state/calls.js";

/** Returns a `ref` for an element that scrolls into view whenever `contentKey` changes. */
export function useScrollIntoView(contentKey: string): RefObject<HTMLElement | null> {
  const element = useRef<HTMLElement>(null);
  useEffect(() => {
    element.current?.scrollIntoView({ block: "nearest" });
  }, [contentKey]);
  return element;
}

// Syncs an editable field with a URL parameter. Views render several times a second, so a controlled `value`
// would discard the user's typing.

/** Returns a `ref` for the field. The field is overwritten only when `text` changes. */
export function useSyncedInput(text: string): RefObject<HTMLInputElement> {
  const field = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => {
    if (field.current !== null) field.current.value = text;
  }, [text]);
  return field as RefObject<HTMLInputElement>;
}

// The state of a form that calls the gateway.

/** Sends a form, once at a time. If `send` rejects, `problem` holds the reason. */
export function useSubmit(send: (fields: FormData) => Promise<void>) {
  const problem = useSignal<string | null>(null);
  const isSending = useSignal(false);
  const onSubmit = (event: SubmitEvent): void => {
    event.preventDefault();
    if (isSending.peek()) return;
    isSending.value = true;
    problem.value = null;
    void send(new FormData(event.currentTarget as HTMLFormElement))
      .catch((error: unknown) => (problem.value = reasonOf(error)))
      .finally(() => (isSending.value = false));
  };
  return { onSubmit, problem, isSending };
}
