// Remembers the members that each list of configured nodes has led to. A connection that opens after those nodes were
// replaced can then find the mesh through what the process's other connections have learned.

const MAX_NODE_LISTS = 64;

type Nodes = string | readonly string[] | undefined;

/** Least recently updated first. */
const membersByNodes = new Map<string, readonly string[]>();

export function knownMembers(nodes: Nodes): readonly string[] {
  return membersByNodes.get(String(nodes)) ?? [];
}

export function rememberMembers(nodes: Nodes, addresses: readonly string[]): void {
  if (nodes === undefined) return;
  membersByNodes.delete(String(nodes));
  membersByNodes.set(String(nodes), addresses);
  const [oldest = ""] = membersByNodes.keys();
  if (membersByNodes.size > MAX_NODE_LISTS) membersByNodes.delete(oldest);
}
