// Lets programs in a network resolve names through a DNS server that can fail, instead of /etc/hosts.
import { existsSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { packageRoot } from "../../../support/built-cli.js";
import { waitFor } from "../../../support/wait-for.js";
import type { Network } from "../network.js";

/** The network must have a machine of this name. */
export const NAME_SERVER = "dns";

export class NameService {
  readonly #network: Network;
  readonly #folder: string;

  constructor(network: Network) {
    this.#network = network;
    this.#folder = network.dataDirOf(NAME_SERVER);
  }

  /** Starts the server. Programs that have started before keep using /etc/hosts. */
  async start(resolverOptions = ""): Promise<void> {
    this.publish(new Map());
    writeFileSync(this.#file("hosts"), "127.0.0.1 localhost\n");
    writeFileSync(
      this.#file("resolv.conf"),
      `nameserver ${this.#network.addressOf(NAME_SERVER)}\n${resolverOptions}`,
    );
    const program = path.join(packageRoot, "test/e2e/deploy/servers/name-server.mjs");
    this.#network.start(NAME_SERVER, [process.execPath, program], {});
    await waitFor("the name server listens", () => existsSync(this.#file("listening")));
  }

  /** The text of resolv.conf. */
  get resolverConfig(): string {
    return readFileSync(this.#file("resolv.conf"), "utf8");
  }

  /** Sets the addresses of names other than the machines'. */
  publish(addresses: ReadonlyMap<string, string>): void {
    const lines = [...addresses].map(([name, address]) => `${address} ${name}\n`);
    writeFileSync(this.#file("records.new"), lines.join(""));
    renameSync(this.#file("records.new"), this.#file("records"));
  }

  /** Wraps a command for `Network.start`, which gives each program a mount namespace of its own. */
  asClient(command: readonly string[]): string[] {
    if (this.#network.pidOf(NAME_SERVER) === undefined) return [...command];
    const script = 'for file in hosts resolv.conf; do mount --bind "$0/$file" "/etc/$file"; done';
    return ["sh", "-ec", `${script}; exec "$@"`, this.#folder, ...command];
  }

  /** Makes lookups time out. @returns a function that ends the outage */
  silence(): Promise<() => Promise<void>> {
    return this.#network.drop([{ to: NAME_SERVER }]);
  }

  /** Makes lookups fail immediately. @returns a function that ends the outage */
  fail(): () => void {
    writeFileSync(this.#file("failing"), "");
    return () => rmSync(this.#file("failing"));
  }

  #file(name: string): string {
    return path.join(this.#folder, name);
  }
}
