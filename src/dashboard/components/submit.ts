// The state of a form that calls the gateway.
import { useSignal } from "@preact/signals";
import { reasonOf } from "../state/calls.js";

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
