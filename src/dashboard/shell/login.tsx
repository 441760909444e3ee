// The login page.
import { useSignal } from "@preact/signals";
import { reasonOf } from "../state/calls.js";
import { isLoginNeeded, loggedInAs, logIn } from "../state/session.js";

export function Login() {
  const problem = useSignal<string | null>(null);
  const isSending = useSignal(false);
  const submit = async (event: SubmitEvent): Promise<void> => {
    event.preventDefault();
    if (isSending.peek()) return;
    const token = new FormData(event.currentTarget as HTMLFormElement).get("token");
    isSending.value = true;
    problem.value = null;
    try {
      await logIn(typeof token === "string" ? token.trim() : "");
      if (isLoginNeeded()) {
        problem.value = `The token of ${loggedInAs() ?? "nobody"} does not have read access.`;
      }
    } catch (error) {
      problem.value = reasonOf(error);
    }
    isSending.value = false;
  };
  return (
    <main class="login">
      <h1>taskmesh</h1>
      <form onSubmit={(event) => void submit(event)}>
        <label>
          Token
          <input
            name="token"
            type="password"
            autocomplete="current-password"
            spellcheck={false}
            required
            autofocus
          />
        </label>
        <button type="submit" disabled={isSending.value}>
          Log in
        </button>
        <p role="alert" class="error-text">
          {problem.value}
        </p>
      </form>
      <p class="aside">
        An administrator can create a token: <code>npx taskmesh tokens add ada --role read</code>
      </p>
    </main>
  );
}
