// Errors of the registry that a caller can act on.

/** A node with Raft state of one mesh met the formation record of another under the same mesh name. */
export class MeshMismatch extends Error {
  override readonly name = "MeshMismatch";

  /** @param isSuperseded whether the mesh that was found has taken the place of the node's own */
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
            "an empty one"
        : `the registry holds mesh ${foundMeshId}, but the data directory of node ${nodeId} ` +
            `belongs to mesh ${ownMeshId}: use a matching Redis, mesh name and data directory`,
    );
  }
}

/**
 * A node was removed from its mesh, and another one has joined under its name since: its log is not what the
 * mesh takes it for.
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

/** Another process has begun to start under the name of this node, and has not come to an end with it. */
export class NameTaken extends Error {
  override readonly name = "NameTaken";

  /** @param starter host and address of the other one */
  constructor(id: string, starter: string) {
    super(
      `another process is starting as ${id} (${starter}): stop it, or use a different ` +
        "ID; to run a separate mesh, use a different mesh name or Redis",
    );
  }
}

/** Redis sent what the registry's scripts never answer. */
export class RegistryReplyError extends Error {
  override readonly name = "RegistryReplyError";
}
