// Restores the terminal however the process exits, except on `kill -9`.

const SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/**
 * Calls `restore` on exit or on a terminating signal. If no other listener handles the signal, it is raised
 * again so that the shell sees it.
 *
 * @returns a function that unregisters `restore`
 */
export function onProcessExit(restore: () => void): () => void {
  const unregister = (): void => {
    process.off("exit", restore);
    for (const signal of SIGNALS) process.off(signal, onSignal);
  };
  const onSignal = (signal: NodeJS.Signals): void => {
    unregister();
    restore();
    if (process.listenerCount(signal) === 0) process.kill(process.pid, signal);
  };
  process.on("exit", restore);
  for (const signal of SIGNALS) process.on(signal, onSignal);
  return unregister;
}
