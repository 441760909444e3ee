// Fetches data that the event stream lacks. Responses are refetched when the stream reports a change, and
// cached so that stepping back in time shows earlier ones.
import { signal, useSignal, useSignalEffect } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { call, CallFailed, reasonOf } from "./calls.js";
import { newestFrame, pastMs } from "./store.js";

/** Default minimum interval between calls for the same path. */
const PAUSE_MS = 1_000;
/** Total JSON length of all cached responses. */
const MAX_CHARS = 16_000_000;

interface KeptResponse {
  readonly path: string;
  readonly atMs: number;
  readonly data: unknown;
  readonly chars: number;
}

/** Error codes after which an earlier response must not be shown as current. */
const GONE: readonly (string | null)[] = ["not_found", "gone"];

const changes = signal(0);
const kept: KeptResponse[] = [];
let keptChars = 0;

export interface Answer<T> {
  /**
   * Undefined before the first response, after the resource is deleted, and for a past time with no cached
   * response.
   */
  readonly data: T | undefined;
  /** Why the latest refresh failed. */
  readonly problem: string | null;
}

export interface ResponseOptions {
  /** Minimum interval between calls. Raise it for responses that are expensive or rarely change. */
  readonly pauseMs?: number;
  /**
   * The latest response also covers earlier times. It is returned for any displayed time, and the view selects
   * the relevant part.
   */
  readonly coversPast?: boolean;
}

/**
 * The response to `GET path` at the displayed time, refreshed while the component is mounted.
 * @param path without a leading slash; null makes no call
 * @param options read once
 */
export function useResponse<T>(path: string | null, options: ResponseOptions = {}): Answer<T> {
  const answer = useSignal<KeptResponse | undefined>(undefined);
  const problem = useSignal<string | null>(null);
  const wanted = useSignal(path);
  useEffect(() => {
    wanted.value = path;
  }, [path]);
  useSignalEffect(() => {
    const asked = (changes.value, wanted.value);
    const momentMs = options.coversPast === true ? null : pastMs.value;
    answer.value = asked === null ? undefined : newestResponse(asked, momentMs);
    if (asked === null || momentMs !== null) return undefined;
    return keepFresh(asked, options, {
      onResponse: (one) => {
        answer.value = one;
        problem.value = null;
      },
      onProblem: (error) => {
        if (error instanceof CallFailed && GONE.includes(error.code)) answer.value = undefined;
        problem.value = reasonOf(error);
      },
    });
  });
  const isCurrent = answer.value?.path === path;
  return { data: isCurrent ? (answer.value?.data as T) : undefined, problem: problem.value };
}

/** Refetches everything on display, after this page has made a change. */
export function askAgain(): void {
  changes.value += 1;
}

interface ResponseListener {
  readonly onResponse: (answer: KeptResponse) => void;
  readonly onProblem: (error: unknown) => void;
}

/** Fetches now and after each new frame. Returns a function that stops it. */
function keepFresh(
  path: string,
  { pauseMs = PAUSE_MS, coversPast = false }: ResponseOptions,
  { onResponse, onProblem }: ResponseListener,
): () => void {
  const ended = new AbortController();
  const isEnded = (): boolean => ended.signal.aborted;
  let isAsking = false;
  let askedFor: string | undefined;
  const ask = async (): Promise<void> => {
    const frame = newestFrame.peek();
    if (isAsking || isEnded() || (askedFor !== undefined && askedFor === frame?.id)) return;
    isAsking = true;
    askedFor = frame?.id ?? "";
    try {
      const data = await call("GET", path, undefined, ended.signal);
      if (coversPast) forgetResponse(path);
      onResponse(keepResponse(path, data, frame?.atMs));
    } catch (error) {
      if (!isEnded()) onProblem(error);
    }
    setTimeout(() => {
      isAsking = false;
      void ask();
    }, pauseMs);
  };
  void ask();
  const unsubscribe = newestFrame.subscribe(() => void ask());
  return () => {
    unsubscribe();
    ended.abort();
  };
}

/** Caches a response that was fetched elsewhere, so that `useResponse` can return it for a past time. */
export function keepResponse(
  path: string,
  data: unknown,
  atMs = newestFrame.peek()?.atMs ?? Date.now(),
): KeptResponse {
  const answer = { path, atMs, data, chars: JSON.stringify(data).length };
  kept.push(answer);
  keptChars += answer.chars;
  while (keptChars > MAX_CHARS && kept.length > 1) keptChars -= kept.shift()?.chars ?? 0;
  return answer;
}

function forgetResponse(path: string): void {
  const at = kept.findIndex((one) => one.path === path);
  if (at >= 0) keptChars -= kept.splice(at, 1)[0]?.chars ?? 0;
}

function newestResponse(path: string, momentMs: number | null): KeptResponse | undefined {
  return kept.findLast((one) => one.path === path && (momentMs === null || one.atMs <= momentMs));
}
