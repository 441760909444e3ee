// Waiting for an event, with a timeout.
import { startTimeout } from "../builtins.js";

export class Waiters {
  readonly #waiting = new Set<(isWoken: boolean) => void>();

  /** Resolves with true at the next `wake`, or with false after `timeoutMs`. */
  wait(timeoutMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      const finish = (isWoken: boolean): void => {
        stopTimer();
        this.#waiting.delete(finish);
        resolve(isWoken);
      };
      const stopTimer = startTimeout(timeoutMs, () => finish(false));
      this.#waiting.add(finish);
    });
  }

  wake(): void {
    for (const finish of this.#waiting) finish(true);
  }
}
