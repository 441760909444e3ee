// Reads the events that the handlers of journal-handlers.mjs have recorded.
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

/** Module with the task types `note`, `hold`, `burn` and others. */
export const journalHandlers = fileURLToPath(new URL("journal-handlers.mjs", import.meta.url));

export interface JournalLine {
  readonly event:
    "started" | "running" | "aborted" | "failed" | "ended" | "unblocked" | "stopped" | "went on";
  readonly id: string;
  readonly attempt: number;
  readonly fence: number;
  readonly pid: number;
  /** The id of the node if it has its own handler module, otherwise the pid. */
  readonly node: string;
  /** Monotonic clock of the machine, in nanoseconds. */
  readonly atNs: string;
  /** The reason for an abort. */
  readonly reason?: string;
}

export class Journal {
  readonly folder = mkdtempSync(path.join(tmpdir(), "taskmesh-journal-"));
  /** What has been parsed of each file. Tests poll the journal on the thread that runs their nodes. */
  readonly #parsed = new Map<string, { bytes: number; lines: JournalLine[] }>();

  /** Writes a module whose handlers record events under the node's name, and returns its path. */
  handlersOf(node: string): string {
    const file = path.join(this.folder, `${node}.mjs`);
    const source = pathToFileURL(journalHandlers).href;
    const lines = [
      `import { handlersOf } from ${JSON.stringify(source)};`,
      `export default handlersOf(${JSON.stringify(node)});`,
    ];
    writeFileSync(file, lines.join("\n"));
    return file;
  }

  /** Returns all events except "running". Each process's lines are in write order. */
  lines(): JournalLine[] {
    return this.all().filter(({ event }) => event !== "running");
  }

  /** Returns all events, including the periodic "running" ones. */
  all(): JournalLine[] {
    return readdirSync(this.folder)
      .filter((file) => file.endsWith(".jsonl"))
      .flatMap((file) => this.#linesOf(file));
  }

  #linesOf(file: string): JournalLine[] {
    const content = readFileSync(path.join(this.folder, file));
    const { bytes = 0, lines = [] } = this.#parsed.get(file) ?? {};
    const end = content.lastIndexOf("\n") + 1;
    for (const line of content.toString("utf8", bytes, end).split("\n").slice(0, -1))
      lines.push(JSON.parse(line) as JournalLine);
    this.#parsed.set(file, { bytes: end, lines });
    return lines;
  }

  of(id: string, event?: JournalLine["event"]): JournalLine[] {
    return this.lines().filter(
      (line) => line.id === id && (event === undefined || line.event === event),
    );
  }

  /** How often each task was started. */
  starts(): Map<string, number> {
    const counts = new Map<string, number>();
    for (const { event, id } of this.lines()) {
      if (event === "started") counts.set(id, (counts.get(id) ?? 0) + 1);
    }
    return counts;
  }

  remove(): void {
    rmSync(this.folder, { recursive: true, force: true });
  }
}
