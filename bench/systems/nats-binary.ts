// Finds an installed nats-server.
import { spawnSync } from "node:child_process";
import { homedir } from "node:os";
import path from "node:path";

export interface NatsBinary {
  readonly program: string;
  readonly version: string;
}

/** Looks on PATH, and then in the folder that `go install` writes to. */
export function findNatsServer(): NatsBinary | undefined {
  const { GOBIN, GOPATH } = process.env;
  const goBin = GOBIN || path.join(GOPATH || path.join(homedir(), "go"), "bin");
  for (const program of ["nats-server", path.join(goBin, "nats-server")]) {
    const { status, stdout } = spawnSync(program, ["--version"], { encoding: "utf8" });
    if (status === 0) return { program, version: /v(\d\S*)/.exec(stdout)?.[1] ?? "unknown" };
  }
  return undefined;
}
