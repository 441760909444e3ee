// The end of a settings form: its error, and the buttons to save or leave.
import { Button } from "./button.js";

interface FormFooterProps {
  readonly problem: string | null;
  readonly onClose: () => void;
}

export function FormFooter({ problem, onClose }: FormFooterProps) {
  return (
    <>
      {problem === null ? null : (
        <p class="error-text" role="alert">
          {problem}
        </p>
      )}
      <button type="submit">Save</button>
      <Button class="quiet" onClick={onClose}>
        Go back
      </Button>
    </>
  );
}
