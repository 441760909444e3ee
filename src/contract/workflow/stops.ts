// The reason of a task that has stopped because of its child. A list of problems shows only the child.

const STOPPED_CHILD = /^child (\w{26}) has stopped: /;

export function stoppedChildReason(childId: string): string {
  return `child ${childId} has stopped: run taskmesh why ${childId}, and retry or resolve that task. This one then continues too`;
}

/** The child that a stopped task's error message names as the cause, if any. */
export function stoppedChildOf(message: string): string | undefined {
  return STOPPED_CHILD.exec(message)?.[1];
}
