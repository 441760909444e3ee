// Sends a client's unary requests, and iterates over paginated ones.
import {
  type RequestOf,
  type ResponseOf,
  type RpcRow,
  RPCS,
  type UnaryName,
} from "../../contract/operations.js";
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
    const request = changes === true ? { ...fields, operation: newOperation(Date.now()) } : fields;
    return calls.run(options, ({ limits }) => mesh.call(name, request, limits));
  };
}

/** Yields every item in order. Pages are fetched on demand, until the cursor `next` is empty. */
export async function* itemsOf<Item>(
  fetchPage: (cursor: string) => Promise<{ readonly items: Item[]; readonly next: string }>,
): AsyncGenerator<Item, void, void> {
  let cursor = "";
  do {
    const page = await fetchPage(cursor);
    yield* page.items;
    cursor = page.next;
  } while (cursor !== "");
}
