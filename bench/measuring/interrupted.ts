// Stops a benchmark's processes and removes their data when it is interrupted.

export interface Stoppable {
  stop(): Promise<void>;
}

const EXIT_CODES = { SIGINT: 130, SIGTERM: 143 } as const;
const running = new Set<Stoppable>();
let interrupted = false;

/** Stops `resource` if this process is interrupted before `cancelStopOnInterrupt` is called. */
export function stopOnInterrupt(resource: Stoppable): void {
  if (running.size === 0) {
    for (const signal of Object.keys(EXIT_CODES)) process.on(signal, stopAll);
  }
  running.add(resource);
}

export function cancelStopOnInterrupt(stopped: Stoppable): void {
  running.delete(stopped);
  if (running.size > 0 || interrupted) return;
  for (const signal of Object.keys(EXIT_CODES)) process.off(signal, stopAll);
}

/** Whether an interrupt has arrived, in which case failures are expected. */
export function isInterrupted(): boolean {
  return interrupted;
}

function stopAll(signal: keyof typeof EXIT_CODES): void {
  if (interrupted) return;
  interrupted = true;
  const stopped = Promise.allSettled([...running].map((one) => one.stop()));
  void stopped.then(() => process.exit(EXIT_CODES[signal]));
}
