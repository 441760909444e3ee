// A bidirectional proposal stream. Each request batches the values proposed since the last one. Each response
// reports how many more values have committed, in proposal order.
import { Client, type ClientDuplexStream, credentials } from "@grpc/grpc-js";
import type { ServerDuplexStream, ServiceDefinition } from "@grpc/grpc-js";

const identity = (bytes: Buffer) => bytes;
const PATH = "/bench.Proposals/Propose";

export const ProposalService = {
  propose: {
    path: PATH,
    requestStream: true,
    responseStream: true,
    requestSerialize: identity,
    requestDeserialize: identity,
    responseSerialize: identity,
    responseDeserialize: identity,
  },
} satisfies ServiceDefinition;

/** Splits each request into values of `valueBytes`, proposes them and reports the commits. */
export function proposalHandler(valueBytes: number, propose: (value: Buffer) => Promise<void>) {
  return (call: ServerDuplexStream<Buffer, Buffer>): void => {
    let committed = 0;
    const reportCommits = () => {
      const count = Buffer.alloc(4);
      count.writeUInt32LE(committed);
      committed = 0;
      call.write(count);
    };
    call.on("data", (batch: Buffer) => {
      for (let at = 0; at < batch.byteLength; at += valueBytes) {
        propose(batch.subarray(at, at + valueBytes)).then(
          () => {
            if (committed === 0) process.nextTick(reportCommits);
            committed += 1;
          },
          (error: unknown) => call.destroy(error instanceof Error ? error : undefined),
        );
      }
    });
    call.on("end", () => call.end());
  };
}

export class ProposalClient {
  readonly #stream: ClientDuplexStream<Buffer, Buffer>;
  readonly #waiting: (() => void)[] = [];
  #batch: Uint8Array[] = [];

  constructor(address: string) {
    const client = new Client(address, credentials.createInsecure());
    this.#stream = client.makeBidiStreamRequest(PATH, identity, identity);
    this.#stream.on("data", (count: Buffer) => {
      for (const committed of this.#waiting.splice(0, count.readUInt32LE())) committed();
    });
    this.#stream.on("error", (error) => {
      throw error;
    });
  }

  commit(value: Uint8Array): Promise<void> {
    if (this.#batch.length === 0) process.nextTick(() => this.#send());
    this.#batch.push(value);
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  #send(): void {
    const batch = this.#batch;
    this.#batch = [];
    this.#stream.write(Buffer.concat(batch));
  }
}
