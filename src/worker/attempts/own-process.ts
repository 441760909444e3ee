// Whether a handler's signal is meant for the process that runs it: where that is a thread, for its node.

/** As process.kill takes it: a process, or a group. */
export function isOwnProcess(pid: number): boolean {
  return pid === process.pid || pid === process.ppid || pid === 0 || pid === -process.pid;
}

/** Keeps handlers from ending the node by a signal: it is an error of theirs. For a thread that runs one of them. */
export function refuseOwnSignals(): void {
  const kill = process.kill.bind(process);
  process.kill = (pid, signal) => {
    if (signal === 0 || !isOwnProcess(pid)) return kill(pid, signal);
    throw new Error(
      `process.kill(${pid}) would signal the node: return or throw from the handler instead`,
    );
  };
}
