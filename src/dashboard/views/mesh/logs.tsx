// Compares the tail of each node's log: received, on disk, committed and applied. The last row shows Redis's
// position.
import type { Frame, FrameNode } from "../../../contract/resources/overview.js";
import { Figure } from "../../components/figure.js";
import { hrefOf } from "../../state/route.js";
import { EntryGrid } from "./entry-grid.js";
import { shownNodes } from "./layout.js";
import { ConceptLink } from "./event-list.js";
import { entriesShown } from "../../../contract/presentation.js";

const LOG_POSITIONS = ["last", "durable", "commit", "applied", "snapshot"] as const;
const TITLES: Readonly<Record<(typeof LOG_POSITIONS)[number], string>> = {
  last: "Received",
  durable: "On disk",
  commit: "Committed",
  applied: "Applied",
  snapshot: "Snapshot",
};

export function Logs({ frame }: { readonly frame: Frame }) {
  const nodes = shownNodes(frame);
  const newest = Math.max(0, ...nodes.map(({ log }) => log.last));
  const entryCount = entriesShown(frame, newest);

  const oldest = Math.max(0, newest - entryCount);
  const widthOf = (index: number): string =>
    `${(Math.max(0, Math.min(entryCount, index - oldest)) / entryCount) * 100}%`;
  const barOf = (log: Partial<FrameNode["log"]>) => (
    <div class="bar" aria-hidden="true">
      {(["last", "durable", "commit", "applied"] as const).map((index) => (
        <span key={index} class={index} style={{ width: widthOf(log[index] ?? 0) }} />
      ))}
    </div>
  );
  return (
    <div class="logs">
      <table>
        <caption>
          Logs: latest {entryCount.toLocaleString("en")} entries
          <ConceptLink concept="replication" />
        </caption>
        <thead>
          <tr>
            <th scope="col">Node</th>
            <td />
            {LOG_POSITIONS.map((index) => (
              <th scope="col" key={index} class={index}>
                {TITLES[index]}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {nodes.map(({ id, log }) => (
            <tr key={id}>
              <th scope="row">
                <a href={hrefOf("mesh", id)}>{id}</a>
              </th>
              <td>{barOf(log)}</td>
              {LOG_POSITIONS.map((index) => (
                <td key={index} class={index}>
                  <Figure value={log[index]} />
                </td>
              ))}
            </tr>
          ))}
          <tr>
            <th scope="row">Redis</th>
            <td>{barOf({ applied: frame.redis.appliedIndex ?? 0 })}</td>
            {LOG_POSITIONS.map((index) => (
              <td key={index} class={index}>
                {index === "applied" ? <Figure value={frame.redis.appliedIndex} /> : null}
              </td>
            ))}
          </tr>
        </tbody>
      </table>
      <EntryGrid nodes={nodes} />
    </div>
  );
}
