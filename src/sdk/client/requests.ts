// Sends a client's unary requests, and iterates over paginated ones.
import {
  type RequestOf,
  type ResponseOf,
  type RpcRow,
  RPCS,
  type UnaryName,
} from "../../contract/operations.js";
import type { Writer } from "../../gen/mesh/v1/writer.js";
import { stoppable } from "../../platform/collections/stoppable.js";
import type { MeshCalls } from "../../rpc/calls/mesh-calls.js";
import { newOperation } from "../../rpc/transport/operation-id.js";
import type { CallOptions, OpenCalls } from "./open-calls.js";

/** Makes one call within the caller's timeout. A write gets an operation ID, which makes resends safe. */
export type SendRequest = <Name extends Exclude<UnaryName, "submitTask" | "submitTasks">>(
  name: Name,
  request: RequestOf<Name>,
  options: CallOptions,
) => Promise<ResponseOf<Name>>;

export function requestSender(mesh: MeshCalls, calls: OpenCalls): SendRequest {
  return (name, fields, options) => {
    const { changes }: RpcRow = RPCS[name];
    return calls.run(options, (call) => {
      const send = (writer?: Writer): Promise<ResponseOf<typeof name>> => {
        const request = (): typeof fields => {
          const operation = changes === true && { operation: newOperation(Date.now()) };
          return { ...fields, ...operation, ...(writer && { writer }) };
        };
        return mesh.call(name, request, call.limits);
      };
      return name === "sendEvent" || name === "editTask" ? call.write(send) : send();
    });
  };
}

/** Yields every item in order. Pages are fetched on demand, until the cursor `next` is empty. */
export function itemsOf<Item>(
  fetchPage: (cursor: string) => Promise<{ readonly items: Item[]; readonly next: string }>,
): AsyncGenerator<Item, void, void> {
  return stoppable(async function* (stopped) {
    let cursor = "";
    do {
      const page = await fetchPage(cursor);
      yield* page.items;
      cursor = page.next;
    } while (cursor !== "" && !stopped.aborted);
  });
}
