// The mesh at one moment: its nodes and links, their logs, and what happened until then.
import type { Moment } from "../../state/history.js";
import { currentRoute } from "../../state/route.js";
import { useExternalWorkers } from "../workers/external.js";
import { AttachedWorkers } from "./attached-workers.js";
import { Chosen } from "./chosen.js";
import { Concept, LEARN } from "./concept.js";
import { Logs } from "./logs.js";
import "./mesh.css";
import { Ring } from "./ring.js";
import { Story } from "./story.js";

export function MeshView({ moment }: { readonly moment: Moment }) {
  const { id, params } = currentRoute();
  const concept = params[LEARN];
  const workers = useExternalWorkers();
  return (
    <div class="mesh">
      <h1 class="unseen">Mesh</h1>
      <Ring moment={moment} workers={workers} chosen={id} />
      <AttachedWorkers workers={workers} chosen={id} />
      <Logs frame={moment.frame} />
      <aside>
        {id === null ? null : <Chosen moment={moment} workers={workers} id={id} />}
        {concept === undefined ? null : <Concept name={concept} />}
        <Story moment={moment} />
      </aside>
    </div>
  );
}
