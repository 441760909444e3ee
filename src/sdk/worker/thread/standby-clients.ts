// Keeps a worker's connections and connection attempts open while it tries other nodes. After an outage, it can then
// use whichever node returns first. A slow link still connects, and a slow node is spared further handshakes.
import { type Client, connectivityState } from "@grpc/grpc-js";

export function isConnected(client: Client): boolean {
  return stateOf(client) === connectivityState.READY;
}

function isConnecting(client: Client): boolean {
  return stateOf(client) === connectivityState.CONNECTING;
}

function stateOf(client: Client): connectivityState {
  return client.getChannel().getConnectivityState(false);
}

export class StandbyClients {
  readonly #clients = new Map<string, Client>();
  readonly #onConnected: (node: string) => void;
  /** From the latest welcome. Any other address may be a load balancer, which picks a node for each connection. */
  #nodeAddresses: readonly string[] | undefined;

  constructor(onConnected: (node: string) => void) {
    this.#onConnected = onConnected;
  }

  /** Closes a client that the worker has left, unless it is the first to its node that can be used again. */
  release(node: string, client: Client): void {
    const earlier = this.#clients.get(node);
    const isRedundant = earlier !== undefined && (isConnected(earlier) || isConnecting(earlier));
    const isUsable = isConnected(client)
      ? this.#nodeAddresses?.includes(node) === true
      : isConnecting(client);
    if (isRedundant || !isUsable) {
      client.close();
      return;
    }
    // Its attempt has failed, or it was disconnected again.
    earlier?.close();
    this.#clients.set(node, client);
    this.#watch(node, client);
  }

  take(node: string): Client | undefined {
    const client = this.#clients.get(node);
    if (client === undefined) return undefined;
    const isWorthAwaiting = isConnecting(client) && this.#nodeAddresses?.includes(node) !== false;
    if (!isConnected(client) && !isWorthAwaiting) return undefined;
    this.#clients.delete(node);
    return client;
  }

  /** The worker has found a node, and needs no other. */
  recordWelcome(nodeAddresses: readonly string[]): void {
    this.#nodeAddresses = nodeAddresses;
    this.close();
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
