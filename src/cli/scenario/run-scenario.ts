// Runs a scenario on its own mesh, prints the narration and results, and cleans up, even on Ctrl+C. The exit
// code reports whether every guarantee held.
import { ExitError, exitCode } from "../../tooling/exit.js";
import { waitForStopSignal } from "../../launcher/children/shutdown.js";
import { paint, printJson, padToWidth } from "../terminal/output.js";
import { formatProgress } from "../terminal/progress.js";
import { roleOrStateOf } from "../watch/mesh-lines.js";
import type { MeshFrame, MeshNode } from "../watch/overview-schema.js";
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
  const meshSpec = { ...scenario.meshSpec, secured: options.secured };
  const abortController = new AbortController();
  const steps = new Steps(options.pause, narration, () => mesh.addresses, abortController.signal);
  narration.announce(`starting Redis, ${meshSpec.nodes} nodes and a gateway for this scenario`);
  const mesh = await ScenarioMesh.prepare(meshSpec, (line) => narration.announce(line));
  const stopRequested = waitForStopSignal(() => {
    mesh.kill();
    process.exit(exitCode.failed);
  });
  const scenarioRun = startAndRun();
  let outcome: Outcome | undefined;
  try {
    outcome = await Promise.race([scenarioRun, stopRequested]);
  } finally {
    narration.endLiveView();
    abortController.abort();
    // Stopping the mesh makes calls in flight fail, which is expected.
    scenarioRun.catch(() => undefined);
    await mesh.close(options.keep);
    if (options.keep) narration.announce(`the logs of the mesh are in ${mesh.logFile}`);
  }
  if (outcome === undefined) throw new ExitError("stopped before the scenario was over");
  printOutcome(name, outcome, narration, options.json);

  async function startAndRun(): Promise<Outcome> {
    narration.showLiveView((out) => [
      formatProgress({ text: "ready", ...mesh.launcher.readiness }, out),
    ]);
    await mesh.start(abortController.signal);
    narration.announce("all nodes accept tasks");
    const overview = new OverviewFeed(mesh.gateway);
    void overview.follow(abortController.signal);
    narration.showLiveView((out) => liveView(overview, out));
    return scenario.run({ mesh, narration, steps, signal: abortController.signal, sizes });
  }
}

function printOutcome(name: string, outcome: Outcome, narration: Narration, json: boolean): void {
  const { figures, promises } = outcome;
  const violationCount = promises.filter(({ held }) => !held).length;
  if (json) {
    printJson({
      scenario: name,
      held: violationCount === 0,
      figures: Object.fromEntries(figures.map(({ key, value }) => [key, value])),
      promises,
    });
  } else {
    const width = Math.max(...figures.map(({ label }) => label.length));
    narration.printLine();
    for (const { label, value, unit } of figures) {
      narration.printLine(
        `  ${paint("dim", label.padEnd(width))}  ${value}${unit ? ` ${unit}` : ""}`,
      );
    }
    narration.printLine();
    for (const { promise, found, held } of promises) {
      const verdict = held ? paint("green", "held  ") : paint("red", "broken");
      narration.printLine(`  ${verdict}  ${promise}: ${found}`);
    }
  }
  if (violationCount > 0)
    throw new ExitError(`${violationCount} of ${promises.length} guarantees did not hold`);
}

// The live view of a scenario shows one line per node and the latest mesh event.

/** Maximum number of tasks drawn per node. */
const MAX_TASKS_DRAWN = 24;
const STATUS_WIDTH = 14;

/** Returns no lines before the first frame, and only the outage while the gateway is unavailable. */
function liveView({ frame, events, outage }: OverviewFeed, out: NodeJS.WriteStream): string[] {
  if (frame === undefined) return [];
  if (outage !== undefined) return [paint("red", outage.reason, out)];
  const lastEventText = events.at(-1)?.text;
  return [
    ...frame.nodes.map((node) => nodeLine(node, frame, out)),
    ...countLines(frame.counts, out),
    ...(lastEventText === undefined ? [] : [paint("dim", lastEventText, out)]),
  ];
}

function countLines(counts: MeshFrame["counts"], out: NodeJS.WriteStream): string[] {
  if (counts === null) return [];
  const done = counts.completed + counts.dead + counts.cancelled;
  const total = done + counts.scheduled + counts.pending + counts.running;
  return total === 0 ? [] : [formatProgress({ text: "tasks finished", done, total }, out)];
}

function nodeLine(node: MeshNode, { links }: MeshFrame, out: NodeJS.WriteStream): string {
  const { id, running, concurrency, silentForMs } = node;
  const statusText = padToWidth(roleOrStateOf(node, out), STATUS_WIDTH);
  const drawn = Math.min(running, MAX_TASKS_DRAWN);
  const free = Math.min(concurrency, MAX_TASKS_DRAWN) - drawn;
  const tasks =
    silentForMs === null
      ? `${paint("cyan", "■".repeat(drawn), out)}${paint("dim", "·".repeat(Math.max(0, free)), out)} runs ${running}`
      : "";
  const cutFrom = links.filter(({ from, impaired }) => from === id && impaired?.cut === true);
  const cut =
    cutFrom.length === 0
      ? ""
      : paint("red", `  cut off from ${cutFrom.map(({ to }) => to).join(", ")}`, out);
  return `${id}  ${statusText}${tasks}${cut}`;
}
