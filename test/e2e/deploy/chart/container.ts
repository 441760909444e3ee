// Runs a pod's container as a runtime would: with its own processes, host name and read-only root, as the pod's user.
// The image is the installed package, this host's Node.js and its /usr.
import { chmodSync, chownSync, mkdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import path from "node:path";
import { shellQuote } from "../../../../src/contract/presentation.js";
import { killQuietly } from "../../../../src/tooling/processes.js";
import { waitFor } from "../../../support/wait-for.js";
import type { Network } from "../network.js";

const ENTRYPOINT = ["tini", "--", "taskmesh"];
const IMAGE_ENVIRONMENT = {
  PATH: "/app/node_modules/.bin:/node/bin:/usr/local/bin:/usr/bin:/bin",
  ...{ NODE_ENV: "production", TASKMESH_DATA: "/data", container: "oci" },
};

export interface ContainerSpec {
  /** The machine of the network that it runs on. */
  readonly machine: string;
  readonly hostName: string;
  readonly userId: number;
  readonly command: readonly string[] | undefined;
  readonly args: readonly string[] | undefined;
  readonly env: Readonly<Record<string, string>>;
  readonly mounts: readonly { source: string; target: string; readOnly?: boolean }[];
  /** The contents of files in /etc. */
  readonly etc: Readonly<Record<string, string>>;
  /** The folder in which the package is installed. */
  readonly image: string;
  readonly folder: string;
  readonly logFile: string;
}

export class Container {
  readonly #network: Network;
  readonly #spec: ContainerSpec;

  constructor(network: Network, spec: ContainerSpec) {
    this.#network = network;
    this.#spec = spec;
  }

  get isRunning(): boolean {
    return this.#network.pidOf(this.#spec.machine) !== undefined;
  }

  start(): void {
    const { machine, hostName, userId, command, args = [], etc, folder, logFile } = this.#spec;
    const root = path.join(folder, "root");
    mkdirSync(path.join(folder, "etc"), { recursive: true });
    mkdirSync(root, { recursive: true });
    for (const [name, text] of Object.entries(etc))
      writeFileSync(path.join(folder, "etc", name), text);
    const mounts = [
      { source: this.#spec.image, target: "/app", readOnly: true },
      { source: path.resolve(process.execPath, "../.."), target: "/node", readOnly: true },
      ...this.#spec.mounts,
    ];
    // With fsGroup, a volume still belongs to root. A new ext4 file system is not empty.
    for (const { source } of mounts.filter(({ readOnly }) => !readOnly)) {
      chownSync(source, 0, userId);
      chmodSync(source, 0o2775);
      mkdirSync(path.join(source, "lost+found"), { recursive: true, mode: 0o700 });
    }
    const program = [
      ...["chroot", `--userspec=${userId}:${userId}`, `--groups=${userId}`, "."],
      ...this.#withEnvironment([...(command ?? ENTRYPOINT), ...args]),
    ];
    const script = [
      `exec >>${shellQuote(logFile)} 2>&1`,
      `hostname ${hostName} && mount -t tmpfs -o mode=755 tmpfs ${shellQuote(root)} && cd ${shellQuote(root)}`,
      "for name in bin dev lib lib64 sbin usr; do",
      "  if [ -L /$name ]; then cp -P /$name .; elif [ -d /$name ]; then mkdir $name && mount --rbind /$name $name; fi",
      "done",
      "mkdir etc proc && mount -t proc proc proc",
      `cp /etc/passwd /etc/nsswitch.conf /etc/ld.so.cache ${shellQuote(folder)}/etc/* etc`,
      ...mounts.map(
        ({ source, target, readOnly }) =>
          `mkdir -p .${target} && mount --bind -o ${readOnly ? "ro" : "rw"} ${shellQuote(source)} .${target}`,
      ),
      "mount -o remount,ro .",
      `exec setpriv --no-new-privs ${program.map(shellQuote).join(" ")}`,
    ];
    const namespaces = ["--pid", "--uts", "--mount", "--fork", "--kill-child"];
    this.#network.start(machine, ["unshare", ...namespaces, "sh", "-ec", script.join("\n")], {});
  }

  signal(signal: NodeJS.Signals): void {
    const pid = this.#firstPid();
    if (pid !== undefined) killQuietly(pid, signal);
  }

  /** Like `kubectl exec`. */
  async exec(command: readonly string[]): Promise<string> {
    const { userId } = this.#spec;
    // A pod without probes is ready before its start script has changed the root.
    const hasOwnRoot = () => statSync(`/proc/${this.#firstPid()}/root`).dev !== statSync("/").dev;
    await waitFor("the container has started", hasOwnRoot);
    return this.#network.exec(
      "nsenter",
      ...[`--target=${this.#firstPid()}`, "--net", "--mount", "--pid", "--uts"],
      ...["--root", "--wd", `--setuid=${userId}`, `--setgid=${userId}`],
      ...this.#withEnvironment(command),
    );
  }

  #withEnvironment(command: readonly string[]): string[] {
    const variables = Object.entries({ ...IMAGE_ENVIRONMENT, ...this.#spec.env });
    return ["/usr/bin/env", "-i", ...variables.map((entry) => entry.join("=")), ...command];
  }

  /** The container's PID 1. */
  #firstPid(): number | undefined {
    const parent = this.#network.pidOf(this.#spec.machine);
    if (parent === undefined) return undefined;
    return Number(readFileSync(`/proc/${parent}/task/${parent}/children`, "utf8")) || undefined;
  }
}
