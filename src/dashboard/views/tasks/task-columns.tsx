// What a row of the list tells of a task.
import { Age, formatSpan } from "../../pieces/age.js";
import { Copyable } from "../../pieces/copyable.js";
import { StateMark } from "../../pieces/state-mark.js";
import type { Column } from "../../pieces/table.js";
import type { Task } from "../../state/task.js";

/** Of data and errors: more than fits on any screen. */
const MAX_TEXT = 240;

const COLUMNS: readonly Column<Task>[] = [
  { title: "State", width: "11ch", cell: ({ status }) => <StateMark state={status} /> },
  {
    title: "Type",
    width: "minmax(7ch, 1fr)",
    cell: ({ type }) => <span title={type}>{type}</span>,
  },
  { title: "Error or data", width: "minmax(8ch, 3fr)", cell: says },
  { title: "Queue", width: "minmax(6ch, 10ch)", isExtra: true, cell: ({ queue }) => queue },
  { title: "Node", width: "6ch", isExtra: true, cell: ({ workerId }) => workerId },
  {
    title: "Attempts",
    width: "8ch",
    align: "end",
    isExtra: true,
    cell: ({ attempts, maxAttempts }) => (
      <span class="figure">
        {attempts} of {maxAttempts}
      </span>
    ),
  },
  { title: "ID", width: "23ch", isExtra: true, cell: ({ id }) => <Copyable text={id} /> },
];

/** @param nowMs of the moment that is shown */
export function columnsAt(nowMs: number): readonly Column<Task>[] {
  return [
    ...COLUMNS,
    {
      title: "Duration",
      width: "7ch",
      align: "end",
      isExtra: true,
      cell: (task) => <span class="figure">{ranFor(task, nowMs)}</span>,
    },
    {
      title: "Age",
      width: "7ch",
      align: "end",
      cell: ({ createdAt }) => <Age atMs={Date.parse(createdAt)} nowMs={nowMs} />,
    },
  ];
}

function says({ status, error, data }: Task) {
  if (error === null || status === "completed") {
    return <span class="data-text">{JSON.stringify(data).slice(0, MAX_TEXT)}</span>;
  }
  // "Error" alone tells nothing.
  const name = error.name === "Error" ? "" : `${error.name}: `;
  return <span class="error-text">{`${name}${error.message}`.slice(0, MAX_TEXT)}</span>;
}

function ranFor({ status, startedAt, finishedAt }: Task, nowMs: number): string {
  if (startedAt === null) return "";
  const startMs = Date.parse(startedAt);
  if (status === "running") return formatSpan(Math.max(0, nowMs - startMs));
  return finishedAt === null ? "" : formatSpan(Date.parse(finishedAt) - startMs);
}
