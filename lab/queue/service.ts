// A typed client and server for queue.proto.
import { promisify } from "node:util";
import {
  Client,
  credentials,
  type handleUnaryCall,
  Server,
  ServerCredentials,
  type ServiceDefinition,
  status,
} from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";
import type { Task } from "./tasks.js";

export const NODE_IDS = ["n1", "n2", "n3"];
export const SUBMIT_TIMEOUT_MS = 5_000;
const CALL_TIMEOUT_MS = 2 * SUBMIT_TIMEOUT_MS;

export interface NodeState {
  readonly role: string;
  readonly term: number;
  readonly snapshotIndex: number;
  readonly appliedIndex: number;
  readonly logTerms: readonly number[];
  readonly tasks: readonly Task[];
}

interface Envelope {
  readonly from: string;
  readonly json: string;
}

export interface QueueService {
  Submit(request: { readonly text: string }): Promise<Task>;
  Inspect(request: object): NodeState;
  Deliver(request: Envelope): void;
  Forward(request: Envelope): void;
  Connect(request: { readonly addresses: Record<string, string> }): void;
}

export type Definition = ServiceDefinition<QueueService>;

export function loadDefinition(protoFile: string): Definition {
  return loadSync(protoFile, { defaults: true })["lab.Queue"] as unknown as Definition;
}

/** Listens on a free loopback port, and returns the address. */
export async function serve(definition: Definition, service: QueueService): Promise<string> {
  const handlerOf =
    (name: keyof QueueService): handleUnaryCall<unknown, unknown> =>
    ({ request }, respond) => {
      new Promise((resolve) => resolve(service[name](request as never))).then(
        (response) => respond(null, response ?? {}),
        (error: unknown) =>
          respond({ code: status.UNAVAILABLE, details: (error as Error).message }),
      );
    };
  const names = Object.keys(definition) as (keyof QueueService)[];
  const server = new Server();
  server.addService(definition, Object.fromEntries(names.map((name) => [name, handlerOf(name)])));
  const port = await promisify(server.bindAsync.bind(server))(
    "127.0.0.1:0",
    ServerCredentials.createInsecure(),
  );
  return `127.0.0.1:${port}`;
}

export class QueueClient extends Client {
  constructor(
    readonly definition: Definition,
    readonly address: string,
  ) {
    super(address, credentials.createInsecure(), { "grpc.enable_http_proxy": 0 });
  }

  call<Name extends keyof QueueService>(
    name: Name,
    request: Parameters<QueueService[Name]>[0],
  ): Promise<Awaited<ReturnType<QueueService[Name]>>> {
    const { path, requestSerialize, responseDeserialize } = this.definition[name];
    const options = { deadline: Date.now() + CALL_TIMEOUT_MS };
    return new Promise((resolve, reject) => {
      this.makeUnaryRequest(
        path,
        requestSerialize,
        responseDeserialize,
        request,
        options,
        (error, response) => {
          if (error === null) resolve(response as never);
          else reject(new Error(error.details, { cause: error }));
        },
      );
    });
  }
}
