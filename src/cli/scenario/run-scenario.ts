// Plays a scenario on a mesh of its own: starts it, tells the story and its figures, and ends all of it,
// on Ctrl+C, too. The exit code says whether every promise held.
import { ExitError, exitCode } from "../exit.js";
import { paint, printJson } from "../terminal/output.js";
import { stopSignal } from "../launcher/stop-signal.js";
import { standingLine } from "../terminal/progress.js";
import { OverviewFeed } from "../watch/overview-feed.js";
import { livePicture } from "./live-picture.js";
import { Narration } from "./narration.js";
import type { Outcome, Scenario, Sizes } from "./scenario.js";
import { ScenarioMesh } from "./scenario-mesh.js";
import { Steps } from "./steps.js";

export interface RunOptions {
  readonly json: boolean;
  /** Keep the folder with the logs of the mesh. */
  readonly keep: boolean;
  /** Wait for Enter at each step. */
  readonly pause: boolean;
  /** With TLS and tokens. */
  readonly secured: boolean;
}

/** @throws ExitError where the scenario could not be played, was stopped, or a promise did not hold. */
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
    // What is under way fails when its mesh is stopped; that is no news.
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
