// The way of an external worker's handlers into the mesh, beside its own stream: submissions go to whoever leads.
import { MeshClient } from "../../../rpc/calls/mesh-client.js";
import type { MeshAccess } from "../../../worker/agent/handler-calls.js";
import type { ReachedMesh } from "./node-stream.js";

/** How long one call looks for a leader: whoever calls tries again. */
const RETRY_FOR_MS = 5_000;

export class ChildSubmissions implements MeshAccess {
  readonly #mesh: ReachedMesh;
  #client: MeshClient | undefined;

  constructor(mesh: ReachedMesh) {
    this.#mesh = mesh;
  }

  get: MeshAccess["get"] = (request, signal) => this.#open().get(request, signal);

  submit: MeshAccess["submit"] = (request, signal) => this.#open().submit(request, signal);

  /** Closes the connections. */
  stop(): void {
    this.#client?.stop();
  }

  /** Most workers submit nothing, and need no connections for it. */
  #open(): MeshClient {
    if (this.#client === undefined) {
      this.#client = new MeshClient({ ...this.#mesh, retryForMs: RETRY_FOR_MS });
      this.#client.start();
    }
    return this.#client;
  }
}
