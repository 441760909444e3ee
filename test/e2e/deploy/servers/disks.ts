// Gives machines disks that can become slow or full. Each is a tmpfs that only the network's namespaces can see.
import { existsSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { packageRoot } from "../../../support/built-cli.js";
import type { Network, Settings } from "../network.js";

const SIZE_KB = 4 * 1_024 * 1_024;
/** Covers what the machine writes while its disk shrinks. */
const SHRINK_MARGIN_KB = 32 * 1_024;
const FILLER = "filler";

export class Disks {
  readonly #network: Network;
  readonly #dataDirOf: (host: string) => string;

  constructor(network: Network, dataDirOf: (host: string) => string) {
    this.#network = network;
    this.#dataDirOf = dataDirOf;
  }

  /** Moves the data of a stopped machine to such a disk. Requires a C compiler. */
  async attach(host: string): Promise<void> {
    const source = path.join(packageRoot, "test/e2e/deploy/servers/sync-delay.c");
    await this.#network.exec("cc", "-O2", "-shared", "-fPIC", "-o", this.#libraryOf(host), source);
    // The shell's working directory remains the folder that the mount hides.
    await this.#shell(
      host,
      `mkdir -p "$0" && cd "$0"
       mount -t tmpfs -o size=${SIZE_KB}k,mode=700 tmpfs "$0"
       cp -a . "$0"`,
    );
  }

  /** The environment for a machine's processes. */
  settingsOf(host: string): Settings {
    if (!existsSync(this.#libraryOf(host))) return {};
    return {
      LD_PRELOAD: this.#libraryOf(host),
      SYNC_DELAY_FILE: this.#delayFileOf(host),
      // Syncs submitted through io_uring would bypass the library.
      UV_USE_IO_URING: "0",
    };
  }

  /** @returns a function that ends the delay, also for the syncs in flight */
  delaySyncs(host: string, delayMs: number): () => void {
    writeFileSync(this.#delayFileOf(host), String(delayMs));
    return () => rmSync(this.#delayFileOf(host));
  }

  /** Shrinks the disk first, because its contents take memory. @returns a function that frees the space */
  async fill(host: string): Promise<() => Promise<void>> {
    await this.#shell(
      host,
      `[ "$(stat -c %d "$0")" != "$(stat -c %d "$0/..")" ]
       mount -o remount,size=$(($(df -k --output=used "$0" | tail -1) + ${SHRINK_MARGIN_KB}))k "$0"
       ! cat /dev/zero > "$0/${FILLER}"`,
    );
    return () => this.#shell(host, `mount -o remount,size=${SIZE_KB}k "$0" && rm "$0/${FILLER}"`);
  }

  /** In the script, `$0` is the machine's data directory. */
  async #shell(host: string, script: string): Promise<void> {
    await this.#network.exec("sh", "-ec", script, this.#dataDirOf(host));
  }

  #libraryOf(host: string): string {
    return path.join(this.#network.dataDirOf(host), "sync-delay.so");
  }

  #delayFileOf(host: string): string {
    return path.join(this.#network.dataDirOf(host), "sync-delay-ms");
  }
}
