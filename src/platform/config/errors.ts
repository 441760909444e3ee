// Configuration errors, worded so that the user can fix them without reading code.

/** One fault: its location, the value, the problem and the remedy. */
export interface ConfigFault {
  /** `file:line:column key`, or the name of an environment variable. */
  readonly source: string;
  /** The value as given. Omitted if there is none to show. */
  readonly value?: string;
  readonly problem: string;
  readonly remedy: string;
}

/** Thrown by loadConfig if the file or the environment is invalid. It lists every fault. */
export class ConfigError extends Error {
  override readonly name = "ConfigError";
  /** The message that a command prints before it exits, with one line per fault. */
  readonly exitLine: string;

  constructor(readonly faults: readonly ConfigFault[]) {
    const lines = faults.map(faultLine).join("\n");
    super(lines);
    this.exitLine = lines;
  }
}

function faultLine(fault: ConfigFault): string {
  const subject = fault.value === undefined ? fault.source : `${fault.source} = ${fault.value}`;
  return `${subject}: ${fault.problem}; ${fault.remedy}`;
}
