// What a handler in another thread or process says while it runs, handed to whoever listens to its attempt.
import type { AttemptListener } from "../attempts/attempt-context.js";
import { NOT_ASKED_ANY_MORE } from "../attempts/mesh-request.js";
import type { FromHost, ToHost } from "./messages.js";

type HeardWords = Extract<FromHost, { readonly kind: "progress" | "line" | "ask" }>;

/**
 * @param listener undefined where the attempt is over
 * @param outbox to whoever runs the handler
 */
export function hearWords(
  words: HeardWords,
  listener: AttemptListener | undefined,
  outbox: { add(answer: Extract<ToHost, { readonly kind: "answer" }>): void },
): void {
  switch (words.kind) {
    case "progress":
      listener?.progress(words.percent);
      break;
    case "line":
      listener?.line(words.line);
      break;
    case "ask": {
      const { question, request } = words;
      const asked = listener?.ask(request) ?? Promise.resolve(NOT_ASKED_ANY_MORE);
      void asked.then((answer) => outbox.add({ kind: "answer", question, answer }));
      break;
    }
  }
}
