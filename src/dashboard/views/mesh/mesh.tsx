// The mesh view: nodes, links, logs and the events up to the displayed time.
import type { Snapshot } from "../../state/history.js";
import { currentRoute } from "../../state/route.js";
import { externalWorkersOf } from "../workers/external.js";
import { AttachedWorkers } from "./attached-workers.js";
import { SelectionPanel } from "./selection.js";
import { Concept, LEARN_PARAM } from "./concept.js";
import { EntryPanel } from "./entry-panel.js";
import { selectedEntry } from "./entry-selection.js";
import { Logs } from "./logs.js";
import "./mesh.css";
import { Ring } from "./ring.js";
import { EventList } from "./event-list.js";

export function MeshView({ snapshot }: { readonly snapshot: Snapshot }) {
  const { id, params } = currentRoute();
  const concept = params[LEARN_PARAM];
  const entry = selectedEntry();
  return (
    <div class="mesh">
      <h1 class="unseen">Mesh</h1>
      <Ring snapshot={snapshot} selectedId={id} />
      <AttachedWorkers workers={externalWorkersOf(snapshot.frame)} selectedId={id} />
      <Logs frame={snapshot.frame} />
      <aside>
        {entry === undefined ? null : <EntryPanel snapshot={snapshot} selected={entry} />}
        {id === null ? null : <SelectionPanel snapshot={snapshot} id={id} />}
        {concept === undefined ? null : <Concept name={concept} />}
        <EventList snapshot={snapshot} />
      </aside>
    </div>
  );
}
