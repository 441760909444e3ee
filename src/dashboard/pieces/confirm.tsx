// Confirmation dialogs for actions that lose or interrupt work, and notices that report their outcome.
import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { askAgain } from "../state/responses.js";
import { reasonOf } from "../state/calls.js";

export interface Question {
  /** The dialog's title, such as "Drop 12 dead letters?". */
  readonly title: string;
  /** What will happen, and whether it can be undone. */
  readonly consequence: string;
  /** The label of the confirm button: "Drop 12". */
  readonly action: string;
}

interface Asked extends Question {
  readonly answer: (isConfirmed: boolean) => void;
}

const asked = signal<Asked | undefined>(undefined);
const notice = signal<{ readonly text: string; readonly isProblem: boolean } | undefined>(
  undefined,
);
let clearing: ReturnType<typeof setTimeout> | undefined;

const NOTICE_MS = 6_000;

/** Resolves to true if the user confirms, and to false otherwise. */
export function confirmed(question: Question): Promise<boolean> {
  asked.value?.answer(false);
  return new Promise((resolve) => {
    asked.value = {
      ...question,
      answer: (isConfirmed) => {
        asked.value = undefined;
        resolve(isConfirmed);
      },
    };
  });
}

/** Awaits `work` and shows a notice: `done(result)` on success, or else the error. */
export async function doAndTell<T>(work: Promise<T>, done: (result: T) => string): Promise<void> {
  try {
    tell(done(await work));
    askAgain();
  } catch (error) {
    tellProblem(error);
  }
}

/** Shows a notice that disappears automatically. */
export function tell(text: string): void {
  clearTimeout(clearing);
  notice.value = { text, isProblem: false };
  clearing = setTimeout(() => (notice.value = undefined), NOTICE_MS);
}

/** Shows an error notice that stays until it is closed. */
export function tellProblem(error: unknown): void {
  clearTimeout(clearing);
  notice.value = { text: reasonOf(error), isProblem: true };
}

/** Renders the dialog and the notice. The shell mounts it once. */
export function Dialogs() {
  return (
    <>
      {asked.value === undefined ? null : <ConfirmDialog {...asked.value} />}
      <div
        class="notice"
        role="status"
        data-problem={notice.value?.isProblem}
        hidden={notice.value === undefined}
      >
        {notice.value?.text}
        <button type="button" class="quiet" onClick={() => (notice.value = undefined)}>
          Close
        </button>
      </div>
    </>
  );
}

function ConfirmDialog({ title, consequence, action, answer }: Asked) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} aria-labelledby="question" onClose={() => answer(false)}>
      <h2 id="question">{title}</h2>
      <p>{consequence}</p>
      <div class="actions">
        <button type="button" onClick={() => answer(false)}>
          Go back
        </button>
        <button type="button" class="danger" onClick={() => answer(true)}>
          {action}
        </button>
      </div>
    </dialog>
  );
}
