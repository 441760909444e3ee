// The commands of the selected log entry, read from its node.
import { useEffect, useMemo, useState } from "preact/hooks";
import {
  commandDetails,
  type RaftEntryJson,
  type RaftLogJson,
} from "../../../contract/resources/raft-log.js";
import { Button } from "../../components/button.js";
import { useScrollIntoView } from "../../components/hooks.js";
import { StateMark } from "../../components/state-mark.js";
import { call, CallFailed, reasonOf } from "../../state/calls.js";
import type { Snapshot } from "../../state/history.js";
import { hrefOf } from "../../state/route.js";
import { shownHistory } from "../../state/store.js";
import { entryName, type EntryRef, nearestEntry, selectEntry } from "./entry-selection.js";

const REFRESH_INTERVAL_MS = 1_000;

interface EntryProps {
  readonly snapshot: Snapshot;
  readonly selected: EntryRef;
}

export function EntryPanel({ snapshot, selected }: EntryProps) {
  const title = `Entry ${entryName(selected)} on ${selected.nodeId}`;
  const section = useScrollIntoView(title);
  const node = snapshot.frame.nodes.find(({ id }) => id === selected.nodeId);
  const step = (by: number): void => node && selectEntry(nearestEntry(node, selected.index + by));
  return (
    <section ref={section} class="chosen entry-panel" aria-labelledby="chosen-entry">
      <header>
        <h2 id="chosen-entry">{title}</h2>
        <Button class="quiet" aria-label="Previous entry" onClick={() => step(-1)}>
          ←
        </Button>
        <Button class="quiet" aria-label="Next entry" onClick={() => step(1)}>
          →
        </Button>
        <Button class="quiet" onClick={() => selectEntry(null)}>
          Close
        </Button>
      </header>
      {shownHistory.value.isRecording ? (
        <p>A recording has no commands. Close it to read the live log.</p>
      ) : (
        <EntryContent key={title} snapshot={snapshot} selected={selected} />
      )}
    </section>
  );
}

function EntryContent({ snapshot: { isPast }, selected }: EntryProps) {
  const { nodeId } = selected;
  const { entry, problem } = useEntry(selected);
  // The view renders several times a second, and an entry can have 1,000 rows.
  const commands = useMemo(() => entry && <Commands entry={entry} />, [entry]);
  if (entry === undefined) return <p>{problem ?? "Loading…"}</p>;
  const { index, term, committed } = entry;
  if (term !== (selected.term ?? term)) {
    return (
      <p>
        <StateMark state="lost">Overwritten</StateMark> by an entry of term {term}.{" "}
        <Button onClick={() => selectEntry({ nodeId, index, term })}>
          Show {entryName(entry)}
        </Button>
      </p>
    );
  }
  return (
    <>
      <p>
        Term {term}, {isPast ? "now " : ""}
        <StateMark state={committed ? "done" : "waiting"}>
          {committed ? "committed" : `uncommitted as far as ${nodeId} knows`}
        </StateMark>
      </p>
      {commands}
    </>
  );
}

function Commands({ entry: { commands, omitted, hidden } }: { readonly entry: RaftEntryJson }) {
  return (
    <>
      {omitted === 0 ? null : (
        <p>
          The first {commands.length.toLocaleString("en")} of{" "}
          {(commands.length + omitted).toLocaleString("en")} commands:
        </p>
      )}
      {commands.length === 0 ? null : (
        <ol aria-label="Commands" tabIndex={0}>
          {commands.map((command, at) => (
            <li key={at}>
              {command.kind}{" "}
              {command.taskId === undefined ? null : (
                <a class="figure" href={hrefOf("tasks", command.taskId)}>
                  {command.taskId}
                </a>
              )}
              <div class="load">{commandDetails(command)}</div>
            </li>
          ))}
        </ol>
      )}
      {hidden ? <p>It has hidden commands, which require the read role for all queues.</p> : null}
      {commands.length === 0 && !hidden ? <p>It has no commands.</p> : null}
    </>
  );
}

/** Reads the node's entry at the selected index, and repeats that until the response can no longer change. */
function useEntry({ nodeId, index }: EntryRef) {
  const [state, setState] = useState<{ entry?: RaftEntryJson | undefined; problem?: string }>({});
  useEffect(() => {
    const path = `cluster/nodes/${encodeURIComponent(nodeId)}/log?from=${index}&limit=1`;
    const unmounted = new AbortController();
    const refresh = async (): Promise<void> => {
      try {
        const [entry] = (await call<RaftLogJson>("GET", path, undefined, unmounted.signal)).entries;
        setState({ entry });
        if (entry?.committed === true) return;
      } catch (error) {
        if (unmounted.signal.aborted) return;
        setState({ problem: reasonOf(error) });
        if (error instanceof CallFailed && error.code === "gone") return;
      }
      setTimeout(() => void refresh(), REFRESH_INTERVAL_MS);
    };
    void refresh();
    return () => unmounted.abort();
  }, [nodeId, index]);
  return state;
}
