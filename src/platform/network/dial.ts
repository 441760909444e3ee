// Opens a connection without waiting for the kernel's retransmissions, whose intervals grow to a minute during an
// outage. While no attempt has finished, another starts at a fixed interval. The earlier ones stay open, so that a
// slow link or a starved process still connects, and the first to complete its handshake is used.
//
// An attempt that has connected waits for a busy server, or for a load balancer's dead backend. Only the latter needs
// another attempt, so redialing stops at one spare.
import { connect, type Socket } from "node:net";
import timers from "node:timers";
import { type HostPort, joinHostPort } from "../../contract/input/host-port.js";
import { addressesOf } from "./host-addresses.js";

const REDIAL_MS = 2_000;
const MAX_CONNECTED_ATTEMPTS = 2;
/** The head start of each IP address of a host over the next one (RFC 8305). */
const STAGGER_MS = 250;

export interface DialOptions<Connection> {
  /** Completes an attempt whose socket has connected. If the attempt is not used, the socket is destroyed. */
  readonly handshake: (socket: Socket) => Promise<Connection>;
  /** Limits the wait for the first TCP connection, and then the wait for a handshake. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
  /** 4 or 6 to use only addresses of that IP version. Default: both. */
  readonly family?: number | undefined;
  /** Whether the attempts keep the process alive. Default: true. */
  readonly ref?: boolean;
}

/** Rejects if an attempt has failed at every address of the host, on timeout, or with the signal's reason. */
export async function dial<Connection>(
  target: HostPort,
  options: DialOptions<Connection>,
): Promise<Connection> {
  const { signal } = options;
  signal?.throwIfAborted();
  const attempts = new Attempts(target, options);
  const abort = (): void => attempts.fail(signal?.reason);
  signal?.addEventListener("abort", abort);
  try {
    return await attempts.outcome.promise;
  } finally {
    signal?.removeEventListener("abort", abort);
  }
}

/** Connects to a Unix socket, which loses no packets. */
export function dialPath(path: string): Promise<Socket> {
  return new Promise((resolve, reject) => {
    const socket = connect(path, () => resolve(socket)).on("error", reject);
  });
}

class Attempts<Connection> {
  readonly outcome = Promise.withResolvers<Connection>();
  readonly #target: HostPort;
  readonly #options: DialOptions<Connection>;
  readonly #sockets = new Set<Socket>();
  readonly #redialTimer: NodeJS.Timeout;
  readonly #timeoutTimer: NodeJS.Timeout;
  /** Settles when the next handshake may start. */
  #turn: Promise<unknown> = Promise.resolve();
  #isResolvingName = false;
  #hasConnected = false;
  #isFinished = false;

  constructor(target: HostPort, options: DialOptions<Connection>) {
    this.#target = target;
    this.#options = options;
    const tryHost = (): void => void this.#tryHost().catch((error: unknown) => this.fail(error));
    this.#redialTimer = setInterval(tryHost, REDIAL_MS).unref();
    this.#timeoutTimer = setTimeout(() => this.#timeOut(), options.timeoutMs);
    if (options.ref === false) this.#timeoutTimer.unref();
    tryHost();
  }

  fail(error: unknown): void {
    this.#finish();
    this.outcome.reject(error);
  }

  #timeOut(): void {
    const hadConnected = this.#hasConnected;
    // After a stall of this process, a response that has arrived still counts.
    setImmediate(() => {
      if (this.#hasConnected !== hadConnected) return;
      const message = `connect ETIMEDOUT ${joinHostPort(this.#target.host, this.#target.port)}`;
      this.fail(Object.assign(new Error(message), { code: "ETIMEDOUT" }));
    });
  }

  /** Resolves the name each time, because it may have moved. */
  async #tryHost(): Promise<void> {
    const connected = [...this.#sockets].filter((one) => !one.connecting && !one.destroyed);
    if (this.#isResolvingName || connected.length >= MAX_CONNECTED_ATTEMPTS) return;
    this.#isResolvingName = true;
    const { host } = this.#target;
    const addresses = (await addressesOf(host)).filter(
      ({ family }) => family === (this.#options.family || family),
    );
    this.#isResolvingName = false;
    const failures: Promise<unknown>[] = [];
    for (const { address } of addresses) {
      if (this.#isFinished) return;
      const failure = this.#tryAddress(address).catch((error: unknown) => error);
      failures.push(failure);
      if (failures.length < addresses.length) await settledWithin(failure, STAGGER_MS);
    }
    const errors = (await Promise.all(failures)) as (NodeJS.ErrnoException | undefined)[];
    if (this.#isFinished) return;
    // A failed handshake explains more than a refusal, and a refusal more than an unusable IP version.
    throw (
      errors.find((error) => error?.syscall !== "connect") ??
      errors.find((error) => error?.code === "ECONNREFUSED") ??
      errors[0] ??
      new Error(`${host} has no usable address`)
    );
  }

  async #tryAddress(host: string): Promise<void> {
    const socket = connect({ host, port: this.#target.port, noDelay: true });
    if (this.#options.ref === false) socket.unref();
    this.#sockets.add(socket);
    try {
      await new Promise((resolve, reject) => socket.once("connect", resolve).on("error", reject));
      if (!this.#hasConnected) this.#timeoutTimer.refresh();
      this.#hasConnected = true;
      const connection = await this.#handshakeInTurn(socket);
      this.#sockets.delete(socket);
      this.#finish();
      this.outcome.resolve(connection);
    } catch (error) {
      socket.destroy();
      throw error;
    }
  }

  /** Many attempts connect together when an outage ends, and all their TLS handshakes would stall both processes. */
  #handshakeInTurn(socket: Socket): Promise<Connection> {
    const previous = this.#turn;
    const handshake = previous.then(async () => {
      await ownLoopTurn();
      if (socket.destroyed) throw socket.errored ?? new Error("the connection was closed");
      return this.#options.handshake(socket);
    });
    // A success must not pass the turn before the other attempts are closed.
    const failure = handshake.then(() => this.outcome.promise).catch(() => undefined);
    this.#turn = previous.then(() => settledWithin(failure, REDIAL_MS));
    return handshake;
  }

  #finish(): void {
    this.#isFinished = true;
    clearInterval(this.#redialTimer);
    clearTimeout(this.#timeoutTimer);
    for (const socket of this.#sockets) socket.destroy();
  }
}

/** Captured at load. With an application's fake timers, one turn that never came would block all later ones. */
const { setImmediate: nextLoopTurn } = timers;
let lastLoopTurn: Promise<void> = Promise.resolve();

/**
 * Gives each caller in this thread a turn of the event loop to itself. Hundreds of handshakes in one turn would outlast
 * their own timeouts, and all start again.
 */
function ownLoopTurn(): Promise<void> {
  lastLoopTurn = lastLoopTurn.then(() => new Promise((resolve) => nextLoopTurn(resolve)));
  return lastLoopTurn;
}

function settledWithin(work: Promise<unknown>, ms: number): Promise<unknown> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms).unref();
    void work.then(resolve).finally(() => clearTimeout(timer));
  });
}
