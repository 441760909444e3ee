// Validates and executes the requests that a temporary mesh reads from standard input.
import type { FaultRequest, FaultResponse } from "../../contract/temporary-mesh.js";
import { invalidField, RefusedError } from "../../rpc/calls/client-errors.js";
import { isArray } from "../../rpc/calls/option-rules.js";
import { messageOf } from "../../tooling/exit.js";
import type { MeshNode } from "./direct-calls.js";
import type { MeshFaults } from "./mesh-faults.js";

/** Never rejects. Returns undefined for a line that is not a request, such as one typed in a terminal. */
export async function respondTo(
  line: string,
  faults: MeshFaults,
): Promise<FaultResponse | undefined> {
  const request = parseRequest(line);
  if (request === undefined) return undefined;
  try {
    const leader = await execute(request, faults);
    return { reply: request.id, result: leader?.address };
  } catch (error) {
    const field = error instanceof RefusedError ? error.field : undefined;
    return { reply: request.id, error: messageOf(error), field };
  }
}

function parseRequest(line: string): FaultRequest | undefined {
  try {
    const request = JSON.parse(line) as FaultRequest;
    return Number.isInteger(request.id) ? request : undefined;
  } catch {
    return undefined;
  }
}

function execute(request: FaultRequest, faults: MeshFaults): Promise<MeshNode> | Promise<void> {
  switch (request.action) {
    case "leader":
      return faults.leader();
    case "partition":
      return faults.partition(groupsOf(request.groups, faults.nodes));
    case "kill":
      return faults.kill(nodeNamed("node", request.node, faults.nodes));
    case "restart":
      return faults.restart(nodeNamed("node", request.node, faults.nodes));
    case "kill-redis":
      return faults.killRedis();
    case "restart-redis":
      return faults.restartRedis();
    case "heal":
      return faults.heal();
    default:
      request satisfies never;
      throw invalidField("action", "is unknown; upgrade the server package");
  }
}

function nodeNamed(field: string, name: unknown, nodes: readonly MeshNode[]): MeshNode {
  const node = nodes.find(({ id, address }) => name === address || name === id);
  if (node !== undefined) return node;
  const known = nodes.map(({ id, address }) => `${address} (${id})`).join(", ");
  const text = JSON.stringify(name);
  // A promise arrives as an empty object.
  const remedy = text === "{}" ? "await the result of leader()" : `use one of ${known}`;
  throw invalidField(field, `must name a node, not ${text}; ${remedy}`);
}

function groupsOf(names: readonly unknown[], nodes: readonly MeshNode[]): MeshNode[][] {
  if (nodes.length === 1) {
    throw invalidField("nodes", "must be at least 2 for a partition; start the mesh with 3 nodes");
  }
  const groups = (isArray(names) ? names : []).map((group) =>
    [group].flat().map((name) => nodeNamed("groups", name, nodes)),
  );
  const repeated = groups.flat().find((node, index, all) => all.indexOf(node) !== index);
  if (repeated !== undefined) {
    throw invalidField("groups", `contain ${repeated.address} twice; name each node at most once`);
  }
  if (!groups.some(({ length }) => length > 0 && length < nodes.length)) {
    throw invalidField("groups", "would cut no link; pass each side as a separate argument");
  }
  return groups;
}
