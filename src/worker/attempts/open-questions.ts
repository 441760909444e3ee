// Requests of handlers that have gone to another thread or process and wait for their answers.
import type { MeshAnswer } from "./mesh-request.js";

/** Names a request among those of one side. */
export type QuestionNumber = number;

type Waiting = Pick<Map<QuestionNumber, (answer: MeshAnswer) => void>, "get" | "set" | "delete">;

export class OpenQuestions {
  readonly #waiting: Waiting;
  #last: QuestionNumber = 0;

  /** @param waiting an empty map, of a realm that no handler can change where that matters */
  constructor(waiting: Waiting = new Map()) {
    this.#waiting = waiting;
  }

  /** @param send hands the request over, under this number */
  ask(send: (question: QuestionNumber) => void): Promise<MeshAnswer> {
    this.#last += 1;
    const question = this.#last;
    return new Promise((resolve) => {
      this.#waiting.set(question, resolve);
      send(question);
    });
  }

  answered(question: QuestionNumber, answer: MeshAnswer): void {
    const resolve = this.#waiting.get(question);
    this.#waiting.delete(question);
    resolve?.(answer);
  }
}
