// The limits view: the named limits with their usage, and the concurrency keys that have settings of their own.
import { type KeyRow, keyRowsOf } from "../../../contract/presentation.js";
import type { NamedLimitJson } from "../../../contract/resources/limit.js";
import type { KeyPage, LimitList } from "../../../contract/resources/responses.js";
import { curl, Empty } from "../../components/empty.js";
import { type Column, numberColumn, Table } from "../../components/table.js";
import type { Snapshot } from "../../state/history.js";
import { useResponse } from "../../state/responses.js";
import { currentRoute, goTo, hrefOf } from "../../state/route.js";
import { fieldText } from "../form-fields.js";
import { PauseState, rateText, runningText } from "../limit-facts.js";
import { KeyControls } from "./key-controls.js";
import { LimitControls, LimitState, usedText } from "./limit-controls.js";
import "./limits.css";

const RUNNING: Column<NamedLimitJson | KeyRow> = {
  title: "Running",
  width: "11ch",
  align: "end",
  cell: (row) => <span class="figure">{runningText(row)}</span>,
};

const RATE: Column<NamedLimitJson | KeyRow> = {
  title: "Rate limit",
  width: "minmax(20ch, 1fr)",
  isHiddenOnPhone: true,
  cell: ({ rate }) => (rate === null ? "–" : rateText(rate)),
};

const LIMIT_COLUMNS: readonly Column<NamedLimitJson>[] = [
  { title: "Name", width: "minmax(6ch, 1fr)", cell: ({ name }) => name },
  { title: "State", width: "10ch", cell: (limit) => <LimitState limit={limit} /> },
  RUNNING,
  {
    title: "Used",
    width: "minmax(8ch, 20ch)",
    align: "end",
    cell: (limit) => <span class="figure">{usedText(limit)}</span>,
  },
  RATE,
];

const KEY_COLUMNS: readonly Column<KeyRow>[] = [
  { title: "Key", width: "minmax(6ch, 1fr)", cell: ({ key }) => key },
  { title: "Queue", width: "minmax(6ch, 1fr)", cell: ({ queue }) => queue ?? "all queues" },
  { title: "State", width: "9ch", cell: ({ paused }) => <PauseState isPaused={paused} /> },
  RUNNING,
  numberColumn("Weight", ({ weight }) => weight, { isHiddenOnPhone: true }),
  RATE,
];

export function Limits({ snapshot }: { readonly snapshot: Snapshot }) {
  const { id, params } = currentRoute();
  const { key, cursor = null } = params;
  const limits = useResponse<LimitList>("limits");
  const keys = useResponse<KeyPage>(
    cursor === null ? "keys" : `keys?cursor=${encodeURIComponent(cursor)}`,
  );
  const nextCursor = keys.data?.nextCursor ?? null;
  const openLimit = (name: string): void => goTo("limits", name, { cursor });
  const openKey = (name: string): void => goTo("limits", null, { key: name, cursor });
  const selected = limits.data?.limits.find(({ name }) => name === id);
  return (
    <section class="view limit-lists">
      <h1>Limits</h1>
      <div class="heading">
        <h2>Named limits</h2>
        <NameForm label="Open or create a limit" onOpen={openLimit} />
      </div>
      {limits.data === undefined ? (
        limits.problem && <Empty>{limits.problem}</Empty>
      ) : (
        <Table
          label="Named limits"
          columns={LIMIT_COLUMNS}
          rows={limits.data.limits}
          keyOf={({ name }) => name}
          onOpen={({ name }) => openLimit(name)}
          empty={
            <Empty command={curl("PUT", "limits/llm", { concurrency: 20 })}>
              No named limits. Tasks of any type and queue share one by listing it in “uses”.
            </Empty>
          }
        />
      )}
      {id !== null && limits.data && (
        <LimitControls key={id} name={id} limit={selected} snapshot={snapshot} />
      )}
      <div class="heading">
        <h2>Concurrency keys</h2>
        <NameForm label="Open any key" onOpen={openKey} />
        {cursor === null ? null : <a href={hrefOf("limits")}>first page</a>}
        {nextCursor === null ? null : (
          <a href={hrefOf("limits", null, { cursor: nextCursor })}>next page</a>
        )}
      </div>
      {keys.data === undefined ? (
        keys.problem && <Empty>{keys.problem}</Empty>
      ) : (
        <Table
          label="Concurrency keys"
          columns={KEY_COLUMNS}
          rows={keys.data.keys.flatMap(keyRowsOf)}
          keyOf={(row) => `${row.queue ?? ""} ${row.key}`}
          onOpen={(row) => openKey(row.key)}
          empty={
            <Empty command={curl("PUT", "keys/acme", { concurrency: 30 })}>
              No key has settings of its own. Open a tenant’s key to limit, pause or remove it.
            </Empty>
          }
        />
      )}
      {key === undefined ? null : <KeyControls key={key} name={key} snapshot={snapshot} />}
    </section>
  );
}

function NameForm({
  label,
  onOpen,
}: {
  readonly label: string;
  readonly onOpen: (name: string) => void;
}) {
  const onSubmit = (event: SubmitEvent): void => {
    event.preventDefault();
    const name = fieldText(new FormData(event.currentTarget as HTMLFormElement), "name");
    if (name !== "") onOpen(name);
  };
  return (
    <form onSubmit={onSubmit}>
      <input name="name" aria-label={label} placeholder={label} autocomplete="off" />
    </form>
  );
}
