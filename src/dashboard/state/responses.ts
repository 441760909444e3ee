// Answers of the gateway's calls for views that need more than the stream tells: asked again when the stream
// says that the mesh has changed, and kept for a while, so that a step back in time shows what was there.
import { signal, useSignal, useSignalEffect } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { call, CallFailed, reasonOf } from "./calls.js";
import { newestFrame, pastMs } from "./store.js";

/** Between two calls for the same, in ms, unless the view says otherwise. */
const PAUSE_MS = 1_000;
/** Of JSON, all kept answers together. */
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
  /** Undefined until there is one, once the resource is deleted, and for a moment at which this page had not asked. */
  readonly data: T | undefined;
  /** Why there is no newer one. */
  readonly problem: string | null;
}

export interface ResponseOptions {
  /** Between two calls, in ms: longer for an answer that is costly, or changes seldom. */
  readonly pauseMs?: number;
  /** The newest answer tells of earlier moments, too: it is given for them all, and the view picks out theirs. */
  readonly coversPast?: boolean;
}

/**
 * The answer to `GET path` at the moment that is looked at, kept fresh while the component is there.
 * @param path without a leading slash; null asks nothing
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

/** Asks anew for all that is shown: something was changed from this page. */
export function askAgain(): void {
  changes.value += 1;
}

interface ResponseListener {
  readonly onResponse: (answer: KeptResponse) => void;
  readonly onProblem: (error: unknown) => void;
}

/** Asks now and whenever a new frame has come since; returns what ends it. */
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

/** Keeps an answer that was had in another way, so that `useResponse` has it for a moment in the past. */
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
