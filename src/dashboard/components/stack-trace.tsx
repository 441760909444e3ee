// A stack trace without the frames of the SDK and the runtime. A button shows the original text.
import { useSignal } from "@preact/signals";
import { Button } from "./button.js";
import { foldStack } from "./stack-frames.js";

export interface StackTraceProps {
  readonly stack: string | null | undefined;
  /** The error as it is shown above the stack. */
  readonly shownText: string;
}

export function StackTrace({ stack, shownText }: StackTraceProps) {
  const isFull = useSignal(false);
  if (!stack) return null;
  const { text, folded } = foldStack(stack, shownText);
  const shown = isFull.value ? stack : text;
  return (
    <div class="stack-trace">
      {shown === "" ? null : <pre tabIndex={0}>{shown}</pre>}
      {folded === 0 ? null : (
        <Button class="quiet" onClick={() => (isFull.value = !isFull.value)}>
          {isFull.value ? "Hide" : "Show"} {folded} SDK {folded === 1 ? "frame" : "frames"}
        </Button>
      )}
    </div>
  );
}
