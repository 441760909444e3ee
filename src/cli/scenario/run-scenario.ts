// Runs a scenario on its own mesh, prints the narration and results, and cleans up, even on Ctrl+C. The exit
// code reports whether every guarantee held.
import { ExitError, exitCode } from "../exit.js";
import { stopSignal } from "../launcher/shutdown.js";
import { paint, printJson, visibleLength } from "../terminal/output.js";
import { standingLine } from "../terminal/progress.js";
import { standingOf } from "../watch/mesh-lines.js";
import type { MeshFrame, MeshNode } from "../watch/mesh-sight.js";
import { OverviewFeed } from "../watch/overview-feed.js";
import { ScenarioMesh } from "./scenario-mesh.js";
import type { Outcome, Scenario, Sizes } from "./scenario.js";
import { Narration, Steps } from "./steps.js";

export interface RunOptions {
  readonly json: boolean;
  /** Keep the folder with the mesh's logs. */
  readonly keep: boolean;
  /** Wait for Enter at each step. */
  readonly pause: boolean;
  /** Enable TLS and tokens. */
  readonly secured: boolean;
}

/** @throws ExitError if the scenario fails to run or is stopped, or if a guarantee is violated */
export async function runScenario(
  name: string,
  scenario: Scenario,
  sizes: Sizes,
  options: RunOptions,
): Promise<void> {
  const narration = new Narration(options.json ? process.stderr : process.stdout);
  const shape = { ...scenario.shape(sizes), secured: options.secured };
  const enough = new AbortController();
  const steps = new Steps(options.pause, narration, () => mesh.addresses, enough.signal);
  narration.say(`starting Redis, ${shape.nodes} nodes and a gateway for this scenario`);
  const mesh = await ScenarioMesh.prepare(shape, (line) => narration.say(line));
  const stopRequested = stopSignal(() => {
    mesh.kill();
    process.exit(exitCode.failed);
  });
  const played = play();
  let outcome: Outcome | undefined;
  try {
    outcome = await Promise.race([played, stopRequested]);
  } finally {
    narration.endPicture();
    enough.abort();
    // Stopping the mesh makes calls in flight fail, which is expected.
    played.catch(() => undefined);
    await mesh.close(options.keep);
    if (options.keep) narration.say(`the logs of the mesh are in ${mesh.logFile}`);
  }
  if (outcome === undefined) throw new ExitError("stopped before the scenario was over");
  tell(name, outcome, narration, options.json);

  async function play(): Promise<Outcome> {
    narration.show((out) => [standingLine({ text: "ready", ...mesh.readiness }, out)]);
    await mesh.start(enough.signal);
    narration.say("all nodes accept tasks");
    const overview = new OverviewFeed(mesh.gateway);
    void overview.follow(enough.signal);
    narration.show((out) => livePicture(overview, out));
    return scenario.play({ mesh, narration, steps, signal: enough.signal, sizes });
  }
}

function tell(name: string, outcome: Outcome, narration: Narration, json: boolean): void {
  const { figures, promises } = outcome;
  const broken = promises.filter(({ held }) => !held).length;
  if (json) {
    printJson({
      scenario: name,
      held: broken === 0,
      figures: Object.fromEntries(figures.map(({ key, value }) => [key, value])),
      promises,
    });
  } else {
    const width = Math.max(...figures.map(({ label }) => label.length));
    narration.line();
    for (const { label, value, unit } of figures) {
      narration.line(`  ${paint("dim", label.padEnd(width))}  ${value}${unit ? ` ${unit}` : ""}`);
    }
    narration.line();
    for (const { promise, found, held } of promises) {
      const word = held ? paint("green", "held  ") : paint("red", "broken");
      narration.line(`  ${word}  ${promise}: ${found}`);
    }
  }
  if (broken > 0) throw new ExitError(`${broken} of ${promises.length} guarantees did not hold`);
}

// The live view of a scenario shows one line per node and the latest mesh event.

/** Maximum number of tasks drawn per node. */
const MAX_DRAWN = 24;
const STANDING_WIDTH = 14;

/** Returns no lines before the first frame, and only the outage while the gateway is unavailable. */
function livePicture(
  { frame, happenings, outage }: OverviewFeed,
  out: NodeJS.WriteStream,
): string[] {
  if (frame === undefined) return [];
  if (outage !== undefined) return [paint("red", outage.reason, out)];
  const last = happenings.at(-1)?.text;
  return [
    ...frame.nodes.map((node) => nodeLine(node, frame, out)),
    ...countLines(frame.counts, out),
    ...(last === undefined ? [] : [paint("dim", last, out)]),
  ];
}

function countLines(counts: MeshFrame["counts"], out: NodeJS.WriteStream): string[] {
  if (counts === null) return [];
  const done = counts.completed + counts.dead + counts.cancelled;
  const total = done + counts.scheduled + counts.pending + counts.running;
  return total === 0 ? [] : [standingLine({ text: "tasks finished", done, total }, out)];
}

function nodeLine(node: MeshNode, { links }: MeshFrame, out: NodeJS.WriteStream): string {
  const { id, running, concurrency, silentForMs } = node;
  const standing = standingOf(node, out);
  const blank = " ".repeat(Math.max(0, STANDING_WIDTH - visibleLength(standing)));
  const drawn = Math.min(running, MAX_DRAWN);
  const free = Math.min(concurrency, MAX_DRAWN) - drawn;
  const tasks =
    silentForMs === null
      ? `${paint("cyan", "■".repeat(drawn), out)}${paint("dim", "·".repeat(Math.max(0, free)), out)} runs ${running}`
      : "";
  const cutFrom = links.filter(({ from, impaired }) => from === id && impaired?.cut === true);
  const cut =
    cutFrom.length === 0
      ? ""
      : paint("red", `  cut off from ${cutFrom.map(({ to }) => to).join(", ")}`, out);
  return `${id}  ${standing}${blank}${tasks}${cut}`;
}
