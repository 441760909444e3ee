// Translates between the names of machines and the IP addresses that Sentinel and Redis are given, because both block
// while they resolve a name. The rest of the supervisor uses only names. The mesh's leader finds the addresses.
import { mkdir, readFile, rename, writeFile } from "node:fs/promises";
import { isIP } from "node:net";
import { networkInterfaces } from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { z } from "zod";
import { tryParse } from "../../contract/jobs.js";
import type { MachineAddresses } from "../../gen/mesh/v1/fitness.js";
import { addressesOf, resolveInAdvance } from "../../platform/network/host-addresses.js";
import { renameHosts } from "../../platform/redis/sentinel.js";
import { ASK_TIMEOUT_MS } from "../children/probe.js";
import { ignoreMissing } from "./server-log.js";

/** Several addresses for each of the 32 machines that a mesh can have. */
const MAX_KNOWN_ADDRESSES = 256;

const pairs = z.array(z.tuple([z.string(), z.string()])).catch([]);
const fileSchema = z
  .object({ chosen: pairs, names: pairs, isInUse: z.boolean().catch(false) })
  .catch({ chosen: [], names: [], isInUse: false });

export class AddressBook {
  readonly #file: string;
  /** The address that stands for each name. A name without one is used as it is. */
  readonly #chosen: Map<string, string>;
  /** The name of each address, including former ones that a Sentinel may still hold. Oldest first. */
  readonly #names: Map<string, string>;
  /** Otherwise the names are used, which clients that verify certificates may need. */
  #isInUse: boolean;
  #savedText: string;

  /**
   * A machine with a new disk has no file, but must recognize the addresses that the other Sentinels report.
   * @param hosts the configured machines, starting with this one
   */
  static async open(dataDir: string, hosts: readonly string[]): Promise<AddressBook> {
    const file = path.join(dataDir, "sentinel", "addresses.json");
    const book = new AddressBook(file, await readFile(file, "utf8").catch(ignoreMissing));
    const learn = async (host: string): Promise<void> => {
      const local = host === hosts[0] ? Object.values(networkInterfaces()).flat() : [];
      const found = [...(await addressesOf(host).catch(() => [])), ...local];
      for (const { address = "" } of found.filter((one) => one !== undefined))
        if (!book.#names.has(address)) book.#names.set(address, host);
    };
    const lookups = hosts.filter((host) => isIP(host) === 0).map(learn);
    await Promise.race([Promise.all(lookups), sleep(ASK_TIMEOUT_MS, undefined, { ref: false })]);
    return book;
  }

  private constructor(file: string, text = "") {
    const { chosen, names, isInUse } = fileSchema.parse(tryParse(text));
    this.#file = file;
    this.#chosen = new Map(chosen);
    this.#names = new Map(names);
    this.#isInUse = isInUse;
    this.#savedText = text;
  }

  /** Changes whenever a machine gets another spelling. */
  get edition(): string {
    return JSON.stringify(this.#isInUse ? [...this.#chosen] : []);
  }

  /** How Sentinel and Redis should refer to a machine, given its name or any of its addresses. */
  spelling(host: string): string {
    const name = this.#nameOf(host);
    return (this.#isInUse ? this.#chosen.get(name) : undefined) ?? name;
  }

  /** Replaces the address in every `host` field with the machine's name. */
  named<T>(value: T): T {
    return renameHosts(value, (host) => this.#nameOf(host));
  }

  /** An address is adopted once every machine has confirmed it, and kept until one contradicts it. */
  update(machines: readonly MachineAddresses[]): void {
    for (const { host, addresses, unanimous, inUse } of machines) {
      this.#isInUse = inUse;
      resolveInAdvance(host);
      // The address of a machine that is down may have been given to this one.
      for (const [other, its] of this.#chosen)
        if (other !== host && addresses.includes(its)) this.#chosen.delete(other);
      const [address = ""] = addresses;
      if (addresses.includes(this.#chosen.get(host) ?? "")) continue;
      this.#chosen.delete(host);
      if (!unanimous || address === "") continue;
      this.#chosen.set(host, address);
      this.#names.delete(address);
      this.#names.set(address, host);
    }
    for (const oldest of [...this.#names.keys()].slice(0, -MAX_KNOWN_ADDRESSES))
      this.#names.delete(oldest);
  }

  /** Call this before an address goes into Sentinel's file, which cannot be understood without it. */
  async save(): Promise<void> {
    const text = `${JSON.stringify({ chosen: [...this.#chosen], names: [...this.#names], isInUse: this.#isInUse })}\n`;
    if (text === this.#savedText || (this.#savedText === "" && this.#chosen.size === 0)) return;
    await mkdir(path.dirname(this.#file), { recursive: true });
    await writeFile(`${this.#file}.new`, text, { flush: true });
    await rename(`${this.#file}.new`, this.#file);
    this.#savedText = text;
  }

  #nameOf(host: string): string {
    return this.#names.get(host) ?? host;
  }
}
