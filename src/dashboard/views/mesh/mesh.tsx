// The mesh view: nodes, links, logs and the events up to the displayed time.
import type { Moment } from "../../state/history.js";
import { currentRoute } from "../../state/route.js";
import { externalWorkersOf } from "../workers/external.js";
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
  return (
    <div class="mesh">
      <h1 class="unseen">Mesh</h1>
      <Ring moment={moment} chosen={id} />
      <AttachedWorkers workers={externalWorkersOf(moment.frame)} chosen={id} />
      <Logs frame={moment.frame} />
      <aside>
        {id === null ? null : <Chosen moment={moment} id={id} />}
        {concept === undefined ? null : <Concept name={concept} />}
        <Story moment={moment} />
      </aside>
    </div>
  );
}
