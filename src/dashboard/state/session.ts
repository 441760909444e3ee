// Who is logged in, and what he may do: the page offers nothing else. What counts is what the gateway lets through.
import { signal } from "@preact/signals";
import type { Moment } from "./history.js";
import { call, REJECTED } from "./calls.js";

export type Right = "read" | "submit" | "operate" | "admin";

interface Session {
  /** Whose token it is. */
  readonly name: string | null;
  readonly takesToken: boolean;
  readonly may: readonly { readonly right: Right; readonly queues: readonly string[] | null }[];
}

/** Undefined before the gateway has told. */
const session = signal<Session | undefined>(undefined);

/** Asks the gateway; a page that it does not answer goes on, and is told of that as ever. */
export async function lookWhoIsThere(): Promise<void> {
  session.value = await call<Session>("GET", "session").catch(() => undefined);
  // A session ends while the page is open: by its time, or because its token was removed.
  addEventListener(REJECTED, () => void leaveWhereEnded());
}

/** Whether the page has nothing to show before somebody has logged in. */
export function isLoginNeeded(): boolean {
  return session.value?.takesToken === true && !mayDo("read");
}

/** Begins a session and the page anew. @throws CallFailed */
export async function logIn(token: string): Promise<void> {
  session.value = await call<Session>("POST", "session", { token });
  if (!isLoginNeeded()) location.reload();
}

/** Ends the session; nothing of what was shown stays in the page. */
export async function logOut(): Promise<void> {
  await call("DELETE", "session");
  location.reload();
}

/** Whose session it is; null where nobody had to log in. */
export function loggedInAs(): string | null {
  return session.value?.name ?? null;
}

/** @param queue default: in some queue at least */
export function mayDo(right: Right, queue?: string): boolean {
  if (session.value === undefined) return true;
  const found = session.value.may.find((one) => one.right === right);
  if (found === undefined) return false;
  return found.queues === null || queue === undefined || found.queues.includes(queue);
}

/** Whether something can be done here and now: not in the past, and not by a page that only shows. */
export function canDo({ frame, isPast }: Moment, right: Right, queue?: string): boolean {
  return !isPast && !frame.readOnly && mayDo(right, queue);
}

async function leaveWhereEnded(): Promise<void> {
  if (loggedInAs() === null) return;
  const now = await call<Session>("GET", "session").catch(() => session.peek());
  if (now?.takesToken === true && now.may.length === 0) location.reload();
}
