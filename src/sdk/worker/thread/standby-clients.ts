// Keeps a worker's unfinished connection attempts open while it tries other nodes. After an outage, it can then use
// whichever node returns first, and a link whose handshakes outlast the worker's timeouts still connects.
import { type Client, connectivityState } from "@grpc/grpc-js";

export function isConnected(client: Client): boolean {
  return stateOf(client) === connectivityState.READY;
}

function stateOf(client: Client): connectivityState {
  return client.getChannel().getConnectivityState(false);
}

export class StandbyClients {
  readonly #clients = new Map<string, Client>();
  readonly #onConnected: (node: string) => void;

  constructor(onConnected: (node: string) => void) {
    this.#onConnected = onConnected;
  }

  /** Closes a client that the worker has left, unless it is the first that is still connecting to its node. */
  release(node: string, client: Client): void {
    const earlier = this.#clients.get(node);
    const isRedundant = earlier !== undefined && stateOf(earlier) !== connectivityState.IDLE;
    if (isRedundant || stateOf(client) !== connectivityState.CONNECTING) {
      client.close();
      return;
    }
    // It has connected and was disconnected again.
    earlier?.close();
    this.#clients.set(node, client);
    this.#watch(node, client);
  }

  takeIfConnected(node: string): Client | undefined {
    const client = this.#clients.get(node);
    if (client === undefined || !isConnected(client)) return undefined;
    this.#clients.delete(node);
    return client;
  }

  close(): void {
    for (const client of this.#clients.values()) client.close();
    this.#clients.clear();
  }

  /** `waitForReady` would make a closed channel connect again. */
  #watch(node: string, client: Client): void {
    client.getChannel().watchConnectivityState(stateOf(client), Infinity, () => {
      if (this.#clients.get(node) !== client) return;
      if (isConnected(client)) this.#onConnected(node);
      else if (stateOf(client) !== connectivityState.SHUTDOWN) this.#watch(node, client);
    });
  }
}
