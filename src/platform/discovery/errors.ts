// Errors of the registry that a caller can act on.

/**
 * The registry has a formation record for a different mesh with the same name as the one in this node's Raft
 * state.
 */
export class MeshMismatch extends Error {
  override readonly name = "MeshMismatch";

  /** @param isSuperseded whether the mesh that was found replaced the node's own */
  constructor(
    nodeId: string,
    ownMeshId: string,
    readonly foundMeshId: string,
    readonly isSuperseded: boolean,
  ) {
    super(
      isSuperseded
        ? `node ${nodeId} belongs to mesh ${ownMeshId}, which "taskmesh recover" replaced ` +
            `with mesh ${foundMeshId}. Move the node's data directory away and start it with ` +
            'an empty one, as "taskmesh restore --join" does'
        : `the registry holds mesh ${foundMeshId}, but the data directory of node ${nodeId} ` +
            `belongs to mesh ${ownMeshId}: use a matching Redis, mesh name and data directory`,
    );
  }
}

/**
 * The node was removed from its mesh, and another has since joined with its ID. Its log is not the one that the
 * mesh associates with that ID.
 */
export class NodeReplaced extends Error {
  override readonly name = "NodeReplaced";

  constructor(id: string, address: string | undefined) {
    super(
      `another ${id} (${address ?? "unknown"}) has joined the mesh since this data ` +
        "directory was last used: stop it first, or start this node with a different ID " +
        "and an empty data directory",
    );
  }
}

/** Another process is still starting with this node's ID. */
export class NameTaken extends Error {
  override readonly name = "NameTaken";

  /** @param otherProcess host and address of the other process */
  constructor(id: string, otherProcess: string) {
    super(
      `another process is starting as ${id} (${otherProcess}): stop it, or use a different ` +
        "ID; to run a separate mesh, use a different mesh name or Redis",
    );
  }
}
