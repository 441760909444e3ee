// The state machine of the lab's task queue. Every command is idempotent, so a node can repeat it until it applies.

export interface Task {
  readonly id: number;
  /** Identifies the submission. */
  readonly key: string;
  readonly text: string;
  status: "pending" | "running" | "completed";
  worker: string;
  /** The index of the entry that assigned it, or 0. */
  fence: number;
  result: string;
}

export type Command =
  | { readonly kind: "no-op" }
  | { readonly kind: "submit"; readonly key: string; readonly text: string }
  // `fence` is the one that the proposer saw. The command has no effect if the task was assigned since.
  | {
      readonly kind: "assign";
      readonly id: number;
      readonly fence: number;
      readonly worker: string;
    }
  | {
      readonly kind: "complete";
      readonly id: number;
      readonly fence: number;
      readonly result: string;
    };

export function applyCommand(tasks: Task[], index: number, command: Command): void {
  if (command.kind === "no-op") return;
  if (command.kind === "submit") {
    const { key, text } = command;
    if (tasks.some((task) => task.key === key)) return;
    tasks.push({
      id: tasks.length + 1,
      key,
      text,
      status: "pending",
      worker: "",
      fence: 0,
      result: "",
    });
    return;
  }
  const task = tasks[command.id - 1];
  if (task?.fence !== command.fence || task.status === "completed") return;
  if (command.kind === "assign") {
    task.status = "running";
    task.worker = command.worker;
    task.fence = index;
  } else {
    task.status = "completed";
    task.result = command.result;
  }
}
