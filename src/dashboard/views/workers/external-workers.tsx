// Workers in processes of their own, which are no nodes: by whom they are attached, and what they run.
import { Copyable } from "../../pieces/copyable.js";
import { StateMark } from "../../pieces/state-mark.js";
import { type Column, Table } from "../../pieces/table.js";
import { useAnswer } from "../../state/answers.js";
import { goTo } from "../../state/route.js";
import { COMPLETED, FAILED, RUNNING, type Worked } from "./work-columns.js";

/** Of `GET /workers`. */
interface ExternalWorker extends Worked {
  readonly id: string;
  readonly role: string;
  readonly state: string;
  readonly attachedBy: string | null;
  readonly heldTypes: readonly string[];
  readonly types: readonly string[];
}

const COLUMNS: readonly Column<ExternalWorker>[] = [
  { title: "Worker", width: "minmax(12ch, 30ch)", cell: ({ id }) => <Copyable text={id} /> },
  { title: "Node", width: "8ch", isExtra: true, cell: ({ attachedBy }) => attachedBy },
  {
    title: "State",
    width: "10ch",
    cell: ({ state, heldTypes }) =>
      state === "active" && heldTypes.length > 0 ? (
        <StateMark state="failed">stuck</StateMark>
      ) : (
        <StateMark state={state} />
      ),
  },
  RUNNING,
  COMPLETED,
  FAILED,
  {
    title: "Task types",
    width: "minmax(10ch, 1fr)",
    isExtra: true,
    cell: ({ types }) => types.join(", "),
  },
];

/** Nothing where there are none. */
export function ExternalWorkers() {
  const { data } = useAnswer<{ readonly workers: readonly ExternalWorker[] }>("workers");
  const workers = (data?.workers ?? []).filter(({ role }) => role === "external");
  if (workers.length === 0) return null;
  return (
    <section aria-labelledby="external-workers">
      <h2 id="external-workers">External workers</h2>
      <Table
        label="External workers"
        columns={COLUMNS}
        rows={workers}
        keyOf={({ id }) => id}
        onOpen={({ id }) => goTo("tasks", null, { worker: id })}
        empty={null}
      />
    </section>
  );
}
